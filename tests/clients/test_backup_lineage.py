"""The lineage, and no clock, decides what a restore takes from its sources."""

import datetime
import json
import os
import shutil
import time

from backup_support import shifted_clock
from follow_support import decrypts, protected
from history_support import Site
from support import REGION, Regions, wait_until
from test_access_commands import IAM
from test_backup_histories import encrypt_with_new_key, operator_of, plan
from test_wrong_clocks import until_ahead


def test_a_history_whose_clock_was_ahead_neither_becomes_the_base_nor_revokes_anybody(binary, tmp_path):
    with protected(binary, tmp_path) as site:
        site(f"snapshot save {tmp_path}/early")
        site.regions.fault("skew", REGION, "--by=2d")
        until_ahead(site, 48)
        _, blob = encrypt_with_new_key(site)
        site.job("run", LD_PRELOAD=shifted_clock(tmp_path, 48 * 60))
    with site.restored(snapshot=tmp_path / "early") as (_, app):
        operator_of(app)(f"principal create {IAM}:user/later --kind user --out {tmp_path}/later")
        site.job.run_unmerged(KEYWARD_ENDPOINTS=app.env["KEYWARD_ENDPOINTS"])
    with site.restored("--refuse-losses") as (report, app):
        assert decrypts(app.person("later"), blob)
        assert report["PrincipalsDisabledLater"] == report["PrincipalsLost"] == []
        assert "Only its time" not in str(report["Warnings"])


def test_a_restore_names_the_entities_that_two_histories_have_each_restricted(binary, tmp_path):
    with protected(binary, tmp_path) as site:
        site("user create torn")
        for name in ["KeywardKeyUser", "KeywardAuditor"]:
            site(f"policy attach {name} user/torn")
        site(f"snapshot save {tmp_path}/early")
        site("policy detach KeywardKeyUser user/torn")
        site.job("run")
        site.restore(tmp_path / "early")
        site("policy detach KeywardAuditor user/torn")
        site.job.run_unmerged()
    restored = plan(site, "backup", "restore")
    assert any(f"Two histories have each changed {IAM}:user/torn," in it for it in restored["Warnings"])
    assert f"{IAM}:user/torn" in restored["PrincipalsDisabledLater"]


def test_two_stores_are_restored_together_in_either_order(binary, tmp_path):
    with protected(binary, tmp_path) as site:
        site(f"snapshot save {tmp_path}/early")
        _, first = encrypt_with_new_key(site)
        site.job("run", "--to", "one")
        site.restore(tmp_path / "early")
        site.job("run", "--to", "behind")
        site(f"principal create {IAM}:user/later --kind user --out {tmp_path}/later")
        _, second = encrypt_with_new_key(site)
        site.job("run", "--to", "ahead")
    for stores in [["one", "behind", "ahead"], ["ahead", "behind", "one"]]:
        with site.restored("--refuse-losses", " --from ".join(stores)) as (_, app):
            assert all(decrypts(app.person("later"), blob) for blob in [first, second])


def test_a_loss_without_a_recovery_key_names_the_last_snapshot_that_one_opens(binary, tmp_path):
    with protected(binary, tmp_path) as site:
        key, last = site.new_key(), os.path.basename(site.job("run")["Snapshot"])
        site("recovery-key remove --keys-may-be-lost")
        assert "no recovery key" in site.job.fails("run")
    assert f"--snapshot-name {last}" in site.job.fails("restore", "--recovery-key", site.recovery_key)
    restored = plan(site, "backup", "restore", "--snapshot-name", last)
    # Its domain key opens the later snapshot too.
    assert restored["Verdict"] == "complete-until"
    assert (restored["Keys"], restored["HistoriesNotMerged"]) == (1, []) and key not in restored["KeysLost"]


def test_a_loss_while_secrets_are_replaced_names_a_snapshot_that_restores(binary, tmp_path):
    with protected(binary, tmp_path) as site:
        _, blob = encrypt_with_new_key(site)
        last, authority = os.path.basename(site.job("run")["Snapshot"]), site("cluster ca")
        site.run("secrets replace --yes", status=None)
        wait_until(lambda: site("cluster ca") != authority)
        assert "no recovery key" in site.job.fails("run", "--keep-snapshots=1")
    assert f"--snapshot-name {last}" in site.job.fails("restore", "--recovery-key", site.recovery_key)
    with site.restored(f"--snapshot-name {last}") as (_, app):
        assert decrypts(app, blob)


def test_two_restored_regions_work_after_the_command_that_the_restore_names(binary, tmp_path):
    with Regions(binary) as regions:
        here, there = sites = [Site(regions, name) for name in regions.names]
        key = here.multi_region_key(there)
        blob = there(f"key encrypt {key}", stdin="secret")["CiphertextBlob"]
        for site in sites:
            site(f"snapshot save {tmp_path}/{site.region}")
        for site in sites:
            site.lose_data()
        for site in sites:
            restored = site.run(f"snapshot restore {tmp_path}/{site.region} --config {site.node}/keyward.toml")
            assert "were restored too, run `keyward region admit`" in restored.stdout
        for site in sites:
            site.start_again()
        for site in sites:
            site("region admit")
        wait_until(lambda: all(decrypts(site, blob) for site in sites))


def test_two_jobs_that_each_keep_one_snapshot_leave_it_intact(binary, tmp_path):
    options = ["--every=1s", "--keep-snapshots=1"]
    with protected(binary, tmp_path) as site, site.job.following(*options):
        logs, blobs = [site.job.log], []
        with site.job.following(*options):
            logs.append(site.job.log)

            def both_have_run_often():
                blobs.append(site.encrypt(site.new_key()))
                return all(log.read_text().count('"Problems"') >= 5 for log in logs)

            wait_until(both_have_run_often)
            site.until_stored()
    assert {it["Status"] for it in site.job("verify")["Snapshots"]} == {"intact"}
    with site.restored("--refuse-losses") as (_, app):
        assert all(decrypts(app, blob) for blob in blobs)


def test_a_kept_snapshot_stays_intact_while_retention_deletes_those_after_it(binary, tmp_path):
    with protected(binary, tmp_path) as site:
        with site.job.following():
            site.new_key()
            site.until_stored()
        site("recovery-key remove --keys-may-be-lost")
        for _ in range(2):
            with site.job.following("--keep-snapshots=1"):
                site.new_key()
                site.until_stored()
        verified = site.job.call("backup", "verify")
        assert "the newest snapshot is intact, but no recovery key" in verified.stderr
        assert [it["Status"] for it in json.loads(verified.stdout)["Snapshots"]] == ["intact", "intact"]
        assert len(list(site.job.store.glob("labels/*"))) == 2


def test_staged_material_does_not_rotate_while_the_job_is_down(binary, tmp_path):
    with protected(binary, tmp_path) as site:
        with site.job.following():
            site.enable_rule()
            key = site("key create --external")["KeyId"]
            for options in ["", "--new"]:
                (tmp_path / "material").write_bytes(os.urandom(32))
                site(f"key import {key} {tmp_path}/material --encoding raw {options}")
            site.until_stored()
        first = site.material(key)
        assert site.kms().rotate_key_on_demand(KeyId=key) and site.material(key) == first
        with site.job.following():
            wait_until(lambda: site.material(key) != first)


def test_a_strict_search_passes_for_the_time_since_a_restore(binary, tmp_path):
    with protected(binary, tmp_path) as site:
        site.job("run")
    with site.restored() as (_, app):
        operator = operator_of(app)
        operator(f"policy attach KeywardAuditor {app.user}")
        assert "former member" in operator.run("audit query", status=7).stderr
        app.run("audit events", status=7)

        def passes(person, command):
            since = datetime.datetime.now(datetime.UTC).isoformat()
            return person.run(f"audit {command} --strict --since {since}", status=None).returncode == 0

        wait_until(lambda: passes(operator, "query") and passes(app, "events"))


def test_an_invitation_right_after_a_restore_admits_its_machine(binary, tmp_path):
    def join(machines, operator, name):
        machines.nobody(f"cluster join {machines.machine(name)}", stdin=operator("cluster invite")["Token"])
        for suffix in [".pem", ".key"]:
            shutil.copy(tmp_path / f"{operator.name}{suffix}", tmp_path / f"{name}/operator{suffix}")

    with protected(binary, tmp_path) as site:
        site.job("run")
    with site.restored() as (first, app):
        join(app.regions, operator_of(app), "second")
        with app.regions.running("second") as second:
            wait_until(lambda: [node["Role"] for node in second("cluster status")["Nodes"]] == ["voter"] * 2)
            second(f"cluster retire {first['NodeId']}")
            site.job("run", KEYWARD_ENDPOINTS=second.env["KEYWARD_ENDPOINTS"])
    with site.restored() as (_, app):
        join(app.regions, operator_of(app), "third")


def test_of_two_histories_that_never_met_the_one_with_more_changes_is_the_base(binary, tmp_path):
    with protected(binary, tmp_path) as site:
        site("backup rule lift --keys-may-be-lost --reason test")
        site(f"snapshot save {tmp_path}/early")
        for name, users in [("busy", 3), ("later", 1)]:
            site.restore(tmp_path / "early")
            for number in range(users):
                site(f"principal create {IAM}:user/{name}-{number} --kind user --out {tmp_path}/{name}-{number}")
            site.job("run", "--to", tmp_path / name)
    restored = plan(site, "backup", "restore", "--from", tmp_path / "later", "--from", tmp_path / "busy")
    assert restored["PrincipalsLost"] == [f"{IAM}:user/later-0"]
    assert any("never learned of each other" in it for it in restored["Warnings"])


def test_going_back_takes_the_closest_state_of_all_stores(binary, tmp_path):
    with protected(binary, tmp_path) as site:
        site("backup rule lift --keys-may-be-lost --reason test")
        site.job("run")
        site(f"principal create {IAM}:user/between --kind user --out {tmp_path}/between")
        site.job("run", "--to", tmp_path / "other")
        at = int(time.time()) + 1
        wait_until(lambda: time.time() > at + 1)
        site(f"principal create {IAM}:user/after --kind user --out {tmp_path}/after")
        site.job("run")
    sources = ["--from", site.job.store, "--from", tmp_path / "other"]
    restored = plan(site, "backup", "restore", *sources, "--at", time.strftime("%FT%TZ", time.gmtime(at)))
    assert restored["PrincipalsLost"] == [f"{IAM}:user/after"]


def test_a_restore_says_that_a_merged_history_had_the_backup_rule(binary, tmp_path):
    with protected(binary, tmp_path) as site:
        site("backup rule lift --keys-may-be-lost --reason test")
        site(f"snapshot save {tmp_path}/early")
        with site.job.following():
            wait_until(lambda: site.run("backup rule enable", status=None).returncode == 0)
            encrypt_with_new_key(site)
        site.restore(tmp_path / "early")
        site.job.run_unmerged()
    restored = plan(site, "backup", "restore")
    assert not restored["BackupRule"] and any("backup rule enable" in it for it in restored["Warnings"])
