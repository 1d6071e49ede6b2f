"""Nodes that unlock each other (docs/operate/roots.md), through crashes, losses and new keys."""

import itertools
import shutil
import subprocess
import time
from datetime import datetime

import boto3
import pytest
from kmip.pie.client import ProxyKmipClient, enums
from node_keys import clear_keys
from peers_support import (
    APP,
    RECOVERY_KEY,
    address,
    app_variables,
    data,
    events,
    member,
    new_ciphertext,
    refusal,
    until_locked,
    until_ready,
)
from setup_support import HOSTS, open_fleet
from support import ACCOUNT, REGION, ROOT, wait_until
from tang_support import tang_server
from test_tang import Volume

FIRST, SECOND, THIRD = HOSTS


@pytest.fixture
def fleet(binary, tmp_path):
    with open_fleet(binary, tmp_path) as fleet:
        yield fleet


def roots(fleet):
    return {it["Root"] for it in fleet.operator("root list")["Roots"]}


def replace(fleet, host):
    fleet.lose(host)
    wait_until(lambda: not member(fleet, host)["Up"] and any(it["Leader"] for it in status(fleet)))
    said = fleet.run(f"setup kits region --replace {host}").stderr
    fleet.install(host)
    if "new certificate authority" in said:
        fleet.operator(f"recovery-key create recovery-{host}.key")
        fleet.operator(f"recovery-key set recovery-{host}.key.pub")
    fleet.until_whole(3)
    return said


def status(fleet):
    return fleet.operator("cluster status")["Nodes"]


def test_any_two_nodes_start_after_a_power_cut_and_one_says_whom_it_waits_for(fleet):
    fleet.found(HOSTS, "")
    decrypts = new_ciphertext(fleet)
    assert {it.split(":")[0] for it in roots(fleet)} == {"peers"} and not list(fleet.directory.rglob("root.key"))
    assert all(it["FreshDisk"] for it in fleet.operator("root list")["Roots"])
    for early, late, last in [(FIRST, SECOND, THIRD), (THIRD, SECOND, FIRST), (THIRD, FIRST, SECOND)]:
        fleet.stop(*HOSTS)
        fleet.start(early)
        waits_for = until_locked(fleet, early)
        assert all(it in waits_for for it in [address(fleet, late), address(fleet, last), "keyward root unlock"])
        wait_until(lambda early=early: "to unlock it" in fleet.processes[early].output())
        said = fleet.run("cluster status --check", 6, **fleet.variables() | {"KEYWARD_TIMEOUT": "1"}).stderr
        assert f"{address(fleet, early)} is locked, and waits for" in said
        fleet.start(late)
        until_ready(fleet, early, late)
        assert decrypts()
        fleet.start(last)
        fleet.until_whole(3)
    assert all(address(fleet, host) in events(fleet, "ReleaseRootPad") for host in HOSTS)


def test_a_running_node_repairs_its_splits(fleet):
    def is_repaired(damaged):
        """The node writes the second half of the file last."""
        content = splits.read_bytes() if splits.exists() else b""
        first, second = content[: len(old) // 2], content[len(old) // 2 :]
        return first == second and any(first[16:18]) and content != damaged

    fleet.found(HOSTS, "")
    decrypts, splits = new_ciphertext(fleet), data(fleet, FIRST) / "splits"
    old = splits.read_bytes()
    for is_deleted, content in [(True, None), (False, b"x"), (True, old)]:
        if is_deleted:
            splits.unlink()
        if content:
            splits.write_bytes(content)
        wait_until(lambda content=content: is_repaired(content))
        fleet.stop(*fleet.processes)
        fleet.start(FIRST)
        fleet.start(SECOND)
        until_ready(fleet, FIRST, SECOND)
        assert decrypts()
        wait_until(lambda: splits.read_bytes() != old)


def test_a_node_that_cannot_write_its_splits_fails_the_check(fleet):
    fleet.found(HOSTS, "")
    splits = data(fleet, FIRST) / "splits"
    # The node may create the file again between the two steps.
    wait_until(lambda: subprocess.run(f"rm {splits}; mkdir {splits}", shell=True, check=False).returncode == 0)
    wait_until(
        lambda: "cannot write its splits" in fleet.run("cluster status --check", None, **fleet.variables()).stderr
    )
    splits.rmdir()
    fleet.until_whole(3)


def test_nodes_unlock_each_other_with_expired_certificates(fleet):
    fleet.found(HOSTS, "", "tls.certificate_seconds = 10\n")
    decrypts = new_ciphertext(fleet)

    def ends():
        return [datetime.fromisoformat(it["CertificateUntil"]).timestamp() for it in status(fleet)]

    wait_until(lambda: max(ends()) < time.time() + 11)
    fleet.stop(*HOSTS)
    time.sleep(12)
    for host in [SECOND, THIRD]:
        fleet.start(host)
    until_ready(fleet, SECOND, THIRD)
    assert decrypts()


def test_a_founding_survives_crashes(fleet):
    fleet.describe(HOSTS, "")
    fleet("setup kits region")
    fleet.install(*HOSTS)
    # Each crash comes as soon as a node has got one step further.
    steps = [("splits", ""), ("bootstrap.json", "Promised"), ("roots.toml", ""), ("bootstrap.json", "Member")]
    for (name, text), host in itertools.product(steps, [SECOND, FIRST]):
        file = data(fleet, host) / name
        fleet.spawn("found", "setup", "found", fleet.region)
        end = time.monotonic() + 20
        while time.monotonic() < end and not (file.exists() and text.encode() in file.read_bytes()):
            if (data(fleet, host) / "state").exists() and text == "Promised":
                break
            time.sleep(0.002)
        fleet.stop(*HOSTS, "found")
        for it in HOSTS:
            fleet.start(it)
    fleet("setup found region")
    fleet.start_job()
    fleet.until_whole(3)
    assert new_ciphertext(fleet)()


def test_a_new_recovery_key_replaces_the_roots_and_unlocks_a_lone_survivor(fleet):
    fleet.found(HOSTS, "")
    decrypts, before = new_ciphertext(fleet), roots(fleet)
    assert "only the recovery key" in refusal(fleet, "recovery-key remove --keys-may-be-lost")
    fleet.operator("recovery-key create new.key")
    fleet.operator("recovery-key set new.key.pub")
    wait_until(lambda: not roots(fleet) & before)
    fleet.until_whole(3)
    lost = ",".join(str(member(fleet, host)["Node"]) for host in [FIRST, THIRD])
    fleet.stop(SECOND)
    fleet.lose(FIRST, THIRD)
    fleet.run(f"cluster recover --config {fleet.config(SECOND)} --lost {lost}")
    for _ in range(2):
        fleet.start(SECOND)
        until_locked(fleet, SECOND)
        assert "does not unlock" in fleet.fails(f"root unlock {address(fleet, SECOND)} {RECOVERY_KEY}")
        fleet(f"root unlock {address(fleet, SECOND)} --recovery-key new.key")
        until_ready(fleet, SECOND)
        assert decrypts()
        wait_until(lambda: "no other node can unlock it" in fleet.run("diagnose", None, **fleet.variables()).stdout)
        assert "add nodes first" in refusal(fleet, "secrets replace --yes")
        fleet.stop(SECOND)
    assert "UnlockWithRecoveryKey" in events(fleet, "UnlockWithRecoveryKey", [SECOND])


def test_all_machines_are_lost_twice(fleet):
    fleet.found(HOSTS, "")
    checks = []
    for _ in range(2):
        checks.append(new_ciphertext(fleet))
        fleet.lose(*HOSTS)
        fleet("setup kits region --offline")
        fleet(fleet.installation(FIRST))
        restore = f"backup restore --from {fleet.store} {RECOVERY_KEY} --config {fleet.config(FIRST)} --refuse-losses"
        assert "keyward root unlock" in fleet.run(restore).stdout
        assert not clear_keys(fleet.directory / FIRST)
        fleet.start(FIRST)
        fleet(f"root unlock {address(fleet, FIRST)} {RECOVERY_KEY}")
        fleet("setup kits region")
        fleet.install(SECOND, THIRD)
        fleet.until_whole(3)
        fleet.stop(FIRST)
        fleet.start(FIRST)
        fleet.until_whole(3)
        assert all(decrypts() for decrypts in checks)
        assert all(it["FreshDisk"] for it in fleet.operator("root list")["Roots"])


def test_replacing_the_secrets_replaces_the_roots_first(fleet):
    fleet.found(HOSTS, "")
    decrypts, before = new_ciphertext(fleet), roots(fleet)
    fleet.run("secrets replace --yes", None, **fleet.variables())
    wait_until(lambda: '"DomainKey"' not in fleet.run("secrets status --output json", None, **fleet.variables()).stdout)
    assert not roots(fleet) & before
    wait_until(lambda: "NodeCertificate" not in fleet.run("secrets status", None, **fleet.variables()).stdout)
    fleet.stop(*HOSTS)
    for host in HOSTS:
        fleet.start(host)
    until_ready(fleet, *HOSTS)
    assert decrypts()


@pytest.mark.parametrize("replacements", [3, pytest.param(20, marks=pytest.mark.integration)])
def test_replacing_lost_nodes_touches_no_client(fleet, replacements):
    fleet.found(HOSTS, "", f'kmip.listen = "{{host}}:{fleet.port + 3}"\n')
    app, ca = app_variables(fleet), shutil.copy(fleet.region / "ca.pem", fleet.directory / "first-ca.pem")
    key, access = fleet("key create", **app)["KeyId"], fleet.operator(f"access-key create {APP}")
    session = boto3.Session(access["AccessKeyId"], access["SecretAccessKey"], region_name=REGION)
    kms = {it: session.client("kms", endpoint_url=f"https://{it}:{fleet.port + 1}", verify=str(ca)) for it in HOSTS}
    blob = kms[FIRST].encrypt(KeyId=key, Plaintext=b"kept")["CiphertextBlob"]
    assert set(HOSTS) <= set(fleet.operator("kmip certificate show")["Names"])
    fleet(f"kmip client add storage --key-id {key} --out kmip", **app)
    files = [str(fleet.directory / "kmip" / it) for it in ["client.pem", "client.key", "ca.pem"]]

    def kmip(host):
        return ProxyKmipClient(host, fleet.port + 3, *files, ssl_version="PROTOCOL_TLS", config_file="/dev/null")

    with kmip(FIRST) as client:
        stored = client.create(enums.CryptographicAlgorithm.AES, 256)
        content = client.get(stored).value
    fleet("user create tang --path /tang/", **fleet.variables())
    fleet.run(f"policy put server user/tang {ROOT}/deploy/tang/policy.json", **fleet.variables())
    fleet.operator(f"principal renew arn:aws:iam::{ACCOUNT}:user/tang/tang --out tang")
    credentials = {"KEYWARD_CERT": "tang.pem", "KEYWARD_KEY": "tang.key", "KEYWARD_CA": "first-ca.pem"}
    of_tang = {name: str(fleet.directory / file) for name, file in credentials.items()}
    of_tang["KEYWARD_ENDPOINTS"] = app["KEYWARD_ENDPOINTS"]
    thumbprint = fleet("tang add db-1", **app)["Thumbprint"]
    with tang_server(fleet.binary, fleet.directory, of_tang) as tang:
        volume = Volume(fleet.directory, f"http://{tang.address}/db-1", thumbprint)
        for host in itertools.islice(itertools.cycle(HOSTS), replacements):
            assert "the CA and the recovery key stay" in replace(fleet, host)
            assert kms[host].decrypt(CiphertextBlob=blob)["Plaintext"] == b"kept"
            with kmip(host) as client:
                assert client.get(stored).value == content
            assert volume.opens(), volume.errors
    assert (fleet.region / "ca.pem").read_text() == ca.read_text()
    assert "recovery-key" not in [it["Check"] for it in diagnosis(fleet) if it["Result"] != "ok"]


def diagnosis(fleet):
    return fleet.operator("diagnose")["Findings"]


def test_a_node_that_has_moved_is_unlocked_only_where_an_operator_says(fleet):
    fleet.found(HOSTS, "")
    node, moved = member(fleet, THIRD)["Node"], "127.0.0.14"
    fleet.stop(THIRD)
    fleet.config(THIRD).write_text(fleet.config(THIRD).read_text().replace(f'"{THIRD}:', f'"{moved}:'))
    fleet.spawn(moved, "server", "--config", fleet.config(THIRD))
    until_locked(fleet, moved)
    assert "no member could unlock" in refusal(fleet, f"root unlock {address(fleet, FIRST)} --node {node}")
    assert "to unlock it" in fleet.readiness(moved)
    fleet.operator(f"root unlock {address(fleet, moved)} --node {node}")
    fleet.until_whole(3)
    wait_until(lambda: address(fleet, moved).encode() in (data(fleet, FIRST) / "splits").read_bytes())

    # All addresses change at once.
    nodes = {host: it["Node"] for it in status(fleet) for host in [it["Address"].split(":")[0]]}
    fleet.stop(FIRST, SECOND, moved)
    new = {FIRST: "127.0.0.21", SECOND: "127.0.0.22", moved: "127.0.0.23"}
    addresses = " ".join(f"{nodes[old]}={address(fleet, host)}" for old, host in new.items())
    for machine, (old, host) in zip(HOSTS, new.items(), strict=True):
        fleet.config(machine).write_text(fleet.config(machine).read_text().replace(f'"{old}:', f'"{host}:'))
        fleet(f"cluster readdress --config {fleet.config(machine)} {addresses}")
    for machine, host in zip(HOSTS, new.values(), strict=True):
        fleet.spawn(host, "server", "--config", fleet.config(machine))
    until_ready(fleet, *new.values())


def test_commands_on_a_node_get_its_root_without_the_recovery_key(fleet):
    fleet.found(HOSTS, "")
    new_ciphertext(fleet)
    config = f"--config {fleet.config(FIRST)}"
    assert fleet(f"backup rehearse --from {fleet.store} {config}")["Passed"]
    wait_until(lambda: "LendRoot" in events(fleet, "LendRoot", [FIRST]))
    fleet.stop(FIRST)
    fleet("cluster prepare again")
    fleet(f"cluster recover-operator {config} --public-key again/operator.pub --out again")
    fleet.start(FIRST)
    again = {"KEYWARD_OPERATOR_CERT": "again/operator.pem", "KEYWARD_OPERATOR_KEY": "again/operator.key"}
    wait_until(lambda: fleet.run("cluster status", None, **fleet.variables() | again).returncode == 0)


def test_the_last_holder_is_not_removed(fleet):
    fleet.found(HOSTS[:2], "")
    [follower] = [it["Node"] for it in status(fleet) if not it["Leader"]]
    for command in ["remove", "retire"]:
        assert "can unlock node" in refusal(fleet, f"cluster {command} {follower}")
    fleet.until_whole(2)


def test_a_root_in_a_file_fails_the_check_until_it_is_moved_or_accepted(fleet):
    fleet.describe(HOSTS)
    fleet("setup kits region")
    fleet.install(*HOSTS)
    fleet("setup found region")
    fleet.start_job()
    decrypts = new_ciphertext(fleet)
    assert "root move-to-peers" in fleet.run("cluster status --check", 5, **fleet.variables()).stderr
    for _ in range(2):
        listed = fleet.operator("root move-to-peers")["Roots"]
        assert [(it["Root"].split(":")[0], it["FreshDisk"]) for it in listed] == [("peers", False)] * 3
    assert "has had another root" in fleet.run("root list", **fleet.variables()).stdout
    fleet.until_whole(3)
    fleet.stop(*HOSTS)
    for host in HOSTS:
        (fleet.config(host).parent / "root.key").unlink()
        fleet.start(host)
    fleet.until_whole(3)
    assert decrypts()

    # Such a disk may open keys, so its loss replaces the CA. Its successor is fresh.
    node = member(fleet, SECOND)["Node"]
    fleet.stop(SECOND)
    wait_until(lambda: not member(fleet, SECOND)["Up"] and any(it["Leader"] for it in status(fleet)))
    assert "another kind" in refusal(fleet, f"cluster remove {node} --lost")
    fleet.start(SECOND)
    assert "Give every client" in replace(fleet, SECOND)
    assert [it["FreshDisk"] for it in fleet.operator("root list")["Roots"]] == [False, False, True]


def test_one_node_needs_a_choice_and_a_joining_node_gets_peers(fleet):
    fleet.describe([FIRST], "")
    assert "whoever has the disk has every key" in fleet.fails("setup kits region")

    def machine(host):
        at = address(fleet, host)
        return f"--address {at} --listen {at} --observe {host}:{fleet.port + 2} " + files(host)

    def files(host):
        return f"--config {fleet.config(host)} --data {data(fleet, host)}"

    fleet("cluster prepare mine")
    init, public = f"cluster init --keys-may-be-lost {machine(FIRST)}", "--operator-public-key mine/operator.pub"
    assert "whoever has the disk has every key" in fleet.fails(f"{init} {public}", 2)
    assert "must not stay on a node" in fleet.fails(f"{init} --root peers", 2)
    assert "--recovery-key" in fleet.fails(f"{init} {public} --root peers", 2) and fleet.files(FIRST) == {}
    assert "typo.pub" in fleet.fails(f"{init} {public} --root peers --recovery-key mine/typo.pub")
    certificate = fleet(f"{init} {public} --root peers --recovery-key mine/recovery.key.pub")["OperatorCert"]
    assert not clear_keys(fleet.directory / FIRST)
    fleet.start(FIRST)
    fleet(f"root unlock {address(fleet, FIRST)} --recovery-key mine/recovery.key")
    fleet.env |= {"KEYWARD_ENDPOINTS": address(fleet, FIRST), "KEYWARD_CA": str(fleet.config(FIRST).parent / "ca.pem")}
    fleet.env |= {"KEYWARD_OPERATOR_CERT": certificate, "KEYWARD_OPERATOR_KEY": "mine/operator.key"}
    wait_until(lambda: fleet.run("cluster status", None).returncode == 0)
    # A learner that is lost makes room, although it is the only holder.
    (fleet.directory / "invitation").write_text(fleet("cluster invite")["Token"])
    fleet(f"cluster remove {fleet(f'cluster join invitation {machine(SECOND)}')['NodeId']} --lost")
    shutil.rmtree(fleet.directory / SECOND)
    for host in [SECOND, THIRD]:
        (fleet.directory / "invitation").write_text(fleet("cluster invite")["Token"])
        assert "weaker than the peers root" in fleet.fails(f"cluster join invitation {machine(host)} --root file", 3)
        fleet(f"cluster join invitation {machine(host)}")
        fleet.start(host)
        until_ready(fleet, host)
    wait_until(lambda: fleet.run("cluster status --check --voters 3", None).returncode == 0)
    fleet.stop(*HOSTS)
    for host in [FIRST, THIRD]:
        fleet.start(host)
    until_ready(fleet, FIRST, THIRD)
