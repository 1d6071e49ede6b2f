"""The real binary of 0.19.0 backs up a Region of this version, and reads the audit records that this version writes."""

import base64
import json
import shutil
import types

import pytest
from backup_support import Job
from rolling_region import user_arn
from support import REGION, wait_until
from test_rolling import (
    FINALIZE,
    NEW_VERSION,
    RELEASES,
    assert_audit_is_intact,
    assert_version,
    create_region,
    new,
    old,
    upgraded,
)

__all__ = ["create_region", "new", "old", "upgraded"]

pytestmark = pytest.mark.integration

KEPT = 2
NEW_MEMBERS = {"own", "concerns", "owners", "affects", "replaced", "waitsForApproval", "reason"}


@pytest.fixture
def release():
    return "76fa964"


def job_of(binary, region, directory):
    """Returns a job that runs with this binary."""
    env = {"KEYWARD_CA": region.ca, "KEYWARD_ENDPOINTS": ",".join(node.address for node in region.nodes)}
    site = types.SimpleNamespace(binary=binary.path, env={REGION: env})
    site.keyward = lambda *arguments: region.operate(binary, *arguments)
    return Job(site, directory)


class Changes:
    """Creates key material and revokes principals, with the new binary."""

    def __init__(self, region, new):
        self.region, self.new, self.blobs, self.dismissed = region, new, [], []

    def app(self, *arguments, stdin=""):
        return self.new.succeeds(*arguments, "--timeout=60", *self.region.connection("app"), stdin=stdin)

    def make(self):
        """Under the backup rule, the store has all of it when this returns."""
        name = f"dismissed-{len(self.dismissed)}"
        user = ["--kind=user", "--out", self.region.directory / name]
        self.region.operate(self.new, "principal", "create", user_arn(name), *user)
        self.new.succeeds("key", "list", *self.region.connection(name))
        self.region.operate(self.new, "principal", "disable", user_arn(name))
        self.dismissed.append(name)

        # On a busy machine, the job can be too slow for one attempt.
        created = wait_until(
            lambda: self.new.run("key", "create", "--output=json", *self.region.connection("app")).stdout
        )
        key = json.loads(created)["KeyId"]
        first = self.encrypt(key)
        self.app("key", "rotate", key)
        wait_until(lambda: self.app("key", "describe", key)["CurrentKeyMaterialId"] != first)
        self.encrypt(key)

    def encrypt(self, key):
        """Returns the id of the key's material."""
        self.blobs.append(self.app("key", "encrypt", key, stdin="secret")["CiphertextBlob"])
        return self.app("key", "describe", key)["CurrentKeyMaterialId"]

    def assert_all_hold(self):
        for blob in self.blobs:
            assert base64.b64decode(self.app("key", "decrypt", stdin=blob)["Plaintext"]) == b"secret"
        for name in self.dismissed:
            assert "is disabled" in self.new.fails("key", "list", *self.region.connection(name))["Message"]


def restore(region, new, store, recovery_key):
    """Restores the Region on an empty machine, and returns its running node."""
    node = region.add_machine()
    options = ["--from", store, "--recovery-key", recovery_key, "--refuse-losses", *node.setup_options()]
    restored = new.succeeds("backup", "restore", *options)
    assert (restored["Verdict"], restored["HistoriesMerged"], restored["KeysKeptDisabled"]) == ("complete", [], [])
    node.start(new)
    return node


def test_the_old_job_protects_a_region_before_and_after_finalizing(create_region, old, new, release, tmp_path):
    region, recovery_key, keep = create_region(old, 3), tmp_path / "recovery.key", f"--keep-snapshots={KEPT}"
    old.succeeds("recovery-key", "create", recovery_key, *region.connection())
    region.operate(old, "recovery-key", "set", f"{recovery_key}.pub")
    job, changes = job_of(old, region, tmp_path), Changes(region, new)

    def works(*arguments):
        return new.run(*arguments, *region.connection()).returncode == 0

    def run_until_retention_has_replaced_all():
        before, reports = job.snapshots(), [job("run", keep) for _ in range(KEPT + 1)]
        assert all(report["Problems"] == [] for report in reports)
        assert all(sum(it[name] for it in reports) > 0 for name in ["AuditRecords", "DeletedParts"])
        assert len(after := job.snapshots()) == KEPT and not set(before) & set(after)
        for binary in [old, new]:
            verified = binary.succeeds("backup", "verify", "--from", job.store, "--ca", region.ca)
            assert [it["Status"] for it in verified["Snapshots"] + verified["Trails"]] == ["intact"] * (KEPT + 3)

    with job.following(keep):
        wait_until(lambda: works("backup", "rule", "enable"))
        for node in region.nodes:
            node.restart(new)
        changes.make()
    run_until_retention_has_replaced_all()

    # The parts of one snapshot cross the change of the version.
    with job.following(keep):
        changes.make()
        assert_version(region, new, RELEASES[release])
        region.operate(new, *FINALIZE)
        assert_version(region, new, NEW_VERSION)
        changes.make()
    crossing, made_until_then = shutil.copytree(job.store, tmp_path / "crossing"), len(changes.dismissed)
    run_until_retention_has_replaced_all()

    with job.following(keep):
        changes.make()
        wait_until(lambda: works("backup", "status"))
        for node in region.nodes:
            node.kill()
    for node in region.nodes:
        shutil.rmtree(node.directory)

    def assert_restores(store):
        node = restore(region, new, store, recovery_key)
        assert_version(region, new, NEW_VERSION, [node])
        changes.assert_all_hold()
        node.kill()

    assert_restores(job.store)
    del changes.dismissed[made_until_then:], changes.blobs[2 * made_until_then :]
    assert_restores(crossing)


@pytest.mark.parametrize("is_finalized", [False, True])
def test_the_jobs_of_both_versions_take_turns_on_one_store(upgraded, old, new, tmp_path, is_finalized):
    region, [node], recovery_key = upgraded, upgraded.nodes, tmp_path / "recovery.key"
    region.operate(new, "recovery-key", "create", recovery_key)
    region.operate(new, "recovery-key", "set", f"{recovery_key}.pub")
    if is_finalized:
        region.operate(new, *FINALIZE)
    job, changes = job_of(new, region, tmp_path), Changes(region, new)
    for binary in [old, new, old, new, old]:
        job.binary = binary.path
        assert job("run", "--keep-snapshots=1")["Problems"] == []
        with job.following("--keep-snapshots=1"):
            wait_until(lambda: new.run("backup", "rule", "enable", *region.connection()).returncode == 0)
            changes.make()
        assert len(job.snapshots()) == 1
    node.kill()
    shutil.rmtree(node.directory)
    new.succeeds("backup", "verify", "--from", job.store, "--ca", region.ca)
    restore(region, new, job.store, recovery_key)
    changes.assert_all_hold()


@pytest.mark.parametrize("end", ["stop", "kill"])
def test_the_old_binary_reads_records_with_new_members(upgraded, old, new, release, end):
    region, [node] = upgraded, upgraded.nodes

    def records(binary, *source):
        result = binary.run("audit", "query", "--output=json", "--limit=100000", *source)
        assert result.returncode == 0, result.stderr
        return [json.loads(line) for line in result.stdout.splitlines()]

    def members(found):
        return {name for record in found for name in record["additionalEventData"]["keyward"]}

    app, stranger = region.connection("app"), "arn:aws:iam::444455556666:user/stranger"
    key = new.succeeds("key", "create", *app)
    for arn, kind in [(stranger, "user"), (user_arn("second"), "operator")]:
        region.operate(new, "principal", "create", arn, "--kind", kind, "--out", region.directory / f"new-{kind}")
    new.succeeds("grant", "create", key["KeyId"], stranger, "Encrypt", *app)
    new.succeeds("key", "encrypt", key["Arn"], *region.connection("new-user"), stdin="secret")
    new.succeeds("key", "disable", key["KeyId"], *app)
    region.operate(new, "approval", "require", "ScheduleKeyDeletion")
    assert "approval" in new.fails("key", "schedule-deletion", key["KeyId"], *app)["Message"]
    wait_until(lambda: members(records(new, *region.connection())) >= NEW_MEMBERS)
    assert_version(region, new, RELEASES[release])
    getattr(node, end)()

    trail = ["--directory", node.data / "audit"]
    written = records(new, *trail)
    assert members(written) >= NEW_MEMBERS
    assert records(old, *trail) == written

    node.start(old)
    old.succeeds("key", "enable", key["KeyId"], *app)
    wait_until(lambda: records(old, "--event=EnableKey", *region.connection()))
    assert records(old, *region.connection())[: len(written)] == written
    of_key = records(old, "--key-id", key["KeyId"], *region.connection())
    assert {"CreateKey", "DisableKey", "ScheduleKeyDeletion", "EnableKey"} <= {it["eventName"] for it in of_key}
    assert_audit_is_intact(region, old)

    node.restart(new)
    assert_audit_is_intact(region, new)
