"""The audit trail outlives its nodes (docs/govern/audit.md#the-copy)."""

import contextlib
import datetime
import hashlib
import json
import re
import shutil
import ssl

import pytest
from backup_seaweedfs import SECRET, seaweedfs
from follow_support import protected
from mock_s3 import mock_s3
from pod_fleet import grpc_ports, metric
from support import ACCOUNT, REGION, wait_until

INCOMPLETE = 7
OTHER_ACCOUNT = "444455556666"
OFFLINE = {"KEYWARD_ENDPOINTS": "", "KEYWARD_CERT": "", "KEYWARD_KEY": ""}


def now():
    return datetime.datetime.now(datetime.UTC).isoformat()


def call(site, key, count, node=None):
    """Encrypts, and returns the contexts that tell these calls apart."""
    endpoints = site.env["KEYWARD_ENDPOINTS"].split(",")
    names = [f"{now()}-{number}" for number in range(count)]
    for number, name in enumerate(names):
        endpoint = endpoints[number % len(endpoints) if node is None else node - 1]
        site(f"key encrypt {key} --context call={name} --endpoint {endpoint}")
    return names


def calls_in(output):
    events = [json.loads(line) for line in output.splitlines()]
    return [it["requestParameters"]["encryptionContext"]["call"] for it in events if it["eventName"] == "Encrypt"]


def stored(job, *options):
    return calls_in(job.call("backup", "search", "--event=Encrypt", *options, **OFFLINE).stdout)


def until_stored(job, names):
    wait_until(lambda: set(names) <= set(stored(job)))


def search(person, command="events", options="", status=None):
    result = person.run(f"audit {command} --output json --event Encrypt {options}", status=status)
    return calls_in(result.stdout), result


def pieces(job):
    return sorted(job.store.glob("audit-recent/*/*"))


@contextlib.contextmanager
def store_of(kind, job, directory):
    if kind == "directory":
        yield
    elif kind == "seaweedfs":
        with seaweedfs(directory / "seaweedfs") as bucket:
            job.env |= bucket.env | {"KEYWARD_BACKUP_STORE": "s3://bucket/eu"}
            yield
    else:
        with mock_s3() as server:
            server.is_write_once = True
            job.env |= {"KEYWARD_BACKUP_STORE": "s3://bucket/eu", "AWS_ACCESS_KEY_ID": "test"}
            job.env |= {"KEYWARD_BACKUP_S3_ENDPOINT": f"http://127.0.0.1:{server.server_port}"}
            job.env |= {"AWS_SECRET_ACCESS_KEY": SECRET}
            yield


@pytest.mark.parametrize("kind", ["directory", "write-once", pytest.param("seaweedfs", marks=pytest.mark.integration)])
def test_an_auditor_finds_the_calls_of_a_lost_node_and_of_a_lost_region(binary, tmp_path, kind):
    with contextlib.ExitStack() as stores:
        with protected(binary, tmp_path, "--nodes=3") as site:
            job = site.job
            stores.enter_context(store_of(kind, job, tmp_path))
            site("policy attach KeywardAuditor user/app")
            stranger = f"arn:aws:iam::{OTHER_ACCOUNT}:user/stranger"
            site(f"principal create {stranger} --kind user --out {tmp_path}/stranger")
            site(f"policy attach KeywardAuditor user/stranger --account {OTHER_ACCOUNT}")
            key = site.new_key()
            with job.following():
                made = call(site, key, 9)
                until_stored(job, made)
                lost = 3
                site.regions.fault("destroy", f"{REGION}/{lost}")
                found, result = search(site, status=INCOMPLETE)
                assert found == made and f"node {lost} does not respond. Its records after record" in result.stderr

                site(f"cluster remove {lost}")
                site(f"cluster ca --out {tmp_path}/ca.pem")
                made += call(site, key, 3, node=1)
                until_stored(job, made)
                for command in ["events", "query"]:
                    found, result = search(site, command, status=INCOMPLETE)
                    assert found == made and f"node {lost} is a former member. Its records after" in result.stderr
                    assert search(site, command, "--newest")[0] == made[::-1]
                # The gap begins after the first call.
                assert search(site, options="--limit 1", status=0)[0] == made[:1]
                site.run("audit verify")
                site.until_stored()
        assert stored(job) == made
        assert {it["Status"] for it in job.trails().values()} == {"intact"}

        fetched = tmp_path / "fetched"
        job("fetch", "--audit", fetched)
        assert calls_in(job.call("audit", "query", "--directory", fetched, **OFFLINE).stdout) == made
        job("fetch", "--snapshot", tmp_path / "last.snapshot")
        with site.restored(snapshot=tmp_path / "last.snapshot") as (_, auditor):
            found, result = search(auditor, status=INCOMPLETE)
            assert not found and "node 1 is a former member" in result.stderr

            job.env["KEYWARD_ENDPOINTS"] = auditor.env["KEYWARD_ENDPOINTS"]
            shutil.copy(tmp_path / auditor.env["KEYWARD_CA"], tmp_path / "ca.pem")
            with job.following():
                wait_until(lambda: search(auditor)[0] == made)
                other = auditor.person("stranger").run("audit events --output json", status=INCOMPLETE)
                assert key not in other.stdout and "CreatePrincipal" in other.stdout
            # The run has joined the pieces of the lost nodes.
            assert stored(job) == made and not pieces(job)
            job("fetch", "--audit", fetched)
            assert calls_in(job.call("audit", "query", "--directory", fetched, **OFFLINE).stdout) == made
            assert {it["Status"] for it in job.trails().values()} == {"intact"}


def test_a_quiet_region_writes_nothing_and_a_run_joins_the_pieces(binary, tmp_path):
    def polls():
        return site.run("audit query --output json --event GetAuditHeads --principal", job.arn).stdout.splitlines()

    with protected(binary, tmp_path) as site:
        job, key = site.job, site.new_key()
        with job.following():
            made = []
            for _ in range(3):
                made += call(site, key, 2)
                until_stored(job, made)
            # The job has polled for each piece, and its polls have left nothing more to copy.
            assert len(polls()) == 1 and len(pieces(job)) >= 3
            assert len(site.run("audit query --event QueryAuditTrail --principal", job.arn).stdout.splitlines()) == 1
        job("run")
        assert not pieces(job) and stored(job) == made
        assert len(list(job.store.glob("audit-labels/*/*"))) == len(list(job.store.glob("audit/*/*")))


def test_a_job_catches_up_after_its_store_was_away(binary, tmp_path):
    with protected(binary, tmp_path) as site:
        job, key = site.job, site.new_key()
        with job.following() as process:
            made = call(site, key, 1)
            until_stored(job, made)
            away = (job.store / "audit-recent").rename(tmp_path / "away")
            (job.store / "audit-recent").touch()
            made += call(site, key, 3)
            process.wait_until(lambda: "audit records are not stored" in process.output())
            (job.store / "audit-recent").unlink()
            away.rename(job.store / "audit-recent")
            until_stored(job, made)
        assert stored(job) == made and job.trails()["node-1"]["Status"] == "intact"


def test_records_that_stay_out_of_the_store_fail_the_check(binary, tmp_path):
    def is_reported():
        return "in no backup: read the errors" in site.run("cluster status --check", status=None).stderr

    with protected(binary, tmp_path) as site:
        job, key, [port] = site.job, site.new_key(), grpc_ports(site.env)
        with job.following():
            site.enable_rule()
        call(site, key, 1)
        wait_until(lambda: metric(port, "keyward_audit_unstored_seconds") > 60)
        wait_until(is_reported)
        with job.following():
            wait_until(lambda: not is_reported() and metric(port, "keyward_audit_unstored_seconds") < 60)


def test_a_search_skips_other_times_and_names_what_it_cannot_read(binary, tmp_path):
    with protected(binary, tmp_path) as site:
        job, key, periods = site.job, site.new_key(), []
        for _ in range(3):
            began, made = now(), call(site, key, 2)
            periods.append((made, f"--since={began}", f"--until={now()}"))
            job("run")
    files = sorted(job.store.glob("audit/node-1/*"))
    assert [stored(job, *period) for _, *period in periods] == [made for made, *_ in periods]

    content = files[0].read_bytes()
    files[0].write_bytes(bytes(len(content)))
    assert job.call("backup", "search", *periods[2][1:]).returncode == 0
    assert f"{files[0]} is damaged" in job.fails("search", *periods[0][1:], status=INCOMPLETE)
    files[0].write_bytes(content)

    away = files[1].rename(tmp_path / "away")
    assert "lacks the records" in job.fails("search", status=INCOMPLETE)
    assert stored(job) == periods[0][0] + periods[2][0]
    away.rename(files[1])

    # A label could hide a file from a search.
    label = max(job.store.glob("audit-labels/node-1/*"))
    first, last, _, _, size = label.name.split("-")
    label.rename(label.with_name(f"{first}-{last}-1-2-{size}"))
    assert "does not fit its label" in job.fails("verify")

    # An earlier release has written no labels.
    shutil.rmtree(job.store / "audit-labels")
    assert [stored(job, *period) for _, *period in periods] == [made for made, *_ in periods]
    assert "has no audit trail" in job.fails("search", "--from", job.store / "snapshots")


def test_a_node_near_its_reserve_removes_only_stored_records_which_auditors_still_find(binary, tmp_path):
    def restart(settings):
        config.write_text(re.sub(r"\[audit\][^[]*", f"[audit]\nsegment_bytes = 4096\n{settings}\n\n", text))
        site.freeze()
        site.start_again()

    def on_disk():
        return set(
            calls_in(site.run(f"audit query --output json --directory {site.node}/data/audit", status=None).stdout)
        )

    with protected(binary, tmp_path) as site:
        job, key, config = site.job, site.new_key(), site.node / "keyward.toml"
        text = config.read_text()
        restart("")
        old = call(site, key, 6)
        with job.following():
            until_stored(job, old)
            job("run")
        new = call(site, key, 6)
        assert on_disk() == {*old, *new}

        restart(f"reserve_bytes = {shutil.disk_usage(site.node).free * 4 // 5}")
        wait_until(lambda: not on_disk() & set(old))
        new += call(site, key, 1)
        assert on_disk() == set(new)
        found, result = search(site, status=INCOMPLETE)
        assert found == new and "no backup job with --follow answers" in result.stderr

        with job.following():
            wait_until(lambda: not on_disk() & set(new[:4]))
            for command in ["events", "query"]:
                assert search(site, command, status=0)[0] == old + new
                assert search(site, command, "--newest", status=0)[0] == (old + new)[::-1]


def test_a_record_has_the_fingerprint_of_its_certificate(binary, tmp_path):
    with protected(binary, tmp_path) as site:
        site.person(str(tmp_path / "app"))("key list")
        der = ssl.PEM_cert_to_DER_cert((tmp_path / "app.pem").read_text())
        fingerprint = hashlib.sha256(der).hexdigest()
        [issued] = site.records("CreatePrincipal", f"{ACCOUNT}:user/app")
        [used] = site.records("ListKeys", "user/app")
        assert issued["responseElements"]["fingerprint"] == fingerprint
        assert used["additionalEventData"]["keyward"]["certificateFingerprint"] == fingerprint
