"""`keyward backup run --follow` and `keyward backup restore` (docs/operate/backups.md)."""

import contextlib
import json
import os
import shutil
import signal
import types

import pytest
from follow_support import decrypts, protected
from support import wait_until
from test_access_commands import IAM, column, key_policy, policy, statement


def state(person, key):
    return person(f"key show {key}")["KeyState"]


@pytest.fixture(scope="module")
def lost(binary, module_directory):
    """A Region that was lost with one snapshot, from before its first key."""
    files = module_directory("follow")
    with protected(binary, files) as site, site.job.following():
        rotated, disabled, opened, deleted = keys = [site.new_key() for _ in range(4)]
        old = {key: site.encrypt(key) for key in keys}
        for name in ["dismissed", "denied", "promoted", "untagged"]:
            site(f"principal create {IAM}:user/{name} --kind user --out {files}/{name}")
        site(f"alias create alias/main {rotated}")
        revoked = site(f"grant create {rotated} {IAM}:user/denied Decrypt")["GrantId"]
        iam = site.kms(service="iam")
        iam.tag_user(UserName="untagged", Tags=[{"Key": "team", "Value": "payments"}])
        before = site.until_stored()

        site("cluster rotate-domain-key")
        site(f"key rotate {rotated}")
        site.until_stored()
        in_gap = site.new_key()
        site.until_stored()
        gap = site.job.parts()[-1].relative_to(site.job.store)
        created = site.new_key()
        new = [site.encrypt(key) for key in [rotated, created]]
        site(f"key disable {disabled}")
        site(f"key policy put {opened} -", stdin=key_policy(statement("kms:Decrypt", Principal="*", Sid="Everybody")))
        site(f"alias update alias/main {created}")
        site(f"grant revoke {rotated} {revoked}")
        granted = site(f"grant create {rotated} {IAM}:user/promoted Encrypt")["GrantId"]
        site(f"principal disable {IAM}:user/dismissed")
        iam.untag_user(UserName="untagged", TagKeys=["team"])
        site("policy create nothing -", stdin=policy(statement("kms:*", Effect="Deny")))
        site("policy attach nothing user/denied")
        site("policy attach KeywardKeyAdministrator user/promoted")
        site(f"principal create {IAM}:user/late --kind user --out {files}/late")
        site.kms().schedule_key_deletion(KeyId=deleted, PendingWindowInDays=7)
        site.regions.advance_clock(days=8)
        wait_until(lambda: site(f"key deletion status {deleted}")["KeyState"] == "Deleted")
        site.until_stored()
    assert len(site.job.snapshots()) == 1
    return types.SimpleNamespace(**locals())


def test_the_newest_state_has_every_change(lost):
    with lost.site.restored("--refuse-losses") as (report, app):
        assert report["Reached"] == lost.site.job("verify")["Snapshots"][0]["Reached"]
        assert all(decrypts(app, blob) for blob in [*lost.new, lost.old[lost.rotated]])
        assert (state(app, lost.disabled), state(app, lost.opened)) == ("Disabled", "Enabled")
        assert app(f"key deletion status {lost.deleted}")["KeyState"] == "Deleted"
        assert column(app(f"grant list {lost.rotated}")["Grants"], "GrantId") == [lost.granted]
        admitted = [name for name in ["dismissed", "denied", "late"] if decrypts(app.person(name), lost.new[0])]
        assert admitted == ["late"]
        app.person("promoted")("key create")
    assert lost.site.job("rehearse", "--recovery-key", lost.site.recovery_key)["MaterialsPassed"] == 6


def test_going_back_keeps_later_material_and_revocations(lost):
    with lost.site.restored(f"--at {lost.before} --refuse-losses") as (report, app):
        assert all(decrypts(app, blob) for blob in lost.new)
        assert (report["KeysKeptDisabled"], report["DeletedLater"]) == ([lost.opened], [lost.deleted])
        assert state(app, lost.disabled) == state(app, lost.opened) == "Disabled"
        assert "user/untagged" in str(report["EntitiesChangedLater"])
        assert "Everybody" not in app.run(f"key policy show {lost.opened}").stdout
        assert app("key show alias/main")["KeyId"] == lost.rotated
        assert app(f"grant list {lost.rotated}")["Grants"] == []
        assert not any(decrypts(app.person(name), lost.new[0]) for name in ["dismissed", "denied", "late"])
        assert decrypts(app.person("promoted"), lost.new[0])
        assert "AccessDenied" in app.person("promoted").fails("key create")


def test_going_back_undoes_what_the_operator_names(lost):
    names = [lost.disabled, lost.opened, lost.rotated, f"{IAM}:user/dismissed", f"{IAM}:user/denied"]
    options = f"--at {lost.before} --resurrect {lost.deleted}" + "".join(f" --undo {name}" for name in names)
    with lost.site.restored(options) as (_, app):
        assert all(decrypts(app, blob) for blob in [*lost.old.values(), *lost.new])
        assert column(app(f"grant list {lost.rotated}")["Grants"], "GrantId") == [lost.revoked]
        assert all(decrypts(app.person(name), lost.new[0]) for name in ["dismissed", "denied"])
    for wrong, message in [
        (f"--at {lost.before} --undo nobody", "had no key, access key"),
        (f"--at {lost.before} --undo {lost.deleted}", "with --resurrect"),
        ("--at 2099-01-01", "is in the future"),
        ("--at 2020-01-01", "has no snapshot from 2020-01-01"),
    ]:
        with pytest.raises(AssertionError, match=message), lost.site.restored(wrong):
            pass


@contextlib.contextmanager
def paused(process):
    process.send_signal(signal.SIGSTOP)
    os.waitpid(process.pid, os.WUNTRACED)
    yield
    process.send_signal(signal.SIGCONT)


def flip_bit(part):
    content = bytearray(part.read_bytes())
    content[-700] ^= 1
    part.write_bytes(content)


DAMAGE = {
    "is missing before": os.remove,
    "is cut off": lambda part: os.truncate(part, 900),
    "was altered": flip_bit,
    "was renamed": lambda part: shutil.copy(max(part.parent.iterdir()), part),
}


@pytest.mark.parametrize("message", DAMAGE)
def test_a_bad_part_is_named_and_only_a_person_goes_on_without_it(lost, tmp_path, message):
    job, store = lost.site.job, shutil.copytree(lost.site.job.store, tmp_path / "store")
    DAMAGE[message](store / lost.gap)
    for command in [["verify"], ["fetch", "--snapshot", tmp_path / "fetched"], ["restore"]]:
        output = job.fails(*command, "--from", store)
        assert message in output and "The last time that can be restored whole is 20" in output
        assert (lost.gap.name in output) == (store / lost.gap).exists()
    assert not (tmp_path / "fetched").exists()
    with lost.site.restored("--accept-gaps", store) as (report, app):
        assert any(warning.startswith("CHANGES ARE LOST") for warning in report["Warnings"])
        assert report["KeysMerged"] == [lost.created] and all(decrypts(app, blob) for blob in lost.new)
        assert "not checked" not in report["StoreChecked"]
        assert state(app, lost.disabled) == "Disabled" and not decrypts(app.person("dismissed"), lost.new[0])


def test_the_parts_after_a_damaged_snapshot_are_not_dropped(binary, tmp_path):
    with protected(binary, tmp_path) as site:
        site.job("run")
        site.new_key()
        with site.job.following():
            blob = site.encrypt(site.new_key())
            site.until_stored()
    first, last = site.job.snapshots()
    flip_bit(site.job.store / "snapshots" / last)
    assert "--accept-gaps" in site.job.fails("restore", "--snapshot-name", first)
    with site.restored(f"--snapshot-name {first} --accept-gaps") as (report, app):
        assert decrypts(app, blob) and "not checked" not in report["StoreChecked"]


def test_a_snapshot_without_its_parts_is_not_taken_for_the_newest(lost, tmp_path):
    job, (snapshot,) = lost.site.job, (lost.site.job.store / "snapshots").iterdir()
    node = ["--config", tmp_path / "keyward.toml", "--data", tmp_path / "data", "--address", "127.0.0.1:1"]
    options = ["--recovery-key", lost.site.recovery_key, "--store", job.store, "--dry-run"]
    plan = json.loads(job.call("snapshot", "restore", snapshot, *options, *node).stdout)
    assert plan["HistoriesMerged"] == [snapshot.name] and lost.created in plan["KeysMerged"]


def test_two_jobs_cover_for_each_other_and_use_writes_no_part(binary, tmp_path):
    with protected(binary, tmp_path) as site, site.job.following():
        key = site.new_key()
        site.until_stored()
        parts, blobs = site.job.parts(), [site.encrypt(key) for _ in range(3)]
        with site.job.following("--keep-snapshots=1"):
            # Neither the calls nor this job's run were changes.
            assert parts and site.job.parts() == []
            blobs += [site.encrypt(site.new_key()) for _ in range(5)]
        blobs.append(site.encrypt(site.new_key()))
        site.until_stored()
    with site.restored("--refuse-losses") as (_, app):
        assert all(decrypts(app, blob) for blob in blobs)


def test_retention_says_until_when_it_holds_a_key_and_keeps_the_last_recoverable_state(binary, tmp_path):
    def held():
        status = site(f"key deletion status {deleted}")
        return status["InBackups"], status["InBackupsUntil"] and status["InBackupsUntil"] > status["DeletedDate"]

    with protected(binary, tmp_path) as site:
        deleted = site.new_key()
        site.kms().schedule_key_deletion(KeyId=deleted, PendingWindowInDays=7)
        assert held() == (None, None)
        site.job("run")
        assert held() == (True, None)
        site.regions.advance_clock(days=8)
        wait_until(lambda: site(f"key deletion status {deleted}")["KeyState"] == "Deleted")
        site.job("run", "--keep-snapshot-days=30")
        assert held() == (True, True)
        with site.job.following("--keep-snapshots=1"):
            assert held() == (False, None)
            blob = site.encrypt(site.new_key())
            site.until_stored()
        (recoverable,) = site.job.snapshots()
        site("recovery-key remove --keys-may-be-lost")
        for _ in range(2):
            assert "keeps the last" in site.job.fails("run", "--keep-snapshots=1")
    with site.restored(f"--snapshot-name {recoverable}") as (_, app):
        assert decrypts(app, blob)


def test_a_part_reveals_old_disks_and_outlives_retention(binary, tmp_path):
    with protected(binary, tmp_path) as site:
        with site.job.following():
            image = site.take_image()
            blobs = [site.encrypt(site.new_key())]
            site.until_stored()
        site.return_to(image)
        # This change gets the number of the lost one.
        blobs.append(site.encrypt(site.new_key()))
        assert "runs on disks that are older" in site.job.fails("run")
        site.job.run_unmerged("--keep-snapshots=1")
    (kept,) = (snapshot["Name"] for snapshot in site.job("list")["Snapshots"] if snapshot["Kept"])
    with site.restored("--refuse-losses") as (report, app):
        assert all(decrypts(app, blob) for blob in blobs) and report["HistoriesMerged"] == [kept]


def test_a_job_that_lags_stores_no_second_branch_after_old_disks(binary, tmp_path):
    with protected(binary, tmp_path) as site, site.job.following() as job:
        site.until_stored()
        with paused(job):
            # The restart ends the job's call, so that it gets no more changes.
            site.return_to(site.take_image())
            image = site.take_image()
            blobs = [site.encrypt(site.new_key())]
            site.job("run")
            site.return_to(image)
            blobs += [site.encrypt(site.new_key()) for _ in range(5)]
        site.until_stored()
    with site.restored("--refuse-losses") as (_, app):
        assert all(decrypts(app, blob) for blob in blobs)


def test_a_job_confirms_nothing_into_a_store_that_has_lost_what_came_before(binary, tmp_path):
    with protected(binary, tmp_path) as site, site.job.following() as job:
        site.enable_rule()
        blobs, store = [site.encrypt(site.new_key())], site.job.store
        volume = store.rename(tmp_path / "unmounted")
        store.mkdir()
        assert "backup" in site.fails("key create") and not site.works("backup status")
        # The volume returns in an earlier state.
        max(volume.glob("changes/*/*")).unlink()
        with paused(job):
            shutil.rmtree(store)
            volume.rename(store)
        wait_until(lambda: site.works("backup status"))
        blobs.append(site.encrypt(site.new_key()))
    with site.restored() as (_, app):
        assert all(decrypts(app, blob) for blob in blobs)
