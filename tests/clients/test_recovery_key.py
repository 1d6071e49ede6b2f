"""A snapshot and the recovery key are all that is left of a Region (docs/operate/backups.md)."""

import base64
import contextlib
import hashlib
import itertools
import json
import os
import shutil
import stat
import types

import pytest
from environment import without_settings
from processes import Process
from support import REGION, reserve_ports
from test_access_commands import FAILED, IAM, USAGE, Person, find

PIN_BYTES = 32


class Site:
    """A directory with machines, and with the files of the people who run them."""

    def __init__(self, binary, directory, first_port):
        self.binary, self.data = binary, directory
        self.ports = itertools.count(first_port)
        env = without_settings()
        # Somebody on an empty machine.
        self.nobody = Person(self, {**env, "KEYWARD_CONFIG": str(directory / "absent.toml"), "KEYWARD_TIMEOUT": "60"})

    def machine(self, name):
        """Returns the options of a new machine."""
        address = f"127.0.0.1:{next(self.ports)}"
        return f"--config {name}/keyward.toml --data {name}/data --address {address} --listen {address}"

    def first_machine(self, name):
        """Returns the options of a machine that creates or restores a Region, and gets an operator."""
        return f"{self.machine(name)} --operator-out {name}"

    @contextlib.contextmanager
    def running(self, name):
        """Runs a machine's node, and yields the operator whose certificate is on that machine."""
        config = self.data / name / "keyward.toml"
        address = find(r'advertise = "(.*?)"', config.read_text())
        connection = {"KEYWARD_ENDPOINTS": address, "KEYWARD_CA": f"{name}/ca.pem"}
        operator = Person(self, {**self.nobody.env, **connection}).person(f"{name}/operator")
        command = [self.binary, "server", "--config", config]
        with Process(command, self.data / f"{name}.log", "a", env=self.nobody.env) as node:
            node.wait_until(lambda: operator.run("principal list", status=None).returncode == 0)
            yield operator

    def edit(self, source, target, change):
        """Copies a file of a recovery key, with a changed value and a valid checksum."""
        prefix, digits = (self.data / source).read_text().splitlines()[-1].split(".")
        value = change(base64.urlsafe_b64decode(digits + "==")[:-4])
        digits = base64.urlsafe_b64encode(value + hashlib.sha256(value).digest()[:4]).decode().rstrip("=")
        (self.data / target).write_text(f"{prefix}.{digits}\n")
        (self.data / target).chmod(0o600)

    def unpin(self, source, target):
        self.edit(source, target, lambda value: value[:-PIN_BYTES])


def encrypt(admin):
    """Returns a ciphertext under a new key."""
    key = admin("key create")["KeyId"]
    return admin(f"key encrypt {key}", stdin="secret")["CiphertextBlob"]


def replace_authority(site, operator, name):
    """Lets a node join, and removes it."""
    node = site.nobody(f"cluster join {site.machine(name)}", stdin=operator("cluster invite")["Token"])["NodeId"]
    before = operator("cluster ca")
    operator(f"cluster remove {node}")
    assert operator("cluster ca") != before
    shutil.rmtree(site.data / name)


@pytest.fixture(scope="module")
def site(binary, module_directory):
    with reserve_ports() as ports:
        yield Site(binary, module_directory("recovery"), ports.getsockname()[1] + 1)


@pytest.fixture(scope="module")
def lost(site):
    """A Region whose machines are gone, after rotations of its domain key and removals of nodes."""
    site.nobody(f"cluster init --keys-may-be-lost --root file --region {REGION} {site.first_machine('first')}")
    shutil.copy(site.data / "first/ca.pem", site.data / "first-ca.pem")
    with site.running("first") as operator:
        operator(f"principal create {IAM}:user/admin --kind administrator --kind user --out admin")
        admin = operator.person("admin")
        ciphertexts = [encrypt(admin)]
        operator("snapshot save without.snapshot")
        operator("cluster rotate-domain-key")
        fingerprint = operator("recovery-key create whole.key")["Fingerprint"]
        shown = [operator("recovery-key set whole.key.pub")]
        for number in range(2):
            ciphertexts.append(encrypt(admin))
            replace_authority(site, operator, f"removed-{number}")
            operator("cluster rotate-domain-key")
        ciphertexts.append(encrypt(admin))
        shown.append(operator("recovery-key set whole.key.pub"))
        assert "warning" not in operator.run("snapshot save whole.snapshot").stderr

        operator("recovery-key create stale.key --ca first-ca.pem")
        stale = operator.fails("recovery-key set stale.key.pub")
        site.nobody("recovery-key create split.key --shares 3 --needed 2")
        operator("recovery-key set split.key.pub")
        shutil.copy(site.data / "split.key.3", site.data / "unpinned.share")
        operator("recovery-key pin split.key.1 split.key.2 split.key.3")
        wrong_pin = operator.fails("recovery-key pin whole.key", status=FAILED)
        operator("snapshot save split.snapshot")
    shutil.rmtree(site.data / "first")
    return types.SimpleNamespace(**locals())


@pytest.fixture(scope="module")
def forger(site, lost):
    """The operator of another Region of the same name, which has the public part too."""
    site.unpin("whole.key.pub", "unpinned.pub")
    site.nobody(f"cluster init --keys-may-be-lost --root file --region {REGION} {site.first_machine('forger')}")
    with site.running("forger") as forger:
        assert "pins another authority" in forger.fails("recovery-key set whole.key.pub")
        assert forger("recovery-key set unpinned.pub")["Fingerprint"] == lost.fingerprint
        forger("snapshot save forged.snapshot")
        yield forger


def test_one_command_restores_on_an_empty_machine_again_and_again(site, lost):
    snapshot, ciphertexts = "whole.snapshot", list(lost.ciphertexts)
    for name in ["second", "third"]:
        restored = site.nobody(f"snapshot restore {snapshot} --recovery-key whole.key {site.first_machine(name)}")
        assert restored["RecoveryKey"] == lost.fingerprint
        assert restored["OperatorArn"] == f"{IAM}:user/operator-{restored['NodeId']}"
        assert stat.S_IMODE(os.stat(restored["OperatorKey"]).st_mode) == 0o600
        with site.running(name) as operator:
            admin = operator.person("admin")
            assert all(admin.run("key decrypt", stdin=one).stdout == "secret" for one in ciphertexts)
            operator("cluster rotate-domain-key")
            ciphertexts.append(encrypt(admin))
            snapshot = operator(f"snapshot save {name}.snapshot")["File"]
        shutil.rmtree(site.data / name)


def test_a_restore_uses_the_configuration_in_the_environment(site, lost):
    pod = site.data / "pod"
    env = {name: value for name, value in site.nobody.env.items() if name != "KEYWARD_CONFIG"}
    if os.path.exists("/etc/keyward/keyward.toml"):
        pytest.skip("this machine has a configuration of its own")
    settings = {
        "NODE_REGION": REGION,
        "NODE_LISTEN": f"127.0.0.1:{next(site.ports)}",
        "NODE_DATA": pod / "data",
        "TLS_CERTIFICATE": pod / "node.pem",
        "TLS_PRIVATE_KEY": pod / "node.key",
        "TLS_AUTHORITY": pod / "ca.pem",
        "ROOT_PROVIDER": "file",
        "ROOT_PATH": pod / "root.key",
    }
    pod_user = Person(site, {**env, **{f"KEYWARD_{name}": str(value) for name, value in settings.items()}})
    pod_user("snapshot restore whole.snapshot --recovery-key whole.key")
    assert sorted(os.listdir(pod)) == ["ca.pem", "data", "node.key", "node.pem", "root.key"]
    assert pod_user("snapshot verify whole.snapshot --recovery-key whole.key")["Restores"]


def test_a_key_is_created_with_its_region(site):
    site.nobody(f"cluster init --keys-may-be-lost --root file --recovery-key born.key {site.first_machine('born')}")
    with site.running("born") as operator:
        assert not operator("recovery-key show")["Set"].startswith("1970")
        operator("snapshot save born.snapshot")
    assert site.nobody("snapshot verify born.snapshot --recovery-key born.key")["Restores"]
    for file, cause in [("born.key", "belongs offline"), ("born.key.pub", "another Region")]:
        assert cause in site.nobody.fails(
            f"cluster init --keys-may-be-lost --root file --recovery-key {file} {site.first_machine('twin')}",
            status=FAILED,
        )
        assert (site.data / file).exists()


def test_the_key_alone_verifies_a_snapshot(site, lost):
    verified = site.nobody("snapshot verify whole.snapshot --recovery-key whole.key")
    assert verified["OpenedWith"] == [f"recovery key {lost.fingerprint}"]
    assert (verified["KeyMaterialsVerified"], verified["DomainKeysOpened"]) == (4, 4)
    inspected = site.nobody(
        "snapshot show whole.snapshot --recovery-key -", stdin=(site.data / "whole.key").read_text()
    )
    assert (inspected["RecoveryKey"], inspected["Signed"]) == (lost.fingerprint, "by this Region's authority")


def test_the_region_shows_its_key(lost):
    first, again = lost.shown
    assert (first["Fingerprint"], first["AuthorityReplaced"]) == (lost.fingerprint, False)
    assert again == {**first, "AuthorityReplaced": True}
    assert "pins another authority" in lost.stale
    assert "is not the Region's recovery key" in lost.wrong_pin


@pytest.mark.parametrize("command", ["show", "verify", "restore"])
def test_a_forged_snapshot_is_rejected(site, forger, command):
    options = site.machine("victim") if command == "restore" else ""
    # The forger's CA file does not overrule the pin.
    error = forger.fails(f"snapshot {command} forged.snapshot --recovery-key whole.key {options}", status=FAILED)
    assert "is forged" in error and "next:" in error
    assert not (site.data / "victim").exists()


def test_an_unpinned_key_needs_the_ca_file(site, forger):
    site.unpin("whole.key", "unpinned.key")
    verify = "snapshot verify whole.snapshot --recovery-key unpinned.key"
    assert "--ca FILE" in site.nobody.fails(verify, status=FAILED)
    assert site.nobody(f"{verify} --ca first-ca.pem")["Restores"]
    forged = verify.replace("whole", "forged")
    assert "may be forged" in site.nobody.fails(f"{forged} --ca first-ca.pem", status=FAILED)

    site.nobody("recovery-key pin unpinned.key --authority forger/ca.pem")
    assert "pins another" in site.nobody.fails("recovery-key pin unpinned.key --authority first-ca.pem", status=FAILED)
    site.nobody("recovery-key pin unpinned.key --authority first-ca.pem --force")
    assert site.nobody(verify)["Restores"]


def test_enough_shares_open_a_snapshot_and_no_share_decides_alone(site, lost):
    def verify(*files, status=FAILED):
        options = "".join(f" --recovery-key {file}" for file in files)
        return site.nobody.fails(f"snapshot verify split.snapshot{options}", status=status)

    verify("split.key.3", "split.key.1", status=0)
    assert "needs 2 different shares, and has 1" in verify("split.key.1", "split.key.1")
    assert "pins no authority" in verify("split.key.1", "unpinned.share")
    site.edit("split.key.2", "repinned.share", lambda value: value[:-PIN_BYTES] + bytes(PIN_BYTES))
    assert "pin different authorities" in verify("split.key.1", "repinned.share")
    assert "different recovery keys" in verify("split.key.1", "whole.key")


def test_tombstones_end_a_recovery_key_that_was_removed(site, lost):
    site.nobody(f"snapshot restore whole.snapshot --recovery-key whole.key {site.first_machine('later')}")
    with site.running("later") as operator:
        operator("snapshot save kept.snapshot")
        assert operator("recovery-key remove --keys-may-be-lost")["Removed"] == lost.fingerprint
        assert operator("snapshot save removed.snapshot")["RecoveryKey"] is None
    restore = "snapshot restore whole.snapshot --recovery-key whole.key"
    assert (
        site.nobody(f"{restore} --tombstones kept.snapshot {site.first_machine('kept')}")["RecoveryKey"]
        == lost.fingerprint
    )
    restored = site.nobody(f"{restore} --tombstones later/data {site.first_machine('ended')}")
    assert restored["RecoveryKey"] is None and any("now has none" in one for one in restored["Warnings"])


@pytest.mark.parametrize(
    ("arguments", "cause", "step"),
    [
        ("whole.snapshot", "there is no root", "--recovery-key FILE"),
        ("without.snapshot", "there is no root", "needs a root"),
        ("without.snapshot --recovery-key whole.key", "had no recovery key", "needs a root"),
        ("whole.snapshot --recovery-key stale.key", "opens with the recovery key", "pass that key"),
        ("whole.snapshot --recovery-key whole.key.pub", "opens nothing", "its shares"),
        ("whole.snapshot --recovery-key first-ca.pem", "no file of a recovery key", "recovery-key create"),
        ("whole.snapshot --recovery-key damaged.key", "checksum is wrong", "another copy"),
        ("cut.snapshot --recovery-key whole.key", "truncated", "another copy"),
    ],
)
def test_a_failed_restore_names_the_next_step_and_leaves_nothing(site, lost, arguments, cause, step):
    (site.data / "damaged.key").write_text((site.data / "whole.key").read_text()[:-5])
    (site.data / "cut.snapshot").write_bytes((site.data / "whole.snapshot").read_bytes()[:-20])
    error = site.nobody.fails(f"snapshot restore {arguments} {site.machine('failed')}", status=FAILED)
    assert cause in error and step in error
    assert not (site.data / "failed").exists()


def test_a_restore_without_an_address_asks_for_it(site, lost):
    assert "--address HOST:PORT" in site.nobody.fails(
        "snapshot restore whole.snapshot --recovery-key whole.key", status=USAGE
    )


def test_a_public_part_exists_only_if_the_whole_key_was_written(site):
    (site.data / "partial").mkdir()
    (site.data / "partial/key.3").write_text("in the way")
    assert "already exists" in site.nobody.fails("recovery-key create partial/key --shares 3 --needed 2", status=FAILED)
    site.nobody.fails("recovery-key create partial/key --shares 2 --needed 3", status=USAGE)
    assert os.listdir(site.data / "partial") == ["key.3"]
    site.nobody("recovery-key create partial/key")
    assert stat.S_IMODE((site.data / "partial/key").stat().st_mode) == 0o600


def test_setting_and_removing_need_a_second_person_and_are_recorded(site, forger):
    forger(f"principal create {IAM}:user/second --kind operator --out colleague")
    second, fingerprint = forger.person("colleague"), forger("recovery-key create guarded.key")["Fingerprint"]
    assert "belongs offline" in forger.fails("recovery-key set guarded.key", status=FAILED)
    forger("approval require --allow-gaps DisableKey")
    for command, event in [
        ("set guarded.key.pub", "SetRecoveryKey"),
        ("remove --keys-may-be-lost", "RemoveRecoveryKey"),
    ]:
        before = forger("recovery-key show")
        approval = forger.asks(f"recovery-key {command}")
        assert forger("recovery-key show") == before
        [shown] = [one for one in second("approval list")["Approvals"] if one["ApprovalId"] == approval]
        assert shown["Parameters"]["fingerprint"] == fingerprint
        second("approval approve", approval)
        forger(f"recovery-key {command}")
        assert forger("recovery-key show") != before
        records = forger.run(f"audit query --output=json --event {event} --directory forger/data/audit").stdout
        assert any(fingerprint in line and "errorCode" not in json.loads(line) for line in records.splitlines())
