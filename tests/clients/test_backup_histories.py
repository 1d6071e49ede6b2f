"""Restores from a store that has several histories, and a Region that differs from its store."""

import contextlib
import datetime
import json
import os
import shutil
import types

import production
import pytest
from backup_support import Job
from follow_support import decrypts, protected
from mock_s3 import mock_s3
from support import REGION, ROOT, wait_until
from test_access_commands import IAM, Person, key_policy, policy, statement
from test_recovery_key import replace_authority


def operator_of(app):
    """Returns the operator that the restore of this caller's Region has created."""
    return app.person(os.path.join(os.path.dirname(app.env["KEYWARD_CA"]), "operator"))


@contextlib.contextmanager
def continued(site, options, store=None):
    """Restores the store, and lets the job follow the restored Region."""
    with site.restored(options, store) as (report, app):
        operator = operator_of(app)
        site.job.env["KEYWARD_ENDPOINTS"] = app.env["KEYWARD_ENDPOINTS"]
        with site.job.following(f"--to={store or site.job.store}"):
            yield report, app, operator
            wait_until(lambda: operator("backup status", status=None)["UnstoredChanges"] == 0)


def encrypt_with_new_key(person):
    key = person("key create")["KeyId"]
    return key, person(f"key encrypt {key}", stdin="secret")["CiphertextBlob"]


def plan(site, *command, status=0, **env):
    node = ["--config", "plan/keyward.toml", "--data", "plan/data", "--address", "127.0.0.1:1"]
    result = site.job.call(*command, "--recovery-key", site.recovery_key, "--dry-run", *node, **env)
    assert result.returncode == status, result.stdout + result.stderr
    assert result.stdout, result.stderr
    return json.loads(result.stdout) if result.stdout.startswith("{") else result.stdout


@pytest.fixture(scope="module")
def revoked(binary, module_directory):
    """A Region in which access was given after `early`, and taken away after `later`."""
    files = module_directory("revoked")
    with protected(binary, files) as site, site.job.following():
        site.enable_rule()
        key, blob = encrypt_with_new_key(site)
        early = site.until_stored()
        for name in ["disabled", "detached"]:
            site(f"principal create {IAM}:user/{name} --kind user --out {files}/{name}")
        site("policy create sign -", stdin=policy(statement("kms:ListKeys")))
        site("user create lister")
        site(f"principal renew {IAM}:user/lister --out {files}/lister")
        site("policy attach sign user/lister")
        access_key = site(f"access-key create {IAM}:user/detached")["AccessKeyId"]
        later = site.until_stored()
        site(f"principal disable {IAM}:user/disabled")
        site(f"access-key delete {access_key}")
        site("policy detach sign user/lister")
        site(f"key rotate {key}")
        rotated = site.encrypt(key)
        site.until_stored()
        site.job("run")
    return types.SimpleNamespace(**locals())


def test_a_revocation_outlasts_any_number_of_returns_to_a_time(revoked, tmp_path):
    site, store = revoked.site, shutil.copytree(revoked.site.job.store, tmp_path / "store")
    blobs = [revoked.blob, revoked.rotated]
    for at in [revoked.early, revoked.later, revoked.early, revoked.later, None]:
        with continued(site, f"--refuse-losses {f'--at {at}' if at else ''}", store) as (report, app, operator):
            assert all(decrypts(app, blob) for blob in blobs)
            assert not decrypts(app.person("disabled"), revoked.blob)
            assert revoked.access_key not in operator.run("access-key list").stdout
            app.person("lister").fails("key list")
            assert (report["Verdict"], report["HistoriesNotMerged"], report["KeysKeptDisabled"]) == ("complete", [], [])
            assert (revoked.access_key in report["AccessKeysRevokedLater"]) == (at == revoked.later)
            operator("backup status")
            blobs.append(encrypt_with_new_key(app)[1])
    with site.restored(f"--at {revoked.later} --undo {IAM}:user/disabled", store) as (_, app):
        assert decrypts(app.person("disabled"), revoked.blob)


def test_the_output_begins_with_the_verdict_and_has_no_empty_field(revoked):
    table = plan(revoked.site, "backup", "restore", KEYWARD_OUTPUT="table")
    assert table.startswith("Complete: the backup rule was on")
    assert "Lost " not in table and "are missing" not in table
    back = plan(revoked.site, "backup", "restore", "--at", revoked.early, KEYWARD_OUTPUT="table")
    assert "The Region goes back to 20" in back.splitlines()[0] and "goes back to" not in table
    (snapshot, _) = sorted((revoked.site.job.store / "snapshots").iterdir())
    assert plan(revoked.site, "snapshot", "restore", snapshot, KEYWARD_OUTPUT="table").startswith("Complete up to 20")


@pytest.fixture(scope="module")
def forked(binary, module_directory):
    """A store with two histories. Only the first has one key and a revocation, and it has deleted another key."""
    files = module_directory("forked")
    with protected(binary, files) as site:
        site(f"principal create {IAM}:user/dismissed --kind user --out {files}/dismissed")
        contested, kept = encrypt_with_new_key(site)
        site(f"snapshot save {files}/early")
        with site.job.following():
            first, blob = encrypt_with_new_key(site)
            site(f"principal disable {IAM}:user/dismissed")
            site.kms().schedule_key_deletion(KeyId=contested, PendingWindowInDays=7)
            site.regions.advance_clock(days=8)
            wait_until(lambda: site(f"key deletion status {contested}")["KeyState"] == "Deleted")
            site.until_stored()
        (end,) = site.job.snapshots()
        site.restore(files / "early")
        with site.job.following():
            blobs = [blob, encrypt_with_new_key(site)[1]]
            site.until_stored()
        checks = {it: site.run(it, status=None) for it in ["backup status", "region history --check"]}
        wait_until(lambda: end in site.run("cluster status --check", status=None).stderr)
    return types.SimpleNamespace(**locals())


def test_the_region_reports_what_only_its_store_has(forked):
    assert all(result.returncode == 1 and forked.end in result.stderr for result in forked.checks.values())
    assert forked.end in forked.site.job.call("backup", "verify").stderr


def test_all_commands_make_the_same_plan(forked, tmp_path):
    site = forked.site
    site.job("fetch", "--snapshot", tmp_path / "newest")
    plans = [
        plan(site, "backup", "restore", "--refuse-losses"),
        plan(site, "snapshot", "restore", tmp_path / "newest", "--store", site.job.store, "--refuse-losses"),
        plan(site, "backup", "restore", "--from", site.job.store, "--from", tmp_path / "newest"),
    ]
    one, *others = ({name: value for name, value in it.items() if name != "AgeSeconds"} for it in plans)
    assert others == [one, one]
    rehearsed = site.job("rehearse", "--recovery-key", site.recovery_key)
    assert (rehearsed["Keys"], rehearsed["HistoriesMerged"]) == (one["Keys"], one["HistoriesMerged"])
    assert (one["KeysMerged"], one["HistoriesMerged"]) == ([forked.first], [forked.end])


@pytest.mark.parametrize("manifest", ["intact", "lost"])
def test_a_restore_keeps_the_keys_and_revocations_of_both_histories(forked, tmp_path, manifest):
    store = shutil.copytree(forked.site.job.store, tmp_path / "store")
    if manifest == "lost":
        forked.site.job.lose_manifests(store)
        shutil.rmtree(store / "labels")
    with forked.site.restored("--refuse-losses", store) as (report, app):
        assert all(decrypts(app, blob) for blob in forked.blobs)
        assert not decrypts(app.person("dismissed"), forked.blob)
        assert (report["KeysKeptDisabled"], report["DeletedLater"]) == ([forked.contested], [])
        app(f"key enable {forked.contested}")
        assert decrypts(app, forked.kept)


@contextlib.contextmanager
def in_bucket(store):
    """Yields a bucket with the objects of a store, and the variables that read it."""
    with mock_s3() as s3:
        s3.versions = {str(path.relative_to(store)): [path.read_bytes()] for path in store.rglob("*") if path.is_file()}
        env = {
            "KEYWARD_BACKUP_STORE": "s3://bucket",
            "KEYWARD_BACKUP_S3_ENDPOINT": f"http://127.0.0.1:{s3.server_port}",
        }
        yield s3, env | {"AWS_ACCESS_KEY_ID": "id", "AWS_SECRET_ACCESS_KEY": "secret"}


def test_archived_objects_stop_no_restore_but_an_archived_end_is_a_loss(forked):
    site = forked.site
    with in_bucket(site.job.store) as (s3, env):
        s3.archived = {name for name in s3.versions if name.startswith("audit/node-1/")}
        whole = plan(site, "backup", "restore", "--refuse-losses", **env)
        assert whole["AuditChecked"].startswith("incomplete") and whole["KeysMerged"] == [forked.first]
        verified = site.job.call("backup", "verify", "--newest", **env)
        assert verified.returncode == 1 and "the backups are intact, but" in verified.stderr
        trails = json.loads(verified.stdout)["Trails"]
        assert [trail["Status"] for trail in trails] == ["incomplete", "intact"]
        assert "objects are archived: node-1" in site.job.fails("verify", **env)

        s3.archived.add(f"snapshots/{forked.end}")
        partial = plan(site, "backup", "restore", "--refuse-losses", status=1, **env)
        assert (partial["Verdict"], partial["HistoriesNotMerged"]) == ("with-losses", [forked.end])
        assert "InvalidObjectState" in str(partial["Warnings"])


def test_a_shortened_trail_of_a_merged_history_may_hide_a_loss(forked, tmp_path):
    store = shutil.copytree(forked.site.job.store, tmp_path / "store")
    for file in (store / "audit/node-1").rglob("*.jsonl.gz"):
        file.unlink()
    found = plan(forked.site, "backup", "restore", "--from", store, "--refuse-losses", status=1)
    assert "ends before its record" in str(found["Warnings"])


def test_an_end_of_a_replaced_authority_is_merged_only_when_named(binary, tmp_path):
    with protected(binary, tmp_path) as site:
        site(f"snapshot save {tmp_path}/early")
        key = site.new_key()
        end = os.path.basename(site.job("run")["Snapshot"])
    with site.restored(snapshot=tmp_path / "early") as (_, app):
        operator = operator_of(app)
        replace_authority(app.regions, operator, "removed")
        site.job.run_unmerged(KEYWARD_ENDPOINTS=app.env["KEYWARD_ENDPOINTS"])
    refused = plan(site, "backup", "restore")
    assert (refused["HistoriesNotMerged"], refused["KeysMerged"]) == ([end], [])
    assert "present authority has not signed it" in str(refused["Warnings"])
    site.job("fetch", "--name", end, "--snapshot", "named")
    assert plan(site, "backup", "restore", "--merge", "named", "--refuse-losses")["KeysMerged"] == [key]


@pytest.mark.parametrize("loses_a_key", [False, True])
def test_the_copied_trail_counts_although_old_disks_have_begun_another_chain(binary, tmp_path, loses_a_key):
    with protected(binary, tmp_path) as site:
        key, image, kms = site.new_key(), site.take_image(), site.kms()
        if loses_a_key:
            site.new_key()
        for _ in range(100):
            kms.describe_key(KeyId=key)
        site.job("run")
        site.return_to(image)
        site.new_key()
        # The second snapshot has the heads that the first run has waited for.
        for _ in range(2):
            site.job.call("backup", "run", "--to", tmp_path / "second")
    found = plan(site, "backup", "restore", "--from", site.job.store, "--from", tmp_path / "second", "--refuse-losses")
    assert (found["AuditChecked"][:8], found["Keys"]) == ("2 trails", 2 + loses_a_key)


def test_a_plan_tells_revoked_grants_from_lost_ones_whichever_history_is_the_base(binary, tmp_path):
    with protected(binary, tmp_path) as site:
        key, kms = site.new_key(), site.kms()

        def grant(operation):
            return kms.create_grant(KeyId=key, GranteePrincipal=f"{IAM}:root", Operations=[operation])["GrantId"]

        revoked = grant("Decrypt")
        site(f"snapshot save {tmp_path}/early")
        lost = grant("Encrypt")
        site(f"snapshot save {tmp_path}/sibling")
        site.restore(tmp_path / "early")
        kms.revoke_grant(KeyId=key, GrantId=revoked)
        site(f"snapshot save {tmp_path}/newest")
    for base, other in [("newest", "sibling"), ("sibling", "newest")]:
        found = plan(site, "snapshot", "restore", tmp_path / base, "--merge", tmp_path / other)
        assert (found["GrantsRevokedLater"], found["GrantsLost"]) == ([f"{key} {revoked}"], [f"{key} {lost}"])


def test_going_back_crosses_a_change_of_the_recovery_key(binary, tmp_path):
    with protected(binary, tmp_path) as site, site.job.following():
        key = site.new_key()
        before, first = site.until_stored(), site.recovery_key
        site(f"key policy put {key} -", stdin=key_policy(statement("kms:Decrypt", Principal="*")))
        site("cluster rotate-domain-key")
        site.recovery_key = site.new_recovery_key()
        _, blob = encrypt_with_new_key(site)
        site.until_stored()
    with site.restored(f"--at {before} --recovery-key {first}") as (report, app):
        assert decrypts(app, blob) and report["KeysKeptDisabled"] == [key]


def test_a_job_that_restarts_beside_a_missing_volume_confirms_nothing(binary, tmp_path):
    with protected(binary, tmp_path) as site:
        job = site.job
        with job.following():
            site.enable_rule()
        for _ in range(2):
            volume = job.store.rename(tmp_path / "unmounted")
            assert f"keyward backup adopt {job.store}" in job.fails("run")
            assert job.snapshots() == [] and site("backup status", status=1)["LostStores"] == [str(job.store)]
            wait_until(lambda: "has lost its backups" in site.run("cluster status --check", status=None).stderr)
            shutil.rmtree(job.store)
            volume.rename(job.store)
            job("run")
            wait_until(lambda: site.works("cluster status --check"))

        with job.following():
            job.store.rename(tmp_path / "destroyed")
            job.store.mkdir()
            assert "backup" in site.fails("key create")
            wait_until(lambda: site("backup status", status=None)["LostStores"])
            assert "no job has reported" in site.fails(f"backup adopt {tmp_path}/another")
            site(f"backup adopt {job.store}/")
            wait_until(lambda: site.works("backup status"))
            _, blob = encrypt_with_new_key(site)
    with site.restored("--refuse-losses") as (_, app):
        assert decrypts(app, blob)


@pytest.fixture
def region(binary, tmp_path):
    """Three nodes, with a job, and with an operator and an application that call the last one."""
    with production.Region(binary, tmp_path) as region:
        files = {"KEYWARD_CA": str(region.ca), "KEYWARD_ENDPOINTS": region.nodes[-1].address}
        region.data, region.env, region.keyward = tmp_path, {REGION: files}, region.operator_text
        region.app, region.admin = (Person(region, files).person(name) for name in ["app", "operator"])
        region.job = Job(region, tmp_path)
        region.job.env["KEYWARD_ENDPOINTS"] = ",".join(node.address for node in region.nodes)
        region.job.env["KEYWARD_BACKUP_KEYS_MAY_BE_LOST"] = "true"
        yield region


def recover(region, *options, status=0):
    words = f"cluster recover --config {region.nodes[-1].config} --lost 1,2"
    return region.admin.run(words, *options, status=status)


def test_a_recovery_from_a_lagging_node_does_not_hide_what_the_store_has(region):
    job, survivor = region.job, region.nodes[-1]
    survivor.stop()
    key = region.app(f"key create --endpoint {region.nodes[0].address}")["KeyId"]
    with job.following():
        for node in region.nodes[:2]:
            node.stop()
    shown = region.admin.run(f"cluster recover --config {survivor.config} --store {job.store}")
    assert "has changes that this node lacks" in shown.stderr
    recover(region)
    survivor.start()
    survivor.wait_ready()
    assert "the Region lacks keys or revocations" in job.fails("run", "--keep-snapshots=1")
    for check in ["backup status", "region history --check", "diagnose"]:
        result = region.admin.run(check, status=1)
        assert "lacks keys or revocations" in result.stdout + result.stderr
    (end,) = (snapshot["Name"] for snapshot in job("list")["Snapshots"] if snapshot["Kept"])
    assert end in job.fails("verify")
    assert job("rehearse", "--config", survivor.config)["HistoriesMerged"] == [end]

    assert "pass --keys-may-be-lost" in region.admin.run(f"backup adopt {job.store}", status=3).stderr
    region.admin.run(f"backup adopt {job.store} --keys-may-be-lost")
    job.fails("run")
    region.admin.run("backup status", status=1)

    # The remedy of the manual.
    page = (ROOT / "docs/operate/restore.md").read_text()
    restore = page.split("## Merge a source afterwards")[1].split("keyward backup restore")[1].split("&&")[0]
    survivor.stop()
    before = (survivor.directory / "data").rename(survivor.directory / "before")
    for path, own in [("/var/backups/keyward/eu-west-1", job.store), ("/var/lib/keyward.before-merge", before)]:
        restore = restore.replace(path, str(own))
    restore = restore.replace("/etc/keyward/keyward.toml", str(survivor.config)).replace("\\", "")
    assert region.admin(f"backup restore {restore}")["KeysMerged"] == [key]
    survivor.start()
    survivor.wait_ready()
    assert job("run")["Problems"] == []
    region.admin("backup status")
    region.app(f"key encrypt {key}")


def test_a_recovery_takes_what_only_the_store_has(region):
    job, survivor = region.job, region.nodes[-1]
    survivor.stop()
    key = region.app(f"key create --endpoint {region.nodes[0].address}")["KeyId"]
    job.call("backup", "run")
    for node in region.nodes[:2]:
        node.stop()
    # A failure leaves the survivor as it was.
    assert "absent.key" in recover(region, "--store", job.store, "--recovery-key", "absent.key", status=None).stderr
    assert (survivor.directory / "data/state").is_dir()
    assert recover(region, "--store", job.store).stdout.startswith("Complete up to")
    assert (survivor.directory / "data.before-recovery/state").is_dir()
    survivor.start()
    survivor.wait_ready()
    region.app(f"key encrypt {key}")
    assert job("run")["Problems"] == []
    region.admin("backup status")


def test_a_recovery_that_loses_nothing_raises_no_alarm_and_closes_no_key(region):
    job, survivor = region.job, region.nodes[-1]
    key = region.app("key create")["KeyId"]
    region.app(f"key disable {key}")
    job("run")
    region.app(f"key enable {key}")
    for node in region.nodes:
        node.stop()
    assert "has all changes" in recover(region, "--store", job.store).stderr
    survivor.start()
    survivor.wait_ready()
    assert "lacks" not in str(job("run")["Warnings"])
    region.admin("backup status")
    survivor.stop()
    (survivor.directory / "data").rename(survivor.directory / "before")
    restored = region.admin(f"backup restore --from {job.store} --config {survivor.config} --refuse-losses")
    assert restored["HistoriesMerged"] == restored["KeysKeptDisabled"] == []


def test_going_back_notices_nodes_that_came_later_and_knows_what_a_retired_one_did(binary, tmp_path):
    with protected(binary, tmp_path) as site:
        key = site.new_key()
        site.job("run")
    with site.restored() as (first, app):
        operator, machines = operator_of(app), app.regions
        site.job.env["KEYWARD_ENDPOINTS"] = app.env["KEYWARD_ENDPOINTS"]
        site.job("run")
        before = datetime.datetime.now(datetime.UTC).isoformat()
        app(f"key rotate {key}")
        machines.nobody(f"cluster join {machines.machine('moved')}", stdin=operator("cluster invite")["Token"])
        for suffix in [".pem", ".key"]:
            shutil.copy(tmp_path / f"{operator.name}{suffix}", tmp_path / f"moved/operator{suffix}")
        with machines.running("moved") as moved:
            wait_until(lambda: [node["Role"] for node in moved("cluster status")["Nodes"]] == ["voter"] * 2)
            site.job("run")
            moved(f"cluster retire {first['NodeId']}")
            site.job("run", KEYWARD_ENDPOINTS=moved.env["KEYWARD_ENDPOINTS"])
            node = ["--config", "plan/keyward.toml", "--data", "plan/data", "--address", "127.0.0.1:1"]
            refused = site.job.fails("restore", "--at", before, "--recovery-key", site.recovery_key, "--dry-run", *node)
            assert moved.env["KEYWARD_ENDPOINTS"] in refused
    back = plan(site, "backup", "restore", "--at", before, "--refuse-losses")
    assert back["KeysKeptDisabled"] == [] and len(back["KeyMaterialsMerged"]) == 1
