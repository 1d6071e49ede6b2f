"""Many pods ask for sessions. `crates/server/state/tests/state/web_sessions.rs` tests their limits in simulated time."""

import json
import os
import re

import boto3
import pod_fleet as fleet
import pytest
from issuer import Issuer
from support import ACCOUNT, REGION, Regions

IN_FLIGHT = 16


@pytest.fixture
def issuer(tmp_path):
    with Issuer(tmp_path) as issuer:
        yield issuer


@pytest.fixture
def region(binary, issuer, tmp_path, monkeypatch):
    """A new Region of one node, with the provider and the role of the pods."""
    with Regions(binary, names=[REGION], flag="--region") as regions:
        for name, value in regions.env[REGION].items():
            monkeypatch.setenv(name, value)
        trust = fleet.register(regions.keyward, issuer, tmp_path)
        boto3.Session().client("iam").create_role(RoleName=fleet.ROLE_NAME, AssumeRolePolicyDocument=trust)
        yield regions


def port():
    return fleet.grpc_ports(os.environ)[0]


def member(response, name):
    return re.search(f"<{name}>(.*?)</{name}>", response.body)[1]


def assume_role():
    return boto3.Session().client("sts").assume_role(RoleArn=fleet.ROLE, RoleSessionName="user")


# More than a principal's burst of calls, and more than its sessions.
@pytest.mark.parametrize("pods", [1500, pytest.param(10_500, marks=pytest.mark.integration)])
def test_pods_of_one_subject_at_one_address_all_get_sessions(region, issuer, pods):
    request = fleet.session_request(port(), fleet.token_of(issuer, "web"))
    responses = fleet.send_all([request] * pods, IN_FLIGHT)
    assert [response.body for response in responses if response.status != 200][:3] == []
    assert len({member(response, "AccessKeyId") for response in responses}) == pods
    assert assume_role()["Credentials"]


def test_a_crash_loop_is_throttled_without_log_entries_and_others_are_not(region, issuer):
    region.keyward("quota", "budget", "set", "--account", ACCOUNT, "--limit", "1MiB")
    looping = fleet.session_request(port(), fleet.token_of(issuer, "looping"))
    assert 100 < sum(response.status == 200 for response in fleet.send_all([looping] * 300, IN_FLIGHT)) < 300

    before = fleet.metric(port(), "keyward_raft_committed_index")
    refused = fleet.send_all([looping] * 500, IN_FLIGHT)
    # The node writes a few entries by itself, such as the head of its audit trail.
    assert fleet.metric(port(), "keyward_raft_committed_index") - before < 250
    assert {member(response, "Code") for response in refused} == {"Throttling"}
    assert "subject has too many web identity sessions" in refused[0].body

    assert fleet.send(fleet.session_request(port(), fleet.token_of(issuer, "other"))).status == 200
    assert assume_role()["Credentials"]
    region.keyward("quota", "budget", "reset", "--account", ACCOUNT)
    assert fleet.send(looping).status == 200


def test_the_last_use_of_a_session_is_not_stored(region, issuer):
    response = fleet.send(fleet.session_request(port(), fleet.token_of(issuer, "web")))
    names = ["AccessKeyId", "SecretAccessKey", "SessionToken"]
    ordinary = assume_role()["Credentials"]
    sessions = [[member(response, name) for name in names], [ordinary[name] for name in names]]
    for credentials in sessions:
        boto3.Session(*credentials).client("sts").get_caller_identity()
    # A node that stops reports the last uses.
    region.restart()
    listed = json.loads(region.keyward("access-key", "list", "--output", "json"))["AccessKeys"]
    uses = {key["AccessKeyId"]: key.get("LastUsedDate") for key in listed}
    assert uses[sessions[0][0]] is None and uses[sessions[1][0]]
