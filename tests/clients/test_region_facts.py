"""A Region tells its members' addresses, and admits only some kinds of root."""

import contextlib
import json
import os
import subprocess

import pytest
from backup_support import ensure_recovery_key
from production import Node, Region
from support import ACCOUNT, TIMEOUT_SECONDS, run, wait_until


@pytest.fixture
def region(binary, tmp_path):
    with Region(binary, tmp_path) as region:
        yield region


def call(region, endpoint, *arguments, caller="operator"):
    """Runs a command that finds its Region in the environment, and has a home of its own."""
    env = {"HOME": region.directory / caller, "KEYWARD_ENDPOINTS": endpoint, "KEYWARD_CA": region.ca}
    env |= {"KEYWARD_CERT": region.directory / f"{caller}.pem", "KEYWARD_KEY": region.directory / f"{caller}.key"}
    options = {"capture_output": True, "text": True, "timeout": TIMEOUT_SECONDS, "stdin": subprocess.DEVNULL}
    return subprocess.run([region.binary, *arguments], env=env, check=False, **options)


def add_node(region, number):
    node = Node(region, number)
    node.set_up("join", input=region.operator("cluster", "invite")["Token"])
    region.nodes.append(node)
    node.start()
    node.wait_ready()
    region.wait_for_voters()
    return node


def test_an_operator_and_a_job_reach_the_region_after_all_machines_were_replaced(region):
    arn = f"arn:aws:iam::{ACCOUNT}:user/job"
    region.operator("principal", "create", arn, "--kind", "backup", "--out", region.directory / "job")
    ensure_recovery_key(region.operator_text, region.directory)
    first = region.nodes[0].address

    def both_work():
        wait_until(lambda: call(region, first, "cluster", "status", "--check").returncode == 0)
        job = ["backup", "run", "--keys-may-be-lost", "--to", region.directory / "store"]
        wait_until(lambda: call(region, first, *job, caller="job").returncode == 0)

    both_work()
    for old in list(region.nodes):
        add_node(region, old.number + 3)
        both_work()
        region.operator("cluster", "retire", str(old.number))
        old.process.wait(TIMEOUT_SECONDS)
    both_work()
    assert call(region, first, "cluster", "status", "--endpoint", first).returncode == 1
    assert call(region, first, "key", "list", caller="app").returncode == 1


def test_any_member_lists_all_members_as_targets(region):
    def targets(node):
        status, body = node.ask("/targets")
        assert status == 200, body
        [group] = json.loads(body)
        assert group["labels"] == {"kms_region": "eu-west-1"}
        return group["targets"]

    asked = region.nodes[0]
    add_node(region, 4)
    assert targets(asked) == [f"127.0.0.1:{asked.observe_port}"] * 4
    region.operator("cluster", "retire", "3")
    wait_until(lambda: len(targets(asked)) == 3)
    region.nodes[1].stop()
    region.nodes[3].stop()
    wait_until(lambda: not asked.is_ready())
    assert len(targets(asked)) == 3


def test_only_admitted_kinds_of_root_are_added_and_members_keep_their_keys(region, tmp_path):
    def operator(*arguments):
        return call(region, region.nodes[0].address, *arguments)

    def about_roots():
        found = json.loads(operator("diagnose", "--output=json").stdout)["Findings"]
        return [(one["Result"], one["Detail"]) for one in found if one["Check"] == "roots"]

    misspelled = operator("root", "admit", "hsm")
    assert misspelled.returncode == 2 and "no kind of root: use file, passphrase" in misspelled.stderr
    listed = region.operator("root", "admit", "pkcs11", "passphrase")
    assert listed["AdmittedKinds"] == ["passphrase", "pkcs11"]
    assert [root["Admitted"] for root in listed["Roots"]] == [False] * 3
    [(result, detail)] = about_roots()
    assert result == "problem" and detail.count("file:") == 3
    wait_until(lambda: "\nkeyward_roots_not_admitted 3\n" in region.nodes[1].ask("/metrics")[1])

    refused = operator("root", "add", "2", "file", "--path", tmp_path / "refused.key")
    assert "admits no root of the kind file, only passphrase, pkcs11" in refused.stderr
    assert not (tmp_path / "refused.key").exists()
    invitation, new = region.operator("cluster", "invite")["Token"], Node(region, 4)
    files = ["--config", new.config, "--data", new.directory / "data", "--address", new.address]
    join = [region.binary, "cluster", "join", "--root=file", *files]
    refused = subprocess.run(join, input=invitation, capture_output=True, text=True, check=False)
    assert "admits no root of the kind file" in refused.stderr and not (new.directory / "root.key").exists()
    region.operator("cluster", "rotate-domain-key")

    region.operator("snapshot", "save", tmp_path / "snapshot")
    restore = ["snapshot", "restore", tmp_path / "snapshot", "--roots-of", region.nodes[0].config, *files]
    assert "the Region admits only passphrase, pkcs11" in str(
        json.loads(run(region.binary, *restore, "--dry-run", "--allow-running-region", "--output=json"))["Warnings"]
    )
    region.operator("root", "admit", "--all")
    run(*join, input=invitation)
    assert "problem" not in dict(about_roots())


def test_an_address_may_end_with_a_dot(binary, tmp_path):
    """The names resolve only in a namespace of the test."""
    (tmp_path / "hosts").write_text("127.0.0.1 localhost kms-1.test kms-1.test. kms-2.test kms-2.test.\n")
    script = """
        ip link set lo up; mount --bind hosts /etc/hosts
        trap 'kill $(jobs -p)' EXIT
        node() { echo "--config $1/keyward.toml --data $1/data --address kms-$1.test.:710$1"; }
        $0 cluster init --keys-may-be-lost --root file --region eu-west-1 $(node 1) --operator-out .
        $0 server --config 1/keyward.toml &
        export KEYWARD_ENDPOINTS=kms-1.test.:7101 KEYWARD_CA=1/ca.pem KEYWARD_CERT=operator.pem KEYWARD_KEY=operator.key
        until $0 cluster status --check; do sleep 0.2; done
        $0 cluster invite | $0 cluster join $(node 2)
        $0 server --config 2/keyward.toml &
        until $0 cluster status --check --voters 2 --endpoint kms-2.test.:7102; do sleep 0.2; done
    """
    command = ["unshare", "--map-root-user", "--mount", "--net", "--pid", "--kill-child", "--mount-proc"]
    with contextlib.chdir(tmp_path):
        run(*command, "bash", "-eo", "pipefail", "-c", script, binary, env=os.environ | {"HOME": str(tmp_path)})
