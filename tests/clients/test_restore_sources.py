"""What a restore makes of data directories without a backup, of several stores, and of odd audit records."""

import os
import shutil

import pytest
from backup_support import shifted_clock
from follow_support import decrypts, protected
from support import REGION, wait_until
from test_access_commands import IAM, USAGE
from test_backup_histories import encrypt_with_new_key, in_bucket, operator_of, plan
from test_wrong_clocks import start_with_clock, until_ahead


def test_data_directories_alone_restore_the_region(binary, tmp_path):
    with protected(binary, tmp_path) as site:
        older = site.take_image()
        site.start_again()
        _, blob = encrypt_with_new_key(site)
        site(f"principal create {IAM}:user/later --kind user --out {tmp_path}/later")
        site(f"principal disable {IAM}:user/app")
        for order in [1, -1]:
            site.lose_data()
            sources = " ".join(f"--from {it}" for it in [older, site.node / f"lost-{site.frozen}"][::order])
            restore = f"backup restore {sources} --config {site.node}/keyward.toml"
            assert "--roots-of" in site.fails(f"{restore} --recovery-key {site.recovery_key}", status=USAGE)
            assert "no source is one" in site.fails(f"{restore} --at 2026-01-01T00:00:00Z", status=USAGE)
            report = site(f"{restore} --refuse-losses")
            assert (report["Verdict"], report["PrincipalsLost"]) == ("complete-until", [])
            site.start_again()
            assert decrypts(site.person(f"{tmp_path}/later"), blob)
            assert not decrypts(site.person(f"{tmp_path}/app"), blob)


def test_the_record_of_a_change_that_the_backup_has_disables_no_key(binary, tmp_path):
    with protected(binary, tmp_path) as site:
        key, blob = encrypt_with_new_key(site)
        site.regions.fault("skew", REGION, "--by=2d")
        until_ahead(site, 48)
        site(f"key disable {key}")
        site(f"key rotate {site.new_key()}")
        site.job("run", LD_PRELOAD=shifted_clock(tmp_path, 48 * 60))
        start_with_clock(site, "0s")
        until_ahead(site, 0)
        wait_until(lambda: site.works(f"key enable {key}"))
        site.job("run")
    with site.restored("--refuse-losses") as (report, app):
        assert report["KeysKeptDisabled"] == report["RevocationsLost"] == []
        assert decrypts(app, blob)


@pytest.mark.parametrize("in_s3", [False, True])
def test_a_clock_that_was_set_back_hides_no_lost_revocation_and_that_counts_once(binary, tmp_path, in_s3):
    with protected(binary, tmp_path) as site:
        key, blob = encrypt_with_new_key(site)
        site.regions.fault("skew", REGION, "--by=2d")
        until_ahead(site, 48)
        site.job("run", LD_PRELOAD=shifted_clock(tmp_path, 48 * 60))
        start_with_clock(site, "0s")
        until_ahead(site, 0)
        wait_until(lambda: site.works(f"key disable {key}"))
        lost = site.job("run")["Snapshot"]
        # The record is not in the last file.
        later = site.job("run")["Snapshot"]
    for snapshot in [lost, later]:
        (site.job.store / "snapshots" / os.path.basename(snapshot)).unlink()
    if in_s3:
        with in_bucket(site.job.store) as (_, env):
            assert plan(site, "backup", "restore", **env)["KeysKeptDisabled"] == [key]
        return
    with site.restored() as (report, app):
        assert report["KeysKeptDisabled"] == [key] and key in str(report["RevocationsLost"])
        app(f"key enable {key}")
        site.job("run", KEYWARD_ENDPOINTS=app.env["KEYWARD_ENDPOINTS"], status=None)
    with site.restored() as (report, app):
        assert report["KeysKeptDisabled"] == report["RevocationsLost"] == [] and decrypts(app, blob)


def test_each_lost_revocation_of_a_grant_names_that_grant(binary, tmp_path):
    with protected(binary, tmp_path) as site:
        key, kms = site.new_key(), site.kms()
        revoked, retired = (
            kms.create_grant(KeyId=key, GranteePrincipal=f"{IAM}:root", Operations=[operation, "RetireGrant"])
            for operation in ["Decrypt", "Encrypt"]
        )
        site.job("run")
        kms.revoke_grant(KeyId=key, GrantId=revoked["GrantId"])
        kms.retire_grant(GrantToken=retired["GrantToken"])
        lost = site.job("run")["Snapshot"]
    (site.job.store / "snapshots" / os.path.basename(lost)).unlink()
    assert {line.split(" ", 1)[1] for line in plan(site, "backup", "restore")["RevocationsLost"]} == {
        f"RevokeGrant {key} {revoked['GrantId']}",
        f"RetireGrant {key} {retired['GrantId']}",
    }


@pytest.mark.parametrize("kept_files", [0, 1])
def test_a_trail_that_lacks_its_last_files_is_reported(binary, tmp_path, kept_files):
    with protected(binary, tmp_path) as site:
        key, _ = encrypt_with_new_key(site)
        site.job("run")
        trail = site.job.store / "audit/node-1"
        earlier = set(trail.iterdir())
        site(f"key disable {key}")
        lost = site.job("run")["Snapshot"]
    (site.job.store / "snapshots" / os.path.basename(lost)).unlink()
    for file in set(trail.iterdir()) - (earlier if kept_files else set()):
        file.unlink()
    report = plan(site, "backup", "restore")
    assert "ends before its record" in str(report["Warnings"]) and report["AuditChecked"].startswith("incomplete")


def test_a_restore_is_not_complete_without_each_store_of_the_region(binary, tmp_path):
    with protected(binary, tmp_path) as site, site.job.following():
        site.enable_rule()
        with site.job.following("--to=second"):
            encrypt_with_new_key(site)
        encrypt_with_new_key(site)
    (tmp_path / "unmounted").mkdir()
    dry = ["restore", "--dry-run", f"--recovery-key={site.recovery_key}", "--config=new.toml", "--data=new"]
    dry += ["--address=127.0.0.1:1", "--from", site.job.store]
    assert site.job(*dry, "--from=second")["Verdict"] == "complete"
    alone = site.job(*dry)
    assert alone["Verdict"] == "complete-until" and str(tmp_path / "second") in str(alone["Warnings"])
    assert "unmounted has no snapshot" in site.job.fails(*dry, "--from=unmounted")
    assert "mistyped does not exist" in site.job.fails(*dry, "--from=mistyped")


def test_going_back_twice_across_replaced_secrets_loses_nothing(binary, tmp_path):
    with protected(binary, tmp_path) as site:
        with site.job.following():
            encrypt_with_new_key(site)
            before = site.until_stored()
        keys = [site.recovery_key]

        def rekey(operator, authority):
            """Waits until the secrets are replaced, and sets a new recovery key."""
            wait_until(lambda: operator("cluster ca") != authority)
            keys.append(tmp_path / f"after-{len(keys)}.key")
            operator(f"cluster ca --out {keys[-1]}.pem")
            operator(f"recovery-key create {keys[-1]} --ca {keys[-1]}.pem")
            operator(f"recovery-key set {keys[-1]}.pub")

        first = site("cluster ca")
        site.run("secrets replace --yes", status=None)
        rekey(site, first)
        _, blob = encrypt_with_new_key(site)
        site.job("run")
    for _ in range(2):
        further = " ".join(f"--recovery-key {it}" for it in keys[1:])
        with site.restored(f"--at {before} {further} --refuse-losses") as (report, app):
            assert report["HistoriesNotMerged"] == report["RevocationsLost"] == []
            rekey(operator_of(app), first)
            assert decrypts(app, blob)
            site.job("run", KEYWARD_ENDPOINTS=app.env["KEYWARD_ENDPOINTS"], KEYWARD_CA=f"{keys[-1]}.pem")


def test_a_damaged_trail_of_an_earlier_history_is_no_loss_and_a_rehearsal_names_lost_keys(binary, tmp_path):
    with protected(binary, tmp_path) as site:
        site.job("run")
    with site.restored() as (_, app):
        endpoints = {"KEYWARD_ENDPOINTS": app.env["KEYWARD_ENDPOINTS"]}
        site.job("run", **endpoints)
        shutil.copytree(site.job.store, tmp_path / "earlier")
        key = app("key create")["KeyId"]
        site.job("run", **endpoints)
        assert "1970" not in operator_of(app).run("audit verify").stderr
    for file in (site.job.store / "audit/node-1").iterdir():
        file.write_bytes(file.read_bytes()[:-20])
    with site.restored("--refuse-losses") as (report, _):
        assert report["AuditChecked"].startswith("incomplete")
    shutil.copytree(site.job.store / "audit", tmp_path / "earlier/audit", dirs_exist_ok=True)
    rehearsed = site.job("rehearse", "--from=earlier", f"--recovery-key={site.recovery_key}")
    assert rehearsed["KeysLost"] == [key] and rehearsed["Verdict"].startswith("With losses")


def test_an_end_that_the_region_knows_of_is_a_loss_without_its_store(binary, tmp_path):
    with protected(binary, tmp_path) as site:
        site(f"snapshot save {tmp_path}/early")
        encrypt_with_new_key(site)
        end = site.job("run", "--to=other")["Snapshot"].rsplit("/")[-1]
        site.restore(tmp_path / "early")
        site.job.run_unmerged("--to=other")
        site.job("run")
    with site.restored() as (report, _):
        assert (report["Verdict"], report["HistoriesNotMerged"]) == ("with-losses", [end])
    with site.restored("--from other --refuse-losses") as (report, _):
        assert report["HistoriesMerged"] == [end]
