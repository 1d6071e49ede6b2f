"""Replacing an exposed secret ends its power (docs/operate/emergencies.md)."""

import contextlib
import json
import os
import pty
import re
import shutil
import signal
import subprocess
import time

import boto3
import pytest
from botocore.exceptions import ClientError
from parity import reference
from production import Region
from support import OTHER_REGION, REGION, ROOT, TIMEOUT_SECONDS, reserve_ports, wait_until
from test_access_commands import FAILED, IAM, USAGE, Person, column, find
from test_recovery_key import Site, replace_authority

PAGE = (ROOT / "docs/operate/emergencies.md").read_text().split("\n## Exposed secrets\n")[1]
REVOKE, REPLACE, NEW_RECOVERY_KEY, BUNDLE, ADD_BUNDLE, STATUS = re.findall(r"```sh\n(.*?)```", PAGE, re.DOTALL)
OPERATOR = f"{IAM}:user/operator"
# Several rounds of pulls, of questions about the bundle, and of messages to lost nodes.
SEVERAL_ROUNDS_SECONDS = 5


@pytest.fixture
def site(binary, tmp_path):
    with reserve_ports() as ports, contextlib.ExitStack() as stack:
        site = Site(binary, tmp_path, ports.getsockname()[1] + 1)
        site.stack = stack
        for name in ("safe", "backup"):
            (tmp_path / name).mkdir()
        yield site


def start(site, name):
    """Runs a node until `stop` of the returned operator, who has a CA file of their own."""
    stack = site.stack.enter_context(contextlib.ExitStack())
    operator = stack.enter_context(site.running(name))
    operator.stop = stack.close
    operator.env["KEYWARD_CA"] = str(shutil.copy(site.data / name / "ca.pem", site.data / f"{name}-ca.pem"))
    return operator


def found(site, name, region):
    """Returns the operator of a new Region, whose `admin` manages and uses keys."""
    site.nobody(f"cluster init --keys-may-be-lost --root file --region {region} {site.first_machine(name)}")
    operator = start(site, name)
    operator(f"principal create {IAM}:user/{name} --kind administrator --kind user --out {name}-admin")
    operator.admin = operator.person(f"{name}-admin")
    return operator


def give_bundle(source, target):
    (source.regions.data / "bundle").write_text(source.run("region peer-bundle").stdout)
    return target.run("region add bundle --wide").stderr


def back_up(operator):
    operator("recovery-key create old.key")
    operator("recovery-key set old.key.pub")
    operator("snapshot save old.snapshot")


def restore(site, name, machine=None):
    site.nobody(
        f"snapshot restore old.snapshot --recovery-key old.key --allow-running-region {machine or site.first_machine(name)}"
    )
    operator = start(site, name)
    operator.admin = operator.person("eu-admin")
    return operator


@pytest.fixture
def linked(site):
    eu, us = found(site, "eu", REGION), found(site, "us", OTHER_REGION)
    give_bundle(eu, us)
    give_bundle(us, eu)
    back_up(eu)
    return eu, us


def works(person, *arguments, **options):
    return person.run(*arguments, status=None, **options).returncode == 0


def share_key(source, region):
    """Returns a ciphertext under a new key that is replicated to `region`."""
    key = source.admin("key create --multi-region")["KeyId"]
    source.admin(f"key replicate {key} {region}")
    wait_until(lambda: works(source.admin, f"key encrypt {key}"))
    return source.admin(f"key encrypt {key}", stdin="secret")["CiphertextBlob"]


def decrypts(operator, ciphertext):
    result = operator.admin.run("key decrypt", stdin=ciphertext, status=None)
    return result.returncode == 0 and "secret" in result.stdout


def paste(operator, block, typed="yes\n"):
    """Runs a block of the page in a shell without -e, on a terminal."""
    site = operator.regions
    block = block.replace("/media/safe", str(site.data / "safe")).replace("/backup", str(site.data / "backup"))
    env = {**operator.env, "PATH": f"{os.path.dirname(site.binary)}:{os.environ['PATH']}"}
    keyboard, terminal = pty.openpty()
    try:
        os.write(keyboard, typed.encode())
        options = {"cwd": site.data, "env": env, "stdin": terminal, "timeout": TIMEOUT_SECONDS}
        return subprocess.run(["bash", "-c", block], check=False, capture_output=True, text=True, **options)
    finally:
        os.close(keyboard)
        os.close(terminal)


def pasted(operator, block, status=0):
    result = paste(operator, block)
    assert result.returncode == status, result.stdout + result.stderr
    return result.stdout


def status(operator):
    result = operator.run("secrets status --output json", status=None)
    report = json.loads(result.stdout)
    assert result.returncode == (FAILED if report["State"] == "incomplete" else 0)
    return report


def steps(operator):
    return column(status(operator)["OpenSteps"], "Step")


def exposed(operator, kind):
    return [row["Id"].rsplit("/", 1)[-1] for row in status(operator)["Exposed"] if row["Kind"] == kind]


def link(operator):
    [row] = operator("region status")["Links"]
    return row


def shared_keys(operator):
    return operator("region status")["Keys"]


def follow_page(eu, us):
    assert "incomplete" in pasted(eu, REPLACE, FAILED)
    pasted(eu, NEW_RECOVERY_KEY)
    pasted(eu, BUNDLE)
    pasted(us, ADD_BUNDLE)
    wait_until(lambda: not steps(eu))
    assert "is complete" in pasted(eu, STATUS)


def assert_shut_out(site, eu, us, thief):
    """The Regions exchange new keys, of which the thief gets none, even with another authority."""
    stolen = shared_keys(thief)
    ours, theirs = share_key(eu, OTHER_REGION), share_key(us, REGION)
    wait_until(lambda: decrypts(us, ours) and decrypts(eu, theirs))
    replace_authority(site, thief, "accomplice")
    time.sleep(SEVERAL_ROUNDS_SECONDS)
    assert link(thief)["Failing"]
    later = share_key(us, REGION)
    wait_until(lambda: decrypts(eu, later))
    assert shared_keys(thief) == stolen


def test_a_copy_from_an_old_snapshot_gets_nothing_from_a_peer(site, linked):
    eu, us = linked
    before = share_key(us, REGION)
    wait_until(lambda: decrypts(eu, before))
    for number in (1, 2):
        follow_page(eu, us)
        assert status(eu)["Number"] == number
    assert decrypts(eu, before)
    thief = restore(site, "thief")
    assert_shut_out(site, eu, us, thief)
    assert shared_keys(thief) == 0


def test_a_new_bundle_takes_the_link_back_from_a_copy(site, linked):
    eu, us = linked
    thief = restore(site, "thief")
    share_key(us, REGION)
    wait_until(lambda: shared_keys(thief) == 1)
    replace_authority(site, thief, "accomplice")
    wait_until(lambda: link(eu)["Failing"])
    follow_page(eu, us)
    assert_shut_out(site, eu, us, thief)


def test_nothing_is_lost_or_held_back_while_a_peer_lacks_the_bundle(linked):
    eu, us = linked
    pasted(eu, REPLACE, FAILED)
    pasted(eu, NEW_RECOVERY_KEY)
    ours, theirs = share_key(eu, OTHER_REGION), share_key(us, REGION)
    for home, other, name in ((eu, us, "ada"), (us, eu, "bob")):
        home(f"principal create {IAM}:user/{name} --kind administrator --out {name}")
        visitor = other.person(name)
        wait_until(lambda visitor=visitor: works(visitor, "key list"))
        home(f"principal disable {IAM}:user/{name} --no-wait")
        wait_until(lambda visitor=visitor: not works(visitor, "key list"))
    wait_until(lambda: "new peer bundle" in (link(us)["Failing"] or ""))

    # Neither the authority that the peer has learned by itself nor an earlier bundle counts.
    time.sleep(SEVERAL_ROUNDS_SECONDS)
    [step] = status(eu)["OpenSteps"]
    assert (step["Step"], step["For"]) == ("PeerBundle", OTHER_REGION)
    assert not decrypts(us, ours)
    assert not decrypts(eu, theirs)
    assert "Continuing" in eu.fails("secrets replace", status=FAILED)

    give_bundle(eu, us)
    wait_until(lambda: decrypts(us, ours) and decrypts(eu, theirs) and not steps(eu))
    assert status(eu)["Number"] == 1


def test_the_old_secrets_forge_nothing_and_the_rest_is_listed(site):
    eu = found(site, "eu", REGION)
    back_up(eu)
    assert status(eu)["State"] == "none"
    key, signing = (
        eu.admin(f"key create{options}")["KeyId"] for options in ("", " --spec ECC_NIST_P256 --usage SIGN_VERIFY")
    )
    access_key = eu(f"access-key create {IAM}:user/eu")["AccessKeyId"]
    invitation = eu("cluster invite")["Token"]

    assert "--yes" in eu.fails("secrets replace", status=USAGE)
    assert "not confirmed" in paste(eu, REPLACE, typed="no\n").stderr
    assert not works(eu.admin, "secrets replace --yes")
    assert status(eu)["State"] == "none"

    eu.fails("secrets replace --yes", status=FAILED)
    assert not works(site.nobody, f"cluster join {site.machine('invited')}", stdin=invitation)
    assert "wrong hands" in eu.fails("recovery-key set old.key.pub")
    assert "no recovery key opens it" in eu.fails("snapshot save between.snapshot", status=FAILED)
    assert not works(site.nobody, "snapshot verify between.snapshot --recovery-key old.key")
    assert steps(eu) == ["RecoveryKey", "Snapshot"]
    eu("recovery-key create stale.key")
    assert "another authority" in eu.fails("recovery-key set stale.key.pub")
    fingerprint = eu(f"cluster ca --out {eu.env['KEYWARD_CA']}")["Fingerprint"]
    eu("recovery-key create new.key")
    eu("recovery-key set new.key.pub")
    assert steps(eu) == ["Snapshot"]
    eu("snapshot save new.snapshot")
    assert status(eu)["State"] == "complete"

    assert exposed(eu, "CaFile") == [fingerprint]
    assert exposed(eu, "AccessKey") == [access_key]
    assert sorted(exposed(eu, "KmsKey")) == sorted([key, signing])
    eu(f"access-key create {IAM}:user/eu")
    eu(f"access-key delete {access_key}")
    eu.admin("key create")
    eu.admin(f"key rotate {key}")
    wait_until(lambda: exposed(eu, "KmsKey") == [signing])
    assert exposed(eu, "AccessKey") == []

    # The copy issues a certificate, and saves a snapshot for the public part of the new key.
    thief = restore(site, "thief")
    thief(f"principal renew {OPERATOR} --out forged")
    assert works(thief.person("forged"), "principal list")
    assert "not registered" in eu.person("forged").fails("principal list")
    assert not works(Person(site, {**thief.env, "KEYWARD_CA": eu.env["KEYWARD_CA"]}), "principal list --timeout 3")
    site.unpin("new.key.pub", "unpinned.pub")
    thief("recovery-key set unpinned.pub")
    thief("snapshot save forged.snapshot")
    assert "pins" in site.nobody.fails("snapshot verify forged.snapshot --recovery-key new.key", status=FAILED)
    site.nobody("snapshot verify new.snapshot --recovery-key new.key")

    # That snapshot was taken while the replacement was open, and has its secrets.
    eu.stop()
    site.nobody(f"snapshot restore new.snapshot --recovery-key new.key {site.first_machine('restored')}")
    restored = start(site, "restored")
    restored.fails("secrets replace --yes", status=FAILED)
    assert status(restored)["Number"] == 2
    restored.fails("secrets replace --yes --restart", status=FAILED)
    assert status(restored)["Number"] == 3


def test_the_replacement_always_needs_a_second_person(site):
    eu = found(site, "eu", REGION)
    eu(f"principal create {IAM}:user/second --kind operator --out second")
    eu("approval require --allow-gaps DisableKey")
    approval = eu.asks("secrets replace --yes")
    assert status(eu)["State"] == "none"
    eu.person("second")(f"approval approve {approval}")
    eu.fails("secrets replace --yes", status=FAILED)
    assert steps(eu) == ["RecoveryKey", "Snapshot"]
    assert "Continuing" in eu.fails("secrets replace --yes", status=FAILED)
    assert eu.asks("secrets replace --yes --restart") != approval


def test_a_lost_operator_certificate_is_named_and_revoked(site):
    eu = found(site, "eu", REGION)
    eu.stop()
    printed = site.nobody.run("cluster recover-operator --config eu/keyward.toml --out rescue").stdout
    assert "stays valid" in printed
    assert "keyward principal revoke" in printed
    eu, serial = start(site, "eu"), find(rf"{OPERATOR} +([0-9a-f]+)\n", printed)
    rescue = eu.person("rescue/operator")
    wait_until(lambda: works(rescue, "principal list"))
    for _ in range(2):
        pasted(rescue, REVOKE.replace("SERIAL", serial))
        assert "revoked" in eu.fails("principal list")


def test_any_leader_continues_after_a_kill_and_ends_the_sessions(binary, tmp_path):
    with Region(binary, tmp_path) as region:
        site = Site(binary, tmp_path, 0)
        endpoints = ",".join(node.address for node in region.nodes)
        connection = {
            "KEYWARD_ENDPOINTS": endpoints,
            "KEYWARD_CA": str(shutil.copy(region.ca, tmp_path / "old-ca.pem")),
        }
        operator = Person(site, {**site.nobody.env, **connection}).person("operator")
        url = f"https://127.0.0.1:{region.nodes[0].aws_port}"

        def aws(service, keys):
            names = ("AccessKeyId", "SecretAccessKey", "SessionToken")
            session = boto3.Session(*(keys.get(name) for name in names), region_name=REGION)
            return session.client(service, endpoint_url=url, verify=connection["KEYWARD_CA"])

        def new_session():
            return aws("kms", aws("sts", region.access_key).get_session_token()["Credentials"])

        earlier = new_session()
        key = earlier.create_key()["KeyMetadata"]["KeyId"]
        ciphertext = earlier.encrypt(KeyId=key, Plaintext=b"secret")["CiphertextBlob"]
        authority = operator("cluster ca")
        external = earlier.create_key(Origin="EXTERNAL")["KeyMetadata"]["KeyId"]

        def prepare_import():
            algorithm = "RSAES_OAEP_SHA_256"
            wrapping = new_session().get_parameters_for_import(
                KeyId=external, WrappingAlgorithm=algorithm, WrappingKeySpec="RSA_2048"
            )
            return {
                "KeyId": external,
                "ImportToken": wrapping["ImportToken"],
                "EncryptedKeyMaterial": reference.wrap(wrapping["PublicKey"], algorithm, bytes(32)),
                "ExpirationModel": "KEY_MATERIAL_DOES_NOT_EXPIRE",
            }

        exposed_import = prepare_import()

        absent = region.nodes[2]
        absent.stop()
        assert "node 3 does not respond" in operator.fails("secrets replace --yes")
        assert status(operator)["State"] == "none"
        absent.start()
        absent.wait_ready()

        # The leader dies as soon as it has begun, and then all nodes do.
        leader = region.leader()
        env = {**operator.env, "KEYWARD_ENDPOINTS": leader.address}
        with subprocess.Popen([binary, "secrets", "replace", "--yes"], env=env, cwd=tmp_path) as command:
            while "replacing the Region's secrets" not in leader.log.read_text():
                assert command.poll() is None
                time.sleep(0.005)
            leader.process.send_signal(signal.SIGKILL)
            command.kill()
        leader.process.wait()
        # The dead leader either lacks the new domain key, or is the only node that has it.
        advice = wait_until(lambda: re.findall(r"cluster remove (\d)", str(status(operator)["OpenSteps"])))
        assert set(advice) == {str(region.nodes.index(leader) + 1)}
        for node in region.nodes:
            node.process.kill()
            node.process.wait()
        for node in region.nodes:
            node.start()
        for node in region.nodes:
            node.wait_ready()

        assert "Continuing" in operator.fails("secrets replace", status=FAILED)
        wait_until(lambda: steps(operator) == ["RecoveryKey", "Snapshot"])
        assert status(operator)["Number"] == 1
        assert operator("cluster ca") != authority
        with pytest.raises(ClientError, match="UnrecognizedClientException"):
            earlier.decrypt(CiphertextBlob=ciphertext)
        assert new_session().decrypt(CiphertextBlob=ciphertext)["Plaintext"] == b"secret"
        with pytest.raises(ClientError, match="ExpiredImportTokenException"):
            new_session().import_key_material(**exposed_import)
        new_session().import_key_material(**prepare_import())

        # The nodes that a recovery leaves behind know the new secrets, and nothing waits for them.
        authority = operator("cluster ca")
        for node in region.nodes:
            node.process.kill()
            node.process.wait()
        site.nobody("cluster recover --lost 2,3 --config node-1/keyward.toml")
        region.nodes[0].start()
        region.nodes[0].wait_ready()
        operator.fails("secrets replace --yes", status=FAILED)
        assert status(operator)["Number"] == 2
        assert steps(operator) == ["RecoveryKey", "Snapshot"]
        assert operator("cluster ca") != authority


@pytest.mark.parametrize("knows_former_cas", [True, False])
def test_new_bundles_repair_the_link_of_a_region_restored_from_before_three_removals(site, linked, knows_former_cas):
    eu, us = linked
    us.stop()
    for number in range(3):
        replace_authority(site, eu, f"removed-{number}")
    (site.data / "latest").write_text(eu.run("region peer-bundle").stdout)
    if not knows_former_cas:
        eu.stop()
    us = start(site, "us")
    us.admin = us.person("us-admin")
    us("region add latest")
    # Only a pull tells it the former CAs. Without them, it rejects the restored Region in the handshake.
    if knows_former_cas:
        wait_until(lambda: link(us)["HeardMilliseconds"] is not None)
        eu.stop()
    eu = restore(site, "restored")
    rejection = "not approved" if knows_former_cas else "connection"
    wait_until(lambda: rejection in (link(eu)["Failing"] or ""))
    (site.data / "former").write_text(eu.run("region peer-bundle").stdout)
    if knows_former_cas:
        assert "pass --restored" in us.fails("region add former", status=None)
    us("region add former" + " --restored" * knows_former_cas)
    assert not give_bundle(us, eu)
    wait_until(lambda: not link(eu)["Failing"])
    wait_until(lambda: eu("region status")["Admitted"])
    ours, theirs = share_key(eu, OTHER_REGION), share_key(us, REGION)
    wait_until(lambda: decrypts(us, ours) and decrypts(eu, theirs))


def test_a_merge_does_not_undo_a_replacement(site):
    eu = found(site, "eu", REGION)
    back_up(eu)
    exposed = eu("cluster ca")
    eu.fails("secrets replace --yes", status=FAILED)
    eu.stop()
    eu = restore(site, "new", f"{site.first_machine('new')} --merge eu/data --roots-of eu/keyward.toml")
    assert status(eu)["State"] == "incomplete"
    wait_until(lambda: steps(eu) == ["RecoveryKey", "Snapshot"])
    assert eu("cluster ca") != exposed


def test_a_restore_onto_a_former_address_logs_no_wrong_address(site):
    eu = found(site, "eu", REGION)
    back_up(eu)
    eu.stop()
    address = eu.env["KEYWARD_ENDPOINTS"]
    files = "--config new/keyward.toml --data new/data --operator-out new"
    restore(site, "new", f"{files} --address {address} --listen {address}")
    time.sleep(SEVERAL_ROUNDS_SECONDS)
    assert "leads elsewhere" not in (site.data / "new.log").read_text()
