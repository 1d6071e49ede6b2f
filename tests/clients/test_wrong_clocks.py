"""The clocks of a Region are wrong, and then right again."""

import datetime
import json
import re
import subprocess
import time

import boto3
import pytest
from backup_support import shifted_clock
from botocore.exceptions import ClientError
from follow_support import decrypts, protected
from history_support import Site
from support import OTHER_REGION, REGION, ROOT, Regions, wait_until
from test_second_day import CHECK, succeeds, until_check_says


def hours_from_now(date):
    return round((date.timestamp() - time.time()) / 3600)


def until_ahead(site, hours):
    def is_ahead():
        status = site.run("cluster status --output=json", status=None)
        return status.returncode == 0 and hours == hours_from_now(
            datetime.datetime.fromisoformat(json.loads(status.stdout)["Time"])
        )

    wait_until(is_ahead)


def start_with_clock(site, ahead):
    site.regions.fault("skew", REGION, f"--by={ahead}")
    site.freeze()
    site.start_again()


def with_session(site, **options):
    issued = site.kms(service="sts").get_session_token(**options)["Credentials"]
    keys = [issued[name] for name in ["AccessKeyId", "SecretAccessKey", "SessionToken"]]
    return boto3.session.Session(*keys, REGION).client("sts", endpoint_url=site.env["AWS_ENDPOINT_URL_KMS"])


@pytest.mark.parametrize("restarts", [False, True])
def test_three_nodes_return_from_a_year_ahead(binary, tmp_path, restarts):
    with protected(binary, tmp_path, "--nodes=3") as site:
        regions, kms, app = site.regions, site.kms(attempts=1), site.principal("early")
        key, scheduled, session = site.new_key(), site.new_key(), with_session(site)
        kms.enable_key_rotation(KeyId=key, RotationPeriodInDays=90)
        kms.schedule_key_deletion(KeyId=scheduled, PendingWindowInDays=7)

        def renewals():
            return [log.read_text().count("renewed its certificate") for log in sorted(regions.data.glob("*/*/*.log"))]

        before = renewals()
        regions.fault("skew", REGION, "--by=365d")
        wait_until(lambda: sum(now > then for now, then in zip(renewals(), before, strict=True)) == 3)
        assert "not valid yet" in app.fails("key list", status=None)
        regions.fault("heal")
        if restarts:
            regions.fault("restart", REGION)
        until_ahead(site, 0)
        wait_until(lambda: site.works(CHECK))

        app("key list")
        for caller in [session, with_session(site), with_session(site)]:
            caller.get_caller_identity()
        assert hours_from_now(kms.create_key()["KeyMetadata"]["CreationDate"]) == 0
        assert hours_from_now(kms.describe_key(KeyId=scheduled)["KeyMetadata"]["DeletionDate"]) == 7 * 24
        assert hours_from_now(kms.get_key_rotation_status(KeyId=key)["NextRotationDate"]) == 90 * 24
        assert hours_from_now(kms.schedule_key_deletion(KeyId=key)["DeletionDate"]) == 30 * 24
        site("cluster rotate-domain-key")
        site("audit verify")
        regions.advance_clock(days=8)
        wait_until(lambda: scheduled not in str(site("key list")))


def test_what_was_issued_or_changed_ahead_of_time_stays_in_order(binary, tmp_path):
    with protected(binary, tmp_path, names=(REGION, OTHER_REGION)) as site:
        other, revoked = Site(site.regions, OTHER_REGION), site.principal("revoked")
        key = site.multi_region_key(other)
        start_with_clock(site, "2h")
        until_ahead(site, 2)
        assert "ahead of this machine's clock" in site.fails(CHECK, status=None)
        assert "ahead of this machine's clock" in site.run("diagnose", status=None).stdout
        late = site.principal("late")
        site(f"principal disable {revoked.arn}")
        site.regions.fault("heal")
        until_ahead(site, 0)

        site.wait_for_links()
        late("key list")
        for caller in [revoked, other.visiting(revoked)]:
            assert "disabled" in caller.fails("key list")
        first = site.material(key)
        site(f"key rotate {key}")
        site(f"principal enable {revoked.arn}")
        wait_until(lambda: other.material(key) != first and other.visiting(revoked).works("key list"))


def test_a_session_from_the_future_ends_with_the_return(binary, tmp_path):
    with protected(binary, tmp_path) as site:
        # STS still accepts signatures that are so far off.
        start_with_clock(site, "10m")
        session = with_session(site)
        session.get_caller_identity()
        site.regions.fault("heal")
        wait_until(lambda: not succeeds(session.get_caller_identity))
        with pytest.raises(ClientError, match="InvalidClientTokenId"):
            session.get_caller_identity()
        with_session(site).get_caller_identity()


def test_only_an_operator_sets_back_time_that_the_nodes_have_witnessed(binary, tmp_path):
    with protected(binary, tmp_path) as site:
        start_with_clock(site, "2h")
        until_ahead(site, 2)
        # After seven days, nobody doubts the jump any more.
        site.regions.advance_clock(days=8)
        site.regions.fault("heal")
        until_check_says(site, "ahead of the nodes' clocks")
        assert "Region time" in site.run("diagnose", status=None).stdout
        site.kms().list_keys()
        # Region time would follow after 15 s.
        time.sleep(15)
        assert round(site("cluster reset-time")["SetBackSeconds"] / 3600) == 2
        until_ahead(site, 8 * 24)
        wait_until(lambda: site.works(CHECK))
        assert site("cluster reset-time")["SetBackSeconds"] == 0


def test_region_time_catches_up_after_clocks_that_were_behind(binary, tmp_path):
    with protected(binary, tmp_path) as site:
        start_with_clock(site, "-2h")
        until_check_says(site, "ahead of the nodes' clocks")
        site.regions.fault("heal")
        wait_until(lambda: site.works(CHECK))
        until_ahead(site, 0)


def test_a_deletion_waits_for_the_rest_of_its_period_after_a_jump(binary, tmp_path):
    with protected(binary, tmp_path) as site:
        long, short, later = (site.new_key() for _ in range(3))
        site.kms().schedule_key_deletion(KeyId=long, PendingWindowInDays=30)
        site.kms().schedule_key_deletion(KeyId=short, PendingWindowInDays=7)
        start_with_clock(site, "40d")
        until_ahead(site, 40 * 24)
        site(f"key schedule-deletion {later} --days=7")
        site.regions.advance_clock(days=8)
        wait_until(lambda: later not in str(site("key list")))
        assert [key["KeyId"] for key in site("key list")["Keys"]] == [long]
        site.regions.advance_clock(days=23)
        wait_until(lambda: not site("key list")["Keys"])


def keep_days(site, days):
    config, setting = site.node / "keyward.toml", f"[audit]\nkeep_days = {days}\n"
    text = config.read_text()
    config.write_text(text.replace("[audit]\n", setting) if "[audit]" in text else text + setting)


def has_first_record(site):
    """Looks after the node has committed several heads."""
    for _ in range(4):
        applied = site("cluster status")["Nodes"][0]["Applied"]
        wait_until(lambda applied=applied: site("cluster status")["Nodes"][0]["Applied"] > applied)
    return any(site.node.glob("data/audit/audit-*00000001.jsonl*"))


def test_a_clock_that_is_ahead_removes_no_audit_record(binary, tmp_path):
    with protected(binary, tmp_path) as site:
        keep_days(site, 1)
        # Each start begins a segment.
        start_with_clock(site, "1s")
        start_with_clock(site, "2d")
        until_ahead(site, 48)
        assert has_first_record(site)
        site.regions.advance_clock(days=8)
        wait_until(lambda: not has_first_record(site))


def test_a_jump_does_not_age_audit_records_after_a_week_either(binary, tmp_path):
    with protected(binary, tmp_path) as site:
        keep_days(site, 10)
        start_with_clock(site, "1s")
        assert has_first_record(site)
        start_with_clock(site, "5d")
        until_ahead(site, 120)
        site.regions.advance_clock(days=8)
        assert has_first_record(site)
        site.regions.advance_clock(days=3)
        wait_until(lambda: not has_first_record(site))


def test_the_age_of_a_trail_that_was_lost_counts_from_its_new_beginning(binary, tmp_path):
    with protected(binary, tmp_path) as site:

        def is_removed_after_two_days():
            site.regions.advance_clock(days=2)
            return not has_first_record(site)

        assert has_first_record(site)
        start_with_clock(site, "1s")
        assert not is_removed_after_two_days()
        keep_days(site, 1)
        site.freeze()
        (site.node / "data/audit").rename(site.node / "lost")
        site.start_again()
        start_with_clock(site, "1s")
        assert has_first_record(site) and not site.works("audit verify")
        # Thinning can drop the first heads of this run.
        assert any(is_removed_after_two_days() for _ in range(5))


def test_a_clock_that_was_behind_removes_no_audit_record(binary, tmp_path):
    with protected(binary, tmp_path) as site:
        start_with_clock(site, "1s")
        site.regions.fault("skew", REGION, "--by=5d")
        until_ahead(site, 120)
        assert has_first_record(site)
        site.regions.advance_clock(days=8)
        # The second segment ends with a young record, and the third begins with an old time.
        key = site.new_key()
        start_with_clock(site, "2d")
        keep_days(site, 1)
        start_with_clock(site, "5d")
        wait_until(lambda: not has_first_record(site))
        assert key in site.run("audit query --event CreateKey --output json", status=7).stdout


def test_one_wrong_clock_hides_no_call_from_a_search_by_time(binary):
    with Regions(binary, "--nodes=3", names=[REGION]) as regions:
        site, now = Site(regions, REGION), datetime.datetime.now(datetime.UTC)
        since, until = (f"{now + datetime.timedelta(hours=hours):%FT%TZ}" for hours in (-1, 1))
        node = next(node["Node"] for node in site("cluster status")["Nodes"] if not node["Leader"])
        endpoint = site.env["KEYWARD_ENDPOINTS"].split(",")[node - 1]

        def hours_off():
            return round((site("cluster status")["Nodes"][node - 1]["ClockOffMs"] or 0) / 3_600_000)

        for hours in (-48, 48):
            key = site("key create")["KeyId"]
            regions.fault("skew", f"{REGION}/{node}", f"--by={hours}h")
            wait_until(lambda hours=hours: hours_off() == hours)
            site(f"key data-key {key} --endpoint {endpoint}")
            search = f"--event GenerateDataKey --since {since} --until {until} --output json"
            assert all(key in site.run(f"audit {how} {search}").stdout for how in ["query", "events"])


def test_backups_from_the_future_neither_displace_nor_hide_others(binary, tmp_path):
    with protected(binary, tmp_path) as site:
        job, blobs = site.job, []

        def store_a_key():
            blobs.append(site.encrypt(site.new_key()))
            site.until_stored()

        job("run")
        first = job.snapshots()
        start_with_clock(site, "2d")
        until_ahead(site, 48)
        job("run", "--keep-snapshot-days=1", LD_PRELOAD=shifted_clock(tmp_path, 48 * 60))
        assert job.snapshots()[:1] == first
        with job.following():
            store_a_key()
            site.regions.fault("heal")
            until_ahead(site, 0)
            store_a_key()
        blobs.append(site.encrypt(site.new_key()))
        assert job("run")["Warnings"] == []
        job("verify")

    with site.restored() as (_, app):
        assert all(decrypts(app, blob) for blob in blobs)
        assert hours_from_now(datetime.datetime.fromisoformat(app("key create")["CreationDate"])) == 0


def test_a_removal_after_a_jump_keeps_the_former_cas(binary, tmp_path):
    with protected(binary, tmp_path, "--nodes=3") as site:

        def remove_a_follower():
            wait_until(lambda: site.works(CHECK))
            follower = next(node["Node"] for node in site("cluster status")["Nodes"] if not node["Leader"])
            site(f"cluster remove {follower}")
            wait_until(lambda: site.works(CHECK))

        early = site.principal("early")
        remove_a_follower()
        site.regions.fault("skew", REGION, "--by=400d")
        wait_until(lambda: "not valid yet" in site.run("key list", status=None).stderr)
        site.regions.fault("heal")
        until_ahead(site, 0)
        remove_a_follower()
        early("key list")


def test_a_store_stays_whole_if_a_restore_follows_a_jump(binary, tmp_path):
    with protected(binary, tmp_path) as site, site.job.following():
        site.until_stored()
        site.regions.fault("skew", REGION, "--by=2d")
        until_ahead(site, 48)
        blob = site.encrypt(site.new_key())
        site.until_stored()
        site.regions.fault("heal")
        until_ahead(site, 0)
        site.new_key()
        site.until_stored()

    for _ in range(2):
        with site.restored() as (report, app):
            known_until = re.search(r"Revocations after (\S+)", str(report))[1]
            assert hours_from_now(datetime.datetime.fromisoformat(known_until)) == 0
            assert decrypts(app, blob)
            site.job("run", **{name: str(app.env[name]) for name in ["KEYWARD_ENDPOINTS", "KEYWARD_CA"]})
            site.job("verify", KEYWARD_CA=str(app.env["KEYWARD_CA"]))


@pytest.mark.integration
def test_a_region_that_0_9_0_has_left_in_the_future_gets_out(binary):
    old = subprocess.check_output([ROOT / "tests/upgrade/build-release.sh", "b3a7e88"], text=True).strip()
    with Regions(f"{old}/keyward", names=[REGION]) as regions:
        site = Site(regions, REGION)
        start_with_clock(site, "2h")
        wait_until(lambda: site.works("key list"))
        key = site("key create")["KeyId"]
        regions.fault("heal")
        regions.restart()
        names = {"AccessKeyId": "AWS_ACCESS_KEY_ID", "SecretAccessKey": "AWS_SECRET_ACCESS_KEY"}
        kms = site.aws("kms", {name: site.env[variable] for name, variable in names.items()})
        with pytest.raises(ClientError, match="Signature expired"):
            kms.list_keys()

        regions.binary = binary
        regions.restart()
        wait_until(lambda: site.works("cluster upgrade finalize --yes"))
        wait_until(lambda: succeeds(lambda: kms.encrypt(KeyId=key, Plaintext=b"served at once")))
        assert round(site("cluster reset-time")["SetBackSeconds"] / 3600) == 2
        until_ahead(site, 0)
        wait_until(lambda: site.works(CHECK))
