"""What a node reports about faults: in its metrics, in its log, and in `keyward cluster status --check`."""

import contextlib
import datetime
import json
import os
import re
import subprocess
import time
import urllib.request

import boto3
import botocore.config
import pytest
from botocore.exceptions import ClientError
from cryptography import x509
from monitoring import LoneNode, dev_nodes
from support import ACCOUNT, OTHER_REGION, REGION, Regions, wait_until

FAILURES = "keyward_authentication_failures_total"
EXPIRY = "keyward_certificate_expiry_timestamp_seconds"
DAY = 86_400


@pytest.fixture(scope="module")
def regions(binary):
    with Regions(binary) as regions:
        yield regions


def check(regions):
    """Returns the exit status of the check, its reasons, and its error."""
    command = [regions.binary, "cluster", "status", "--check", "--output", "json", "--timeout", "2"]
    result = subprocess.run(command, env=os.environ | regions.env[REGION], capture_output=True, text=True, check=False)
    return result.returncode, "; ".join(json.loads(result.stdout or "{}").get("Reasons", [])), result.stderr


def wait_for_check(regions, status, reasons):
    wait_until(lambda: (found := check(regions))[0] == status and re.fullmatch(reasons, found[1]))


def test_a_new_region_has_all_gauges_and_raises_no_alarm(regions):
    for name, other in [(REGION, OTHER_REGION), (OTHER_REGION, REGION)]:
        [node] = dev_nodes(regions, name)
        wait_until(lambda node=node, other=other: node.value("keyward_region_alarm", region=other) == 0)
        assert node.lines("replication lag") == []
        wait_until(lambda node=node: (node.value(EXPIRY, holder="node") or 0) > time.time() + 29 * DAY)
        assert node.value(EXPIRY, holder="node") < time.time() + 31 * DAY
        assert set(node.series("keyward_certificates_expiring").values()) == {0}
        assert node.series("keyward_node_info") == {f'region="{name}",member="1"': 1}


def test_a_link_without_a_first_response_is_not_late_yet(regions):
    [node] = dev_nodes(regions, REGION)
    started = wait_until(lambda: node.value("process_start_time_seconds"))
    regions.fault("cut", REGION, OTHER_REGION)
    regions.fault("kill", REGION)
    try:
        wait_until(lambda: node.value("process_start_time_seconds") not in (None, started))
        wait_until(lambda: node.value("keyward_raft_is_leader"))
        alarm, lines = node.value("keyward_region_alarm", region=OTHER_REGION), node.lines("replication lag")
        silent = wait_until(lambda: node.value("keyward_region_last_contact_seconds", region=OTHER_REGION))
        assert (alarm, lines) == (0, []) or silent > 60
    finally:
        regions.fault("heal")


def test_each_failed_authentication_counts_once_for_its_reason(regions, monkeypatch, tmp_path):
    [node], env = dev_nodes(regions, REGION), regions.env[REGION]
    url, arn = env["AWS_ENDPOINT_URL_KMS"], f"arn:aws:iam::{ACCOUNT}:user/suspect"
    regions.keyward("principal", "create", arn, "--kind", "user", "--out", tmp_path / "suspect")
    key = json.loads(regions.keyward("access-key", "create", arn, "--output", "json"))
    key_id, secret = key["AccessKeyId"], key["SecretAccessKey"]

    @contextlib.contextmanager
    def counts(reason):
        expected = node.series(FAILURES)
        if reason:
            expected[f'reason="{reason}"'] += 1
        yield
        assert node.series(FAILURES) == expected

    def signed(key_id, secret):
        config = botocore.config.Config(retries={"total_max_attempts": 1})
        client = boto3.Session(key_id, secret, region_name=REGION).client("kms", endpoint_url=url, config=config)
        with pytest.raises(ClientError):
            client.describe_key(KeyId="alias/none")

    def raw(**headers):
        request = urllib.request.Request(url, b"{}", {"X-Amz-Target": "TrentService.ListKeys", **headers})
        with pytest.raises(urllib.error.HTTPError):
            urllib.request.urlopen(request)

    def with_certificate():
        with pytest.raises(AssertionError, match="UnrecognizedClient"):
            regions.keyward("key", "list", "--cert", tmp_path / "suspect.pem", "--key", tmp_path / "suspect.key")

    malformed = {"Authorization": f"AWS4-HMAC-SHA256 {secret}"}
    line, *_ = wait_until(lambda: raw(**malformed) or node.lines("malformed_signature"))
    assert "a caller was rejected" in line and "127.0.0.1" in line
    with counts("malformed_signature"):
        raw(**malformed)
    with counts(None):
        signed(key_id, secret)
    with counts("no_signature"):
        raw()
    with counts("wrong_signature"):
        signed(key_id, secret[::-1])
    with counts("unknown_credential"):
        signed("AKIA" + "A" * 16, secret)
    with counts("signature_time"), monkeypatch.context() as patch:
        patch.setattr("botocore.auth.get_current_datetime", lambda: datetime.datetime(2020, 1, 1, tzinfo=datetime.UTC))
        signed(key_id, secret)
    regions.keyward("principal", "disable", arn)
    with counts("disabled_principal"):
        signed(key_id, secret)
    with counts("disabled_principal"):
        with_certificate()
    regions.keyward("principal", "enable", arn)
    regions.keyward("principal", "revoke", arn, serial_of(tmp_path / "suspect.pem"))
    with counts("revoked_credential"):
        with_certificate()
    assert node.lines(secret) == []


def serial_of(path):
    number = x509.load_pem_x509_certificate(path.read_bytes()).serial_number
    return number.to_bytes(number.bit_length() // 8 + 1, "big").hex()


def test_certificates_expire_soon_unless_they_are_renewed_revoked_or_disabled(binary, tmp_path):
    with Regions(binary, names=[REGION]) as regions:
        [node] = dev_nodes(regions, REGION)
        arns = {name: f"arn:aws:iam::{ACCOUNT}:user/{name}" for name in ["forgotten", "renewed", "revoked", "disabled"]}
        for name, arn in arns.items():
            regions.keyward("principal", "create", arn, "--kind", "user", "--days", "1", "--out", tmp_path / name)
        regions.keyward("principal", "revoke", arns["revoked"], serial_of(tmp_path / "revoked.pem"))
        regions.keyward("principal", "disable", arns["disabled"])
        wait_until(lambda: (node.value(EXPIRY, holder="caller") or float("inf")) < time.time() + DAY + 1)
        assert node.value("keyward_certificates_expiring", holder="caller") == 0, "a short lifetime is no alarm"

        # A new leader lets the Region's time jump at once.
        regions.fault("skew", REGION, "--by", "19h")
        regions.fault("restart", REGION)
        wait_until(lambda: node.value("keyward_certificates_expiring", holder="caller") == 2)
        files = ["--cert", tmp_path / "renewed.pem", "--key", tmp_path / "renewed.key"]
        connection = {name: regions.env[REGION][name] for name in ["KEYWARD_ENDPOINTS", "KEYWARD_CA"]}
        subprocess.run([binary, "certificate", "renew", "--force", *files], env=connection, check=True)
        wait_until(lambda: node.value("keyward_certificates_expiring", holder="caller") == 1)

        assert node.value("keyward_certificates_expiring", holder="operator") == 0
        last = f"arn:aws:iam::{ACCOUNT}:user/last"
        regions.keyward("principal", "create", last, "--kind", "operator", "--days", "13", "--out", tmp_path / "last")
        files = ["--operator-cert", tmp_path / "last.pem", "--operator-key", tmp_path / "last.key"]
        regions.keyward("principal", "disable", f"arn:aws:iam::{ACCOUNT}:user/operator", *files)
        wait_until(lambda: node.value("keyward_certificates_expiring", holder="operator") == 1)
        [line] = wait_until(lambda: node.lines("certificates of callers expire soon"))
        assert arns["forgotten"] in line and arns["revoked"] not in line and arns["disabled"] not in line


def test_the_audit_budgets_have_metrics(binary, tmp_path):
    node = LoneNode(binary, tmp_path)
    sizes = {"BUDGET_BYTES": "1", "PERMITTED_BUDGET_BYTES": "1", "FREE_RECORD_BYTES": "0"}
    with node.running(**{f"KEYWARD_AUDIT_{name}": size for name, size in sizes.items()}):
        node.create("busy", "--kind", "administrator")
        wait_until(lambda: node.value("keyward_audit_summarized_calls_total") == 0)
        assert node.value("keyward_audit_throttled_calls_total") == 0
        assert node.call("key", "list", caller="busy").returncode == 0
        # The budget for rejected calls pays for the first one.
        while node.value("keyward_audit_throttled_calls_total") < 2:
            assert "budget for audit records" in node.call("key", "list", caller="busy").stderr
            assert node.value("keyward_audit_throttled_calls_total") > 0
        wait_until(lambda: node.value("keyward_audit_summarized_calls_total"))
        wait_until(lambda: node.lines("the audit trail has only summaries"))


def test_a_node_without_metrics_logs_a_failing_root(binary, tmp_path):
    node = LoneNode(binary, tmp_path, observe=False)
    with node.running(KEYWARD_HSM_ROOT_PROBE_INTERVAL_MS="100"):
        (tmp_path / "root.key").rename(tmp_path / "root.away")
        [line] = wait_until(lambda: node.lines("no root responds"))
        assert 3000 < int(re.search(r"grace_seconds_left\D+(\d+)", line)[1]) < 3600
        assert len(node.lines("a root fails")) == 1
        result = node.call("cluster", "status", "--check")
        assert result.returncode == 5 and re.search(r"degraded: root file:\w+ of node 1 fails", result.stderr)
        (tmp_path / "root.away").rename(tmp_path / "root.key")
        wait_until(lambda: node.lines("a root responds again"))
        assert "The Region is healthy." in node.call("cluster", "status", "--check").stdout
        node.create("app", "--kind", "user")
        assert node.call("cluster", "status", "--check", caller="app").returncode == 3


def test_three_nodes_report_one_fault_after_another(binary, tmp_path):
    with Regions(binary, "--nodes", "3", "--root-grace", "1", names=[REGION]) as regions:
        one, two, three = nodes = dev_nodes(regions, REGION)
        wait_for_check(regions, 0, "")
        assert "Health" not in regions.keyward("cluster", "status", "--output", "json")

        # A second root, which is then removed.
        regions.keyward("root", "add", "2", "file", "--path", tmp_path / "second.key")
        wait_until(lambda: list(two.series("keyward_root_failing").values()) == [0, 0])
        (tmp_path / "second.key").unlink()
        [labels] = wait_until(lambda: [name for name, fails in two.series("keyward_root_failing").items() if fails])
        regions.keyward("root", "remove", "2", labels.split('"')[1])
        wait_until(lambda: list(two.series("keyward_root_failing").values()) == [0])

        # The clock of one node, and the only root of another.
        regions.fault("skew", f"{REGION}/2", "--by", "8s")
        regions.fault("root-unavailable", f"{REGION}/3")
        wait_until(lambda: three.value("keyward_serving") == 0 and three.lines("this node uses no keys"))
        assert three.value("keyward_root_grace_remaining_seconds") == 0
        wait_for_check(regions, 5, r"the clock of node 2 is off by \d s; node 3 serves no calls: .*of node 3 fails")
        regions.fault("heal")
        wait_for_check(regions, 0, "")

        # Only the leader has the clocks. Another node can win the election of a transfer.
        def has_moved_clocks_to(leader):
            if nodes[leader - 1].value("keyward_raft_leader_id") != leader:
                command = [binary, "cluster", "transfer", "--to", str(leader)]
                subprocess.run(command, env=os.environ | regions.env[REGION], check=False)
            counts = [len(node.series("keyward_clock_offset_seconds")) for node in nodes]
            return counts == [3 * (number == leader) for number in (1, 2, 3)]

        wait_until(lambda: has_moved_clocks_to(2))
        wait_until(lambda: has_moved_clocks_to(1))

        regions.fault("down", f"{REGION}/3")
        wait_until(lambda: [node.value("keyward_raft_voters_up") for node in (one, two)] == [2, 2])
        assert (one.value("keyward_raft_voters"), one.value("keyward_member_up", member=3)) == (3, 0)
        wait_for_check(regions, 5, r"node 3 does not respond at \S+")
        regions.keyward("cluster", "remove", "3", "--timeout", "60")
        wait_until(lambda: one.series("keyward_member_up") == {'member="1"': 1, 'member="2"': 1})

        regions.fault("down", f"{REGION}/2")
        wait_for_check(regions, 6, "only 1 of 2 voters respond.*")
        regions.keyward("cluster", "status")
        regions.fault("down", f"{REGION}/1")
        wait_for_check(regions, 6, "")
        assert "no node reports a status" in check(regions)[2]
