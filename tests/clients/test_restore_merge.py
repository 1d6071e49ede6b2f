"""A restore keeps the keys that still exist, and names the others (docs/operate/restore.md)."""

import gzip
import hashlib
import json
import os
import re
import shutil
import subprocess
import types
import zlib

import pytest
from mock_s3 import mock_s3
from support import REGION, ROOT, TIMEOUT_SECONDS, reserve_ports
from test_access_commands import FAILED, IAM, USAGE, column, policy, statement
from test_recovery_key import Site

RESTORE = "snapshot restore backup.snapshot --recovery-key recovery.key"
MERGE = "--merge first/data --roots-of first/keyward.toml"


def encrypt(admin, key):
    return admin(f"key encrypt {key}", stdin="secret")


def decrypts(person, encrypted):
    return person.run("key decrypt", stdin=encrypted["CiphertextBlob"], status=None).stdout == "secret"


def new_key(admin):
    return admin("key create")["KeyId"]


def current_material(admin, key):
    return admin(f"key show {key}")["CurrentKeyMaterialId"]


def files(directory):
    """Returns all paths below a directory, with the hashes of the files."""
    return {path: path.is_file() and hashlib.sha256(path.read_bytes()).digest() for path in directory.rglob("*")}


@pytest.fixture(scope="module")
def site(binary, module_directory):
    with reserve_ports() as ports:
        yield Site(binary, module_directory("merge"), ports.getsockname()[1] + 1)


@pytest.fixture(scope="module")
def lost(site):
    """A Region that has created, rotated and restricted keys after its backup, and was then killed."""
    site.nobody(
        f"cluster init --keys-may-be-lost --root file --region {REGION} --recovery-key recovery.key {site.first_machine('first')}"
    )
    site.nobody("recovery-key create wrong.key")
    with site.running("first") as operator:
        for name in ["admin", "denied", "deleted"]:
            operator(f"principal create {IAM}:user/{name} --kind administrator --kind user --out {name}")
        operator(f"principal create {IAM}:user/grantee --kind user --out grantee")
        admin = operator.person("admin")
        rotated, disabled, tagged = (new_key(admin) for _ in range(3))
        ciphertexts = [encrypt(admin, rotated)]
        operator(f"access-key create {admin.arn}")
        operator("backup run --to store --keys-may-be-lost")
        operator("backup fetch --from store --snapshot backup.snapshot")

        operator("cluster rotate-domain-key")
        admin(f"key rotate {rotated}")
        material = current_material(admin, rotated)
        created, shared, private = new_key(admin), admin("key create --multi-region")["KeyId"], new_key(admin)
        admin(f"alias create alias/created {created}")
        ciphertexts += [encrypt(admin, key) for key in [rotated, created, shared, private]]
        admin(f"key disable {disabled}")
        admin(f"key tag {tagged} team=first")
        operator(f"principal create {IAM}:user/late --kind user --out late")
        only = statement("kms:*", Principal={"AWS": [admin.arn, f"{IAM}:user/late"]})
        admin(f"key policy put {private} -", stdin=policy(only))
        grant = admin(f"grant create {private} {IAM}:user/grantee Decrypt")["GrantId"]
        operator("policy create no-keys -", stdin=policy(statement("kms:*", Effect="Deny")))
        operator("policy attach no-keys user/denied")
        for name in ["KeywardKeyAdministrator", "KeywardKeyUser"]:
            operator(f"policy detach {name} user/deleted")
        operator("user delete deleted")
        operator("backup run --to store --keys-may-be-lost")
        operator("backup fetch --from store --snapshot later.snapshot")
    return types.SimpleNamespace(**locals(), new_keys=sorted([created, shared, private]))


@pytest.mark.parametrize(("name", "source"), [("directory", MERGE), ("snapshot", "--merge later.snapshot")])
def test_later_keys_are_merged_with_their_newest_state(site, lost, name, source):
    before = files(site.data / "first")
    restored = site.nobody(f"{RESTORE} {source} --refuse-losses {site.first_machine(name)}")
    assert files(site.data / "first") == before
    with site.running(name) as operator:
        admin = operator.person("admin")
        assert all(decrypts(admin, one) for one in lost.ciphertexts)
        assert encrypt(admin, "alias/created")["KeyId"].endswith(lost.created)
        assert current_material(admin, lost.rotated) == lost.material
        assert admin(f"key show {lost.disabled}")["KeyState"] == "Disabled"
        assert column(admin(f"grant list {lost.private}")["Grants"], "GrantId") == [lost.grant]
        assert decrypts(operator.person("grantee"), lost.ciphertexts[-1])
        for restricted in ["denied", "deleted"]:
            assert not decrypts(operator.person(restricted), lost.ciphertexts[0])
        # The policy names a principal that is lost, and allows its successor nothing.
        operator(f"principal create {IAM}:user/late --kind user --out late-{name}")
        successor = operator.person(f"late-{name}")
        assert decrypts(successor, lost.ciphertexts[0]) and not decrypts(successor, lost.ciphertexts[-1])
        operator(f"snapshot save {name}-merged.snapshot")
    verified = site.nobody(f"snapshot verify {name}-merged.snapshot --recovery-key recovery.key")
    assert verified["KeyMaterialsVerified"] == restored["KeyMaterialsVerified"] == 7
    assert sorted(restored["KeysMerged"]) == lost.new_keys
    assert sorted(restored["KeysChangedLater"]) == sorted([lost.disabled, lost.tagged])
    assert restored["PrincipalsLost"] == [f"{IAM}:user/late"]
    assert restored["KeysLost"] == restored["KeyMaterialsLost"] == restored["RevocationsLost"] == []


def test_a_source_that_does_not_open_is_named_with_the_fix(site, lost):
    command = f"{RESTORE} --tombstones first/data {site.first_machine('sealed')}"
    assert "would be lost" in site.nobody.fails(f"{command} --refuse-losses", status=FAILED)
    assert not (site.data / "sealed").exists()
    restored = site.nobody(command)
    assert sorted(restored["KeysLost"]) == lost.new_keys
    assert restored["KeyMaterialsLost"] == [f"{lost.rotated} {lost.material}"]
    assert restored["KeysKeptDisabled"] == [lost.rotated]
    assert "--roots-of" in restored["Warnings"][-1]


@pytest.mark.parametrize("file", ["keyward.toml", "data/roots.toml"])
def test_the_root_of_a_mounted_disk_is_taken_from_that_disk(site, lost, tmp_path, file):
    own = tmp_path / "node"
    found = shutil.copytree(site.data / "first", tmp_path / "media" / own.relative_to("/"))
    (found / file).write_text((found / file).read_text().replace(str(site.data / "first"), str(own)))
    site.nobody(f"{RESTORE} --config {own}/keyward.toml --data {own}/data --address 127.0.0.1:1")
    (own / "data").rename(own / "before")
    merged = site.nobody(f"{RESTORE} --config {own}/keyward.toml --merge {found}/data --roots-of {found}/{file}")
    assert (sorted(merged["KeysMerged"]), merged["KeysLost"]) == (lost.new_keys, [])


@pytest.fixture
def damaged(site, lost, tmp_path):
    """The store, of whose snapshots only the headers can be read."""
    store = shutil.copytree(site.data / "store", tmp_path / "store")
    for file in (store / "snapshots").iterdir():
        os.truncate(file, file.stat().st_size - 1)
    return store


def test_the_plan_names_the_losses_that_the_store_reveals(site, lost, damaged):
    before = files(site.data)
    command = f"{RESTORE} --dry-run {site.first_machine('planned')}"
    blind = site.nobody(command)
    assert blind["StoreChecked"].startswith("not checked") and blind["AuditChecked"].startswith("not checked")
    with mock_s3() as s3:
        store = damaged
        s3.versions = {str(path.relative_to(store)): [path.read_bytes()] for path in store.rglob("*") if path.is_file()}
        reader = site.nobody.person("nobody")
        reader.env = {**site.nobody.env, "AWS_ACCESS_KEY_ID": "id", "AWS_SECRET_ACCESS_KEY": "secret"}
        for location in [store, f"s3://bucket --s3-endpoint http://127.0.0.1:{s3.server_port}"]:
            plan = reader(f"{command} --store {location}")
            assert plan["DryRun"] and plan["NewerSnapshot"] == max(os.listdir(store / "snapshots"))
            assert sorted(plan["KeysLost"]) == lost.new_keys
            assert [line.split()[0] for line in plan["KeyMaterialsLost"]] == [lost.rotated]
            for change in [f"DisableKey {lost.disabled}", "AttachUserPolicy", "DeleteUser"]:
                assert any(change in line for line in plan["RevocationsLost"])
    table = site.nobody.run(f"{command} --store {store}")
    assert lost.created in table.stdout and "KEYS ARE LOST" in table.stderr
    assert "cannot be merged" in site.nobody.fails(f"{command} --store {store} --refuse-losses", status=FAILED)
    whole = site.nobody(f"{command} --store store --refuse-losses")
    assert sorted(whole["KeysMerged"]) == lost.new_keys and whole["NewerSnapshot"] is None
    assert whole["RevocationsLost"] == [] and whole["AuditChecked"].startswith("1 trail")
    assert files(site.data) == before


def test_keys_that_the_store_shows_as_disabled_or_rotated_come_back_disabled(site, lost, damaged):
    restored = site.nobody(f"{RESTORE} --store {damaged} {site.first_machine('informed')}")
    assert sorted(restored["KeysKeptDisabled"]) == sorted([lost.disabled, lost.rotated])
    with site.running("informed") as operator:
        admin = operator.person("admin")
        states = [admin(f"key show {key}")["KeyState"] for key in [lost.disabled, lost.rotated, lost.tagged]]
    assert states == ["Disabled", "Disabled", "Enabled"]


def test_the_plan_notices_a_record_that_was_changed_to_hide_a_revocation(site, lost, tmp_path):
    def forge(line):
        start, _, rest = re.split(rb'(?<="crc32":")(\w{8})"', line[0].replace(b"DisableKey", b"EnableKey"))
        return b'%s%08x"%s' % (start, zlib.crc32(rest), rest)

    store = shutil.copytree(site.data / "store", tmp_path / "store")
    for file in store.rglob("*.jsonl.gz"):
        file.write_bytes(gzip.compress(re.sub(rb'(?m)^.*"DisableKey".*', forge, gzip.decompress(file.read_bytes()))))
    command = f"{RESTORE} --dry-run {site.first_machine('misled')} --store {store}"
    plan = site.nobody(command)
    assert plan["AuditChecked"].startswith("incomplete")
    assert any("does not match its chain hash" in warning for warning in plan["Warnings"])
    assert "may hide" in site.nobody.fails(f"{command} --refuse-losses", status=FAILED)


@pytest.mark.parametrize(
    ("options", "cause"),
    [
        ("--operator-out recovery.key/operator", "is not a directory"),
        ("--merge admin.pem", "admin.pem"),
        ("--merge store", "expected: the data directory"),
        ("--store absent", "absent"),
    ],
)
@pytest.mark.parametrize("mode", ["", "--dry-run"])
def test_every_input_is_checked_before_anything_is_written(site, lost, options, cause, mode):
    command = f"{RESTORE} {options} {mode} --config bad/keyward.toml --data bad/data --address 127.0.0.1:1"
    assert cause in site.nobody.fails(command, status=FAILED)
    assert not (site.data / "bad").exists()


def paste(site, operator, heading, paths):
    """Runs the commands below a heading of the manual in a shell without -e, with the further options that follow
    them. The test starts the node."""
    page = (ROOT / "docs/operate/restore.md").read_text()
    section = page.split(f"## {heading}\n")[1].split("\n## ")[0]
    further = " ".join(re.findall(r"```text\n(.*?)\n```", section))
    block = re.search(r"```sh\n(.*?)```", section, re.DOTALL)[1].replace(" &&", f" {further} &&")
    block = re.sub(r"(?<= )/[\w/.-]+", lambda path: paths.get(path[0], path[0]), block)
    assert " /" not in block
    (site.data / "bin").mkdir(exist_ok=True)
    (site.data / "bin/systemctl").write_text("#!/bin/sh\n")
    (site.data / "bin/systemctl").chmod(0o755)
    path = f"{site.data / 'bin'}:{os.path.dirname(site.binary)}:{os.environ['PATH']}"
    env = {**operator.env, "PATH": path, "KEYWARD_OUTPUT": "json", "KEYWARD_TIMEOUT": "1"}
    return subprocess.run(
        ["bash", "-c", block],
        env=env,
        cwd=site.data,
        capture_output=True,
        text=True,
        timeout=TIMEOUT_SECONDS,
        check=False,
    )


def test_a_source_is_merged_afterwards_and_nothing_of_either_is_lost(site, lost):
    site.nobody(f"{RESTORE} {site.first_machine('early')}")
    with site.running("early") as operator:
        admin = operator.person("admin")
        operator(f"principal create {IAM}:user/new --kind user --out new")
        admin(f"key rotate {lost.rotated}")
        ciphertexts = [*lost.ciphertexts, encrypt(admin, lost.rotated)]
        shutil.copytree(site.data / "store", site.data / "continued")
        assert "lacks keys" in operator.fails("backup run --to continued --keys-may-be-lost", status=1)
        ciphertexts.append(encrypt(admin, new_key(admin)))
    paths = {
        "/var/backups/keyward/eu-west-1": "continued",
        "/etc/keyward/keyward.toml": "early/keyward.toml",
        "/var/lib/keyward": "early/data",
        "/var/lib/keyward.before-merge": "early/before-merge",
        "/media/found/var/lib/keyward": "first/data",
        "/media/found/etc/keyward/keyward.toml": "first/keyward.toml",
    }
    wrong_root = {**paths, "/media/found/etc/keyward/keyward.toml": "early/keyward.toml"}
    heading = "Merge a source afterwards"
    assert "nothing was restored" in paste(site, operator, heading, wrong_root).stderr
    merged = json.loads(paste(site, operator, heading, paths).stdout)
    assert "is not empty" in paste(site, operator, heading, paths).stderr
    assert merged["KeysKeptDisabled"] == [lost.disabled]
    with site.running("early") as operator:
        assert all(decrypts(operator.person("admin"), one) for one in ciphertexts)
        assert decrypts(operator.person("new"), ciphertexts[0])
        assert not any(decrypts(operator.person(name), ciphertexts[0]) for name in ["denied", "deleted"])
        assert "first" in operator.person("admin").run(f"key tags {lost.tagged}").stdout


def test_a_lost_nodes_machine_is_restored_with_its_data_directory(site, lost):
    shutil.copytree(site.data / "first", site.data / "again")
    config = site.data / "again/keyward.toml"
    config.write_text(config.read_text().replace("/first/", "/again/"))
    paths = {
        "/var/backups/keyward/eu-west-1": "backup.snapshot",
        "/etc/keyward/keyward.toml": "again/keyward.toml",
        "/var/lib/keyward": "again/data",
        "/var/lib/keyward.lost": "again/lost",
    }
    heading, root = "On the machine of a lost node", site.data / "again/root.key"
    root.rename(site.data / "root.key")
    assert "no root could be opened" in paste(site, site.nobody, heading, paths).stderr
    (site.data / "root.key").rename(root)
    assert sorted(json.loads(paste(site, site.nobody, heading, paths).stdout)["KeysMerged"]) == lost.new_keys
    assert "is not empty" in paste(site, site.nobody, heading, paths).stderr
    with site.running("again") as operator:
        assert all(decrypts(operator.person("admin"), one) for one in lost.ciphertexts)


def test_the_operators_of_restores_do_not_pile_up(site, lost):
    earlier = site.nobody(f"{RESTORE} {site.first_machine('once')}")["OperatorArn"]
    with site.running("once") as operator:
        operator("snapshot save once.snapshot")
    restored = site.nobody(f"snapshot restore once.snapshot --recovery-key recovery.key {site.first_machine('twice')}")
    assert restored["OperatorsDisabled"] == [earlier]
    with site.running("twice") as operator:
        assert "disabled" in operator.person("once/operator").fails("principal list", status=None)
        assert "only one operator" in operator.run("diagnose", status=None).stdout


@pytest.mark.parametrize("opener", ["--recovery-key recovery.key", "--roots-of original/keyward.toml"])
def test_a_rehearsal_accepts_no_credential_of_the_original(site, lost, opener):
    site.nobody(f"snapshot restore later.snapshot --recovery-key recovery.key {site.first_machine('original')}")
    with site.running("original") as original:
        original("oidc-provider create https://issuer.example --client-id a")
        original("snapshot save original.snapshot")
        command = f"snapshot restore original.snapshot --rehearsal {site.machine('copy')} --operator-out copy"
        assert "recovery key" in site.nobody.fails(f"{command} --recovery-key wrong.key", status=FAILED)
        restored = site.nobody(f"{command} {opener}")
        assert "of its own" in site.nobody.fails(f"{command} {opener}", status=USAGE)
        assert (restored["Rehearsal"], restored["RecoveryKey"], restored["LostNodes"]) == (True, None, [])
        with site.running("copy") as operator:
            assert not decrypts(operator.person("admin"), lost.ciphertexts[0])
            assert operator("access-key list")["AccessKeys"] == []
            operator(f"principal renew {IAM}:user/admin --out copy/admin")
            assert operator("oidc-provider list")["OpenIDConnectProviderList"] == []
            assert all(decrypts(operator.person("copy/admin"), one) for one in lost.ciphertexts)
        assert not decrypts(original.person("copy/admin"), lost.ciphertexts[0])
        assert decrypts(original.person("admin"), lost.ciphertexts[0])
    assert "rehearsal" in site.nobody.fails(f"{RESTORE} --merge copy {site.first_machine('mixed')}", status=FAILED)
    for name in ["original", "copy"]:
        shutil.rmtree(site.data / name)
    (site.data / "original.snapshot").unlink()


@pytest.mark.parametrize(
    ("options", "cause"),
    [
        ("--config test/keyward.toml --data test/data --address 127.0.0.1:1", "--listen 127.0.0.1"),
        ("--config test/keyward.toml --data test/data --address kms.invalid:1 --listen 127.0.0.1:1", "--address"),
        ("--config first/keyward.toml", "exists"),
        ("--config first/other.toml --data test/data --address 127.0.0.1:1 --listen 127.0.0.1:1", "exists"),
        ("--config test/keyward.toml --data first/data/test --address 127.0.0.1:1 --listen 127.0.0.1:1", "real node"),
    ],
)
def test_a_rehearsal_stays_on_loopback_and_out_of_a_nodes_files(site, lost, options, cause):
    before = files(site.data / "first")
    command = f"snapshot restore backup.snapshot --rehearsal --roots-of first/keyward.toml {options}"
    assert cause in site.nobody.fails(command, status=USAGE)
    assert files(site.data / "first") == before and not (site.data / "test").exists()
