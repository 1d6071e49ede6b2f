"""`keyward backup` with a directory, and the backup identity."""

import fcntl
import gzip
import json
import os
import re
import shutil
import subprocess
import tomllib
import urllib.request

import grpc
import pytest
from backup_support import Job, ensure_recovery_key, shifted_clock, with_old_records
from parity import actions
from processes import Process
from stubs import access_messages, access_services, channels
from support import ACCOUNT, OTHER_REGION, REGION, ROOT, TIMEOUT_SECONDS, Regions, wait_until

OPEN_TO_BACKUP = {
    *["SaveSnapshot", "RecordBackup", "CheckLastBackup", "GetAuditHeads", "QueryAuditTrail", "VerifyAuditTrail"],
    *["RenewCertificate", "GetCaCertificate", "ReadChanges", "ConfirmBackup", "RecordRetention", "SignAuditHeads"],
    *["ReportStore", "CheckStore", "ReportStoredTrails", "ServeStoredTrails"],
}


@pytest.fixture(scope="module")
def regions(binary):
    with Regions(binary) as regions:
        yield regions


@pytest.fixture
def job(regions, tmp_path):
    return Job(regions, tmp_path)


@pytest.fixture(scope="module")
def filled(regions, module_directory):
    """A store with three backups."""
    job = Job(regions, module_directory("filled"))
    for _ in range(3):
        job("run")
    return job.store


@pytest.fixture
def stored(job, filled):
    shutil.copytree(filled, job.store)
    return job


def node_directory(regions, node=1):
    return regions.data / REGION / f"node-{node}"


def gauge(regions, name, node=1):
    address = tomllib.loads((node_directory(regions, node) / "keyward.toml").read_text())["observe"]["listen"]
    with urllib.request.urlopen(f"http://{address}/metrics", timeout=TIMEOUT_SECONDS) as response:
        found = re.search(rf"^keyward_backup_{name}_timestamp_seconds (\S+)", response.read().decode(), re.MULTILINE)
    return float(found[1]) if found else 0


def records(directory):
    """Returns the lines of an audit directory, without headers."""
    files = sorted(directory.glob("audit-*.jsonl*"))
    texts = [gzip.decompress(file.read_bytes()) if file.suffix == ".gz" else file.read_bytes() for file in files]
    return [line for text in texts for line in text.splitlines()[1:]]


def audit_files(job):
    return sorted((job.store / "audit/node-1").iterdir())


def test_each_run_adds_a_snapshot_and_exactly_the_new_records(regions, job):
    first = job("run")
    assert (first["RecoveryKey"], first["Warnings"]) == (True, [])
    key = json.loads(regions.keyward("key", "create", "--output", "json"))["KeyId"]
    second = job("run")
    copied = records(job.store / "audit/node-1")
    assert len(copied) == first["AuditRecords"] + second["AuditRecords"]
    assert copied == records(node_directory(regions) / "data/audit")[: len(copied)]
    trail = job.trails()["node-1"]
    assert [trail[name] for name in ["Status", "First", "Last", "Unprotected"]] == ["intact", 1, len(copied), 0]
    assert job.trails("--online")["node-1"]["Status"] == "intact"

    older, newer = job.snapshots()
    assert job("fetch", "--snapshot", "newest", "--audit", "trails")["Name"] == newer
    assert job("fetch", "--snapshot", "older", "--name", older)["Name"] == older
    assert "already exists" in job.fails("fetch", "--snapshot", "newest")
    assert "no snapshot ../manifest.json" in job.fails("fetch", "--snapshot", "other", "--name", "../manifest.json")
    regions.keyward(
        "snapshot", "verify", job.directory / "newest", "--config", node_directory(regions) / "keyward.toml"
    )
    found = job.call("audit", "query", "--directory", "trails/node-1", "--key-id", key)
    assert [json.loads(line)["eventName"] for line in found.stdout.splitlines()] == ["CreateKey"]


def test_a_backup_fails_until_a_recovery_key_opens_it(binary, tmp_path):
    with Regions(binary, names=[REGION]) as regions:
        job = Job(regions, tmp_path, needs_recovery_key=False)
        for _ in range(2):
            assert "keyward recovery-key create" in job.fails("run", "--keep-snapshots", 1)
            assert "keyward recovery-key create" in job.fails("verify")
        assert len(job.snapshots()) == 1
        ensure_recovery_key(regions.keyward, tmp_path)
        job.fails("verify")
        job("run")
        job("verify")


def test_a_backup_identity_is_denied_every_other_rpc_and_every_action(job):
    rpcs = [
        (service, rpc)
        for file in (ROOT / "proto/keyward/v1").glob("*.proto")
        for service, body in re.findall(r"^service (\w+) \{(.*?)^\}", file.read_text(), re.MULTILINE | re.DOTALL)
        for rpc in re.findall(r"rpc (\w+)", body)
    ]
    assert len(rpcs) > 100

    def is_denied(call, request):
        try:
            list(call(request, timeout=TIMEOUT_SECONDS, wait_for_ready=True, metadata=[("keyward-target", "1")]))
        except grpc.RpcError as error:
            return error.code() in (grpc.StatusCode.PERMISSION_DENIED, grpc.StatusCode.UNAUTHENTICATED)
        return False

    allowed = set()
    for service, rpc in rpcs:
        # The server closes a connection after many rejected calls.
        with channels(job.env)[0] as channel:
            if not is_denied(channel.unary_stream(f"/keyward.v1.{service}/{rpc}"), b""):
                allowed.add(rpc)
    # InitializeRegion asks for no principal, and fails because the Region exists.
    assert allowed == OPEN_TO_BACKUP | {"InitializeRegion"}
    assert len(actions.ACTIONS) > 50
    for action in actions.ACTIONS:
        with channels(job.env)[0] as channel:
            request = access_messages.CallActionRequest(Action=action)
            with pytest.raises(grpc.RpcError, match="is a backup identity"):
                access_services.AccessServiceStub(channel).CallAction(request, timeout=TIMEOUT_SECONDS)


def test_nothing_gives_a_backup_identity_more(regions, job):
    def as_operator(*arguments):
        result = job.call(*arguments, **regions.env[REGION])
        assert result.returncode == 3, result.stdout
        return result.stdout + result.stderr

    for kind in ["operator", "administrator", "user"]:
        create = ["principal", "create", f"{job.arn}-2", "--kind", "backup", "--kind", kind, "--outside"]
        assert "can do nothing else" in as_operator(*create)
    assert "uses certificates only" in as_operator("access-key", "create", job.arn)
    assert "not an enabled user" in as_operator(
        "approval", "require", "--allow-gaps", "DisableKey", "--approver", job.arn
    )
    assert "cannot need approval" in as_operator("approval", "require", "--allow-gaps", "RecordBackup")
    policy = job.directory / "policy.json"
    statement = {"Effect": "Allow", "Principal": "*", "Action": "kms:*", "Resource": "*"}
    policy.write_text(json.dumps({"Version": "2012-10-17", "Statement": [statement]}))
    key = json.loads(regions.keyward("key", "create", "--policy", policy, "--output", "json"))["Arn"]
    denied = job.call("key", "show", key)
    assert denied.returncode == 3 and "is a backup identity" in denied.stdout + denied.stderr


def test_a_backup_identity_is_unknown_in_a_linked_region_and_ends_when_disabled(regions, job):
    later = f"{job.arn}-later"
    regions.keyward("principal", "create", later, "--kind", "user", "--outside")
    wait_until(lambda: later in regions.keyward("principal", "list", region=OTHER_REGION))
    listed = json.loads(regions.keyward("principal", "list", "--output", "json", region=OTHER_REGION))["Principals"]
    assert job.arn not in [principal["Arn"] for principal in listed]
    other = {name: regions.env[OTHER_REGION][name] for name in ["KEYWARD_ENDPOINTS", "KEYWARD_CA"]}
    assert "is not a principal of this Region" in job.fails("run", status=3, **other)
    regions.keyward("principal", "disable", job.arn)
    assert "is disabled" in job.fails("run", status=3)
    assert not job.store.exists()


def test_a_store_belongs_to_one_region(regions, stored):
    before = stored.snapshots()
    for _ in ["with the manifest", "without it"]:
        output = stored.fails("run", "--keep-snapshots", 1, "--no-renew", **regions.env[OTHER_REGION])
        assert "the backups of another Region" in output
        assert stored.snapshots() == before
        stored.lose_manifests()


def test_retention_deletes_only_old_files_of_its_own(stored):
    job, folder = stored, stored.store / "snapshots"
    names = job.snapshots()
    ancient = re.sub(r"-\d{8}T", "-20200101T", names[0])
    (folder / names[0]).rename(folder / ancient)
    of_other_region = re.sub(r"-\w{8}\.snapshot", "-00000000.snapshot", ancient)
    foreign = ["notes", "snapshots/mine.snapshot", f"snapshots/{of_other_region}", "audit/node-1/notes"]
    for name in foreign:
        (job.store / name).write_text("foreign")
    copied = [file for file in audit_files(job) if file.suffix == ".gz"]
    for file in audit_files(job):
        os.utime(file, (0, 0))

    report = job("run", "--keep-snapshots", 1, "--keep-snapshot-days", 7, "--keep-audit-days", 30)
    assert (report["DeletedSnapshots"], report["DeletedAuditFiles"]) == (1, 0) and ancient not in job.snapshots()
    assert "younger than the file" in str(report["Warnings"])
    for file in copied:
        file.write_bytes(with_old_records(file.read_bytes()))
        os.utime(file, (0, 0))
    report = job("run", KEYWARD_BACKUP_KEEP_SNAPSHOTS="1", KEYWARD_BACKUP_KEEP_AUDIT_DAYS="30")
    assert (report["DeletedSnapshots"], report["DeletedAuditFiles"]) == (3, 3)
    assert job.snapshots() == [of_other_region, os.path.basename(report["Snapshot"])]
    assert all((job.store / name).read_text() == "foreign" for name in foreign)
    assert job.trails("--newest")["node-1"]["First"] > 1
    assert "0 is not in 1.." in job.fails("run", "--keep-snapshots", 0, status=2)


def edit_record(job):
    file = audit_files(job)[1]
    file.write_bytes(gzip.compress(gzip.decompress(file.read_bytes()).replace(b"eventName", b"eventNamf", 1)))


def newest_snapshot(job):
    return max((job.store / "snapshots").iterdir())


def flip_bit(file):
    content = bytearray(file.read_bytes())
    content[-1500] ^= 1
    file.write_bytes(content)


DAMAGE = {
    "record": (edit_record, "checksum does not match"),
    "oldest file": (lambda job: audit_files(job)[0].unlink(), "are missing"),
    "middle file": (lambda job: audit_files(job)[1].unlink(), "missing"),
    "newest file": (lambda job: audit_files(job)[2].unlink(), "the trail ends here"),
    "whole trail": (lambda job: shutil.rmtree(job.store / "audit"), "the trail ends here"),
    "manifest": (lambda job: job.manifest().write_text("{"), "no usable manifest"),
    "cut snapshot": (lambda job: os.truncate(newest_snapshot(job), 3000), ".snapshot: "),
    "changed snapshot": (lambda job: flip_bit(newest_snapshot(job)), "signature"),
    "old snapshot": (
        lambda job: shutil.copy(min((job.store / "snapshots").iterdir()), newest_snapshot(job)),
        "renamed",
    ),
}


@pytest.mark.parametrize("damage", DAMAGE)
def test_verify_finds_damage(stored, damage):
    change, message = DAMAGE[damage]
    stored("verify")
    change(stored)
    assert message in stored.fails("verify")
    if "snapshot" in damage:
        assert message in stored.fails("fetch", "--snapshot", "fetched")
        assert not list(stored.directory.glob("fetched*"))
    else:
        stored("fetch", "--snapshot", "fetched")


def test_verify_compares_with_the_authority_and_the_heads_that_it_is_given(regions, stored):
    other = regions.env[OTHER_REGION]
    assert "the authority of --ca (KEYWARD_CA) has not signed it" in stored.fails(
        "verify", KEYWARD_CA=other["KEYWARD_CA"]
    )
    foreign = stored.call("backup", "verify", KEYWARD_CA=other["KEYWARD_CA"])
    assert "unknown signer" in foreign.stdout
    # The other Region's node 1 has an intact chain too, with heads that match it.
    ensure_recovery_key(lambda *words: regions.keyward(*words, region=OTHER_REGION), stored.directory)
    stored("run", "--to", "other", "--no-renew", **other)
    shutil.rmtree(stored.store / "audit")
    shutil.copytree(stored.directory / "other/audit", stored.store / "audit")
    manifest, forged = (json.loads(stored.manifest(stored.directory / it).read_text()) for it in ["store", "other"])
    stored.manifest().write_text(json.dumps(manifest | {"Trails": forged["Trails"]}))
    for options in [[], ["--online"]]:
        assert "the chain was rewritten" in stored.fails("verify", *options)
    # The next run keeps the evidence, and copies the true records beside it.
    assert "the copy begins again" in stored.fails("run")
    stored("run")
    trails = stored.trails()
    assert (trails["node-1.2"]["First"], trails["node-1.2"]["Unsigned"]) == (1, 0)
    assert trails["node-1"]["Unsigned"] == trails["node-1"]["Last"]


def test_a_directory_that_cannot_be_used_gets_a_clear_error(stored):
    assert "volume is mounted" in stored.fails("run", "--to", "missing/store")
    assert "cannot list" in stored.fails("list", "--from", "missing")
    misspelt = stored.call("backup", "list", KEYWARD_BACKUP_KEEP_DAYS="3", KEYWARD_BACKUP_KEEP_AUDIT_DAYS="3")
    assert (misspelt.returncode, re.findall(r"KEYWARD_\w+", misspelt.stderr)) == (0, ["KEYWARD_BACKUP_KEEP_DAYS"])
    assert "neither a directory" in stored.fails("run", "--to", "https://127.0.0.1/bucket", status=2)
    assert "from 1s to 7d" in stored.fails("run", "--every", "0s", status=2)
    assert "endpoint is missing" in stored.fails("run", "--to", "s3://bucket", "--every", "1s", status=2)
    draft = stored.store / ".keyward-draft-of-a-killed-job"
    draft.write_text("")
    with (stored.store / ".keyward-lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        assert "another backup writes" in stored.fails("run", KEYWARD_TIMEOUT="10")
    stored("run")
    assert not draft.exists()


SYNCS_NO_DIRECTORY = """
#include <errno.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>
int fsync(int file) {
    struct stat found;
    if (fstat(file, &found) == 0 && S_ISDIR(found.st_mode)) return errno = EINVAL, -1;
    return syscall(SYS_fsync, file);
}
"""


def test_a_share_that_cannot_sync_a_directory(job, tmp_path):
    (tmp_path / "share.c").write_text(SYNCS_NO_DIRECTORY)
    subprocess.run(["cc", "-shared", "-fPIC", "-o", "share.so", "share.c"], cwd=tmp_path, check=True)
    job("run", LD_PRELOAD=str(tmp_path / "share.so"))
    job("verify")


def test_the_audit_trail_is_copied_although_no_snapshot_can_be_taken(regions, stored):
    job, obstacle = stored, node_directory(regions) / "data/.snapshot"
    before = job.trails()["node-1"]["Last"]
    wait_until(lambda: job.trails("--online")["node-1"]["NotCopied"] > 0)
    obstacle.mkdir()
    try:
        assert "no snapshot was taken" in job.fails("run", "--keep-snapshots", 1)
    finally:
        obstacle.rmdir()
    assert len(job.snapshots()) == 3 and job.trails()["node-1"]["Last"] > before


def test_every_repeats_after_a_failure_and_stops_on_a_signal(job):
    volume, log = job.directory / "volume", job.directory / "log"
    env = os.environ | job.env | {"KEYWARD_BACKUP_EVERY": "1s", "KEYWARD_BACKUP_STORE": f"{volume}/store"}
    with Process([job.binary, "backup", "run"], log, env=env) as process:
        process.wait_until(lambda: "volume is mounted" in process.output())
        volume.mkdir()
        process.wait_until(lambda: process.output().count('"Problems": []') >= 2)
        process.stop()


def test_a_run_renews_a_certificate_that_is_due_even_if_the_store_fails(job, tmp_path):
    later, certificate = {"LD_PRELOAD": shifted_clock(tmp_path, minutes=45)}, tmp_path / "backup.pem"
    assert job.call("certificate", "renew", "--force", "--valid", 3600).returncode == 0
    first = certificate.read_text()
    assert job("run")["Renewed"] is False
    job.fails("run", "--to", "missing/store", "--no-renew", **later)
    assert certificate.read_text() == first
    job.fails("run", "--to", "missing/store", **later)
    assert certificate.read_text() != first
    assert job("run", **later)["Renewed"] is True


def test_the_trail_outlives_its_node_and_a_node_that_is_down_stops_nothing_else(binary, tmp_path):
    with Regions(binary, "--nodes", "3", names=[REGION]) as regions:
        job = Job(regions, tmp_path)
        job("run")
        assert set(job.trails()) == {"node-1", "node-2", "node-3"}
        for node in [1, 2, 3]:
            wait_until(lambda node=node: gauge(regions, "stored", node) == gauge(regions, "audit", node) > 0)
        complete = gauge(regions, "audit")

        regions.fault("destroy", f"{REGION}/3")
        wait_until(lambda: not regions.is_listening(REGION, 3))
        before = job.trails()
        assert "node 3 does not respond" in job.fails("run", "--keep-snapshots", 1)
        assert len(job.snapshots()) == 2 and job.trails()["node-1"]["Last"] > before["node-1"]["Last"]
        wait_until(lambda: gauge(regions, "stored") > complete)
        assert gauge(regions, "audit") == complete

        # This replaces the Region's authority.
        authority = (tmp_path / "ca.pem").read_text()
        regions.keyward("cluster", "remove", "3")
        wait_until(lambda: job.call("backup", "run").returncode == 0)
        assert (tmp_path / "ca.pem").read_text() != authority
        assert job.call("certificate", "renew", "--force").returncode == 0
        job("run")
    assert job.trails()["node-3"]["Last"] == before["node-3"]["Last"] > 0
    signers = [snapshot["SignedBy"] for snapshot in job("verify")["Snapshots"]]
    assert (signers[0], signers[-1]) == ("manifest", "--ca")
    # The authority that the recovery key pins has endorsed its successor.
    (tmp_path / "former.pem").write_text(authority)
    assert {one["SignedBy"] for one in job("verify", "--ca", "former.pem")["Snapshots"]} == {"--ca"}


def test_the_last_backup_survives_a_restart_and_records_that_a_node_lost_are_reported(binary, tmp_path):
    with Regions(binary, names=[REGION]) as regions:
        job = Job(regions, tmp_path)
        job("run")
        stored = wait_until(lambda: gauge(regions, "stored"))
        config = node_directory(regions) / "keyward.toml"
        config.write_text(re.sub(r"segment_bytes = \d+", "segment_bytes = 4096\nkeep_bytes = 4096", config.read_text()))
        regions.restart()
        wait_until(lambda: gauge(regions, "stored") == stored)
        last, audit = job.trails()["node-1"]["Last"], node_directory(regions) / "data/audit"

        def has_removed_the_next_record():
            regions.keyward("key", "list")
            return int(min(file.name for file in audit.glob("audit-*.jsonl"))[6:26]) > last + 1

        wait_until(has_removed_the_next_record)
        config.write_text(config.read_text().replace("keep_bytes = 4096", ""))
        regions.restart()
        assert f"has removed its audit records {last + 1} to " in job.fails("run")
        job("run")
        trails = job.trails()
        assert trails["node-1"]["Last"] == last and trails["node-1.2"]["First"] > last + 1

        # A record that was changed on the node is reported, and does not stop the copy.
        regions.keyward("alias", "list")

        def find_record():
            files = audit.glob("audit-*.jsonl")
            return next((file for file in files if b'"ListAliases"' in file.read_bytes()), None)

        segment = wait_until(find_record)
        with segment.open("r+b") as file:
            file.seek(segment.read_bytes().rindex(b'"ListAliases"') + 1)
            file.write(b"M")
        assert "the audit chain of node 1 is broken" in job.fails("run")
        job("run")
        assert "node-1.2/" in job.fails("verify")


def test_the_two_person_rule_guards_the_creation_of_the_identity_and_not_its_work(binary, tmp_path):
    with Regions(binary, names=[REGION]) as regions:
        job = Job(regions, tmp_path)
        users = f"arn:aws:iam::{ACCOUNT}:user"
        regions.keyward("principal", "create", f"{users}/second", "--kind", "operator", "--out", tmp_path / "second")
        regions.keyward("approval", "require", "Destruction", "Access", "Resealing", "Restore")
        create = ["principal", "create", f"{users}/third", "--kind", "backup", "--outside"]
        pending = job.call(*create, **regions.env[REGION])
        assert pending.returncode == 3 and "approval id" in pending.stdout + pending.stderr
        assert job.call("certificate", "renew", "--force").returncode == 0
        assert job("run")["Problems"] == []


@pytest.mark.skipif(os.geteuid() != 0, reason="needs root")
def test_what_root_stores_belongs_to_the_owner_of_the_store(stored, tmp_path):
    (store := tmp_path / "of-the-job").mkdir()
    os.chown(store, 1234, 5678)
    stored("run", "--to", store)
    files = list(store.rglob("*"))
    assert len(files) > 5 and {(it.stat().st_uid, it.stat().st_gid) for it in files} == {(1234, 5678)}
