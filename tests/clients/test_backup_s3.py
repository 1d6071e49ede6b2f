"""`keyward backup` with S3: keyward-s3, a store with faults, and SeaweedFS."""

import concurrent.futures
import json
import socket
import ssl

import boto3
import botocore.config
import pytest
from backup_seaweedfs import SECRET, Bucket, seaweedfs
from backup_support import Job, with_old_records
from follow_support import decrypts, protected
from mock_s3 import error, mock_s3
from support import OTHER_REGION, REGION, Regions, run, wait_until
from test_access_commands import IAM


@pytest.fixture
def job(s3_regions, tmp_path):
    job = Job(s3_regions, tmp_path)
    job.env |= {"KEYWARD_BACKUP_STORE": "s3://bucket/a b+c&d/eu/", "TMPDIR": str(tmp_path)}
    job.env |= {"AWS_ACCESS_KEY_ID": "test", "AWS_SECRET_ACCESS_KEY": SECRET}
    return job


@pytest.fixture
def store(job):
    with mock_s3() as store:
        job.env["KEYWARD_BACKUP_S3_ENDPOINT"] = f"http://127.0.0.1:{store.server_port}"
        yield store


def client(job):
    return boto3.client(
        "s3",
        endpoint_url=job.env["KEYWARD_BACKUP_S3_ENDPOINT"],
        region_name=job.env.get("KEYWARD_BACKUP_S3_REGION", "us-east-1"),
        aws_access_key_id=job.env["AWS_ACCESS_KEY_ID"],
        aws_secret_access_key=job.env["AWS_SECRET_ACCESS_KEY"],
        verify=job.env.get("KEYWARD_BACKUP_S3_CA"),
        config=botocore.config.Config(retries={"total_max_attempts": 1}),
    )


def check_real_store(regions, job, bucket):
    job.env["KEYWARD_BACKUP_STORE"] = f"s3://{bucket}/a b+c&d/eu/"
    client(job).put_object(Bucket=bucket, Key="a b+c&d/eu/snapshots/notes", Body=b"foreign")
    job("run")
    report = job("run", "--keep-snapshots", 1)
    assert report["DeletedSnapshots"] == 1 and report["AuditRecords"] > 0
    assert job.trails()["node-1"]["Unprotected"] == 0
    name = job("fetch", "--snapshot", "fetched", "--audit", "trails")["Name"]
    stored = client(job).get_object(Bucket=bucket, Key=f"a b+c&d/eu/snapshots/{name}")["Body"].read()
    assert stored == (job.directory / "fetched").read_bytes()
    assert client(job).get_object(Bucket=bucket, Key="a b+c&d/eu/snapshots/notes")["Body"].read() == b"foreign"
    assert not list(job.directory.glob("keyward-backup-*"))
    assert "check the credentials" in job.fails("run", AWS_SECRET_ACCESS_KEY="wrong")
    assert "check the credentials" in job.fails("list", AWS_ACCESS_KEY_ID="AKIAIOSFODNN7EXAMPLE")
    for command in ["run", "list", "verify"]:
        assert "create the bucket" in job.fails(command, KEYWARD_BACKUP_STORE="s3://no-such-bucket")
    before = keys_in(job)
    with job.following():
        regions.keyward("key", "create")
        wait_until(lambda: keys_in(job) == before + 1)
    assert job("run", "--keep-snapshots", 1)["DeletedParts"] > 0


def keys_in(job, *options):
    """Returns the number of keys in the newest state of the store."""
    (job.directory / "newest").unlink(missing_ok=True)
    job("fetch", "--snapshot", "newest", *options)
    return json.loads(job.call("snapshot", "show", "newest").stdout)["Keys"]


def test_keyward_s3_in_another_region(s3_regions, job):
    other = s3_regions.env[OTHER_REGION]
    job.env |= {name: other[name] for name in ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"]}
    job.env |= {"KEYWARD_BACKUP_S3_ENDPOINT": other["AWS_ENDPOINT_URL_S3"], "KEYWARD_BACKUP_S3_REGION": OTHER_REGION}
    job.env["KEYWARD_BACKUP_S3_CA"] = other["AWS_CA_BUNDLE"]
    client(job).create_bucket(Bucket="scheduled-backups")
    check_real_store(s3_regions, job, "scheduled-backups")
    assert "dependent-store" not in s3_regions.keyward("risk", "list")


def test_a_bucket_in_the_regions_own_s3_server_is_a_risk(binary, tmp_path):
    with Regions(binary, "--s3") as regions:
        job, own = Job(regions, tmp_path), regions.env[REGION]
        job.env |= {name: own[name] for name in ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"]}
        job.env |= {"KEYWARD_BACKUP_S3_ENDPOINT": own["AWS_ENDPOINT_URL_S3"], "KEYWARD_BACKUP_S3_REGION": REGION}
        job.env |= {"KEYWARD_BACKUP_S3_CA": own["AWS_CA_BUNDLE"], "KEYWARD_BACKUP_STORE": "s3://own-backups"}
        client(job).create_bucket(Bucket="own-backups")
        job("run")
        assert "dependent-store" in regions.keyward("risk", "list")


@pytest.mark.integration
def test_seaweedfs(s3_regions, job, tmp_path):
    with seaweedfs(tmp_path / "seaweedfs") as bucket:
        job.env |= bucket.env
        check_real_store(s3_regions, job, "bucket")


@pytest.fixture(params=["imitation", pytest.param("seaweedfs", marks=pytest.mark.integration)])
def versioned(request, tmp_path):
    """A bucket with versioning."""
    if request.param == "seaweedfs":
        with seaweedfs(tmp_path / "seaweedfs") as bucket:
            bucket.keep_versions()
            yield bucket
    else:
        with mock_s3() as server:
            yield Imitation(server, tmp_path / "credentials")


class Imitation(Bucket):
    def __init__(self, server, credentials):
        super().__init__(f"http://127.0.0.1:{server.server_port}", credentials)
        self.server = server

    def overwrite_and_delete(self, text):
        for name in [name for name in self.server.objects if text in name]:
            self.server.versions[name] += [b"ransom", None]


def test_a_bucket_that_demands_encryption(job, store):
    header = "x-amz-server-side-encryption"
    store.demanded = {header: "aws:kms", f"{header}-aws-kms-key-id": "alias/backups"}
    assert "pass --s3-sse" in job.fails("run")
    assert "needs --s3-sse aws:kms" in job.fails("run", "--s3-sse-key=alias/backups", status=2)
    job("run", "--s3-sse=aws:kms", "--s3-sse-key=alias/backups")


def test_deleted_and_overwritten_objects_are_read_from_their_versions(s3_regions, job, versioned):
    job.env |= versioned.env
    with job.following():
        count = keys_in(job) + 1
        s3_regions.keyward("key", "create")
        wait_until(lambda: keys_in(job) == count)
    for folder in ["/changes/", "/snapshots/"]:
        versioned.overwrite_and_delete(folder)
        assert "pass --s3-versions" in job.fails("fetch", "--snapshot", "hidden")
        assert keys_in(job, "--s3-versions") == count
    job("verify", "--s3-versions")
    assert "only for commands that read" in job.fails("run", "--s3-versions", status=2)


def test_two_histories_are_restored_from_a_bucket_also_after_all_was_deleted(binary, versioned, tmp_path):
    with protected(binary, tmp_path) as site:
        site.job.env |= versioned.env
        site(f"principal create {IAM}:user/dismissed --kind user --out {tmp_path}/dismissed")
        site(f"snapshot save {tmp_path}/early")
        with site.job.following():
            site.enable_rule()
            site(f"principal disable {IAM}:user/dismissed")
            blobs = [site.encrypt(site.new_key())]
        (end,) = site.job.snapshots()
        site.restore(tmp_path / "early")
        site.job.run_unmerged()
        with site.job.following("--keep-snapshots=1"):
            site.enable_rule()
            blobs.append(site.encrypt(site.new_key()))

    def assert_restores(*options):
        with site.restored(" ".join(["--refuse-losses", *versioned.options, *options]), versioned.url) as (report, app):
            assert (report["Verdict"], report["HistoriesMerged"]) == ("complete", [end])
            assert all(decrypts(app, blob) for blob in blobs)
            assert "is disabled" in app.person("dismissed").fails("key decrypt", stdin=blobs[0], status=None)

    # The delete markers of retention hide nothing that a restore needs.
    assert len(site.job.snapshots()) == 2
    assert_restores()
    versioned.overwrite_and_delete("eu/")
    assert "pass --s3-versions" in site.job.fails("restore", "--recovery-key", site.recovery_key)
    assert_restores("--s3-versions")


def test_a_check_for_deleted_objects_that_fails_has_not_passed(job, store):
    job("run")
    newest = job("run")["Snapshot"].removeprefix("s3://bucket/")
    store.versions[newest].append(None)
    store.no_versions = error(503, "SlowDown")
    assert "SlowDown" in job.fails("fetch", "--snapshot", "throttled")
    store.no_versions = error(403, "AccessDenied")
    assert "not checked for deleted objects" in job.call("backup", "fetch", "--snapshot", "denied").stderr
    store.no_versions = error(501, "NotImplemented")
    assert job.call("backup", "fetch", "--snapshot", "unversioned").stderr == ""


def test_versions_are_not_listed_again_for_each_part(s3_regions, job, store):
    def listings(*options):
        before = store.listings
        keys_in(job, *options)
        return store.listings - before

    with job.following():
        for count in range(keys_in(job) + 1, keys_in(job) + 13):
            s3_regions.keyward("key", "create")
            wait_until(lambda count=count: keys_in(job) == count)
    assert listings("--s3-versions") <= listings()


def test_a_bucket_that_forbids_replacing_objects(s3_regions, job, store):
    store.is_write_once = True
    for _ in range(5):
        s3_regions.keyward("key", "create")
        assert job("run")["Problems"] == []
    assert all(len(versions) == 1 for versions in store.versions.values())
    assert [(trail["Status"], trail["Unprotected"]) for trail in job.trails().values()] == [("intact", 0)]
    store.is_write_once = False
    job("run")
    job("run")
    assert all(len([it for it in versions if it is not None]) == 1 for versions in store.versions.values())
    assert len([name for name in store.objects if "/manifests/0" in name]) == 9


def test_archived_objects_of_earlier_runs_do_not_stop_retention(job, store):
    for _ in range(2):
        job("run")
    earlier = {name for name in store.objects if "/snapshots/" in name or "/audit/" in name}
    job("run")
    store.archived = earlier
    report = job("run", "--keep-snapshots=1", "--keep-audit-days=1")
    assert report["Problems"] == [] and len(job.snapshots()) == 1


def test_a_store_that_rejects_conditions_with_status_400(job, store):
    store.has_conditions, store.no_conditions = False, error(400, "NotImplemented")
    job("run")
    assert len(job.snapshots()) == 1


def test_a_job_catches_up_after_throttling(s3_regions, job, store):
    with job.following():
        count, store.is_throttling = keys_in(job) + 1, True
        s3_regions.keyward("key", "create")
        wait_until(lambda: "SlowDown" in job.log.read_text())
        assert json.loads(s3_regions.keyward("backup", "status", "--output=json"))["UnstoredMaterials"] == 1
        store.is_throttling = False
        wait_until(lambda: keys_in(job) == count)


def test_two_runs_at_once_share_a_bucket(job, store):
    with concurrent.futures.ThreadPoolExecutor() as pool:
        for _ in range(2):
            assert [report["Problems"] for report in pool.map(job, ["run", "run"])] == [[], []]
    assert list(job.trails()) == ["node-1"]


def test_requests_are_repeated_and_lists_have_pages(job, store):
    store.faults["GET"] += [(503, "<Error><Code>SlowDown</Code></Error>")]
    # The second object is the snapshot.
    store.faults["PUT"] += [None, "lost"]
    job("run")
    store.has_conditions = False
    job("run")
    job("run")
    assert len(job.snapshots()) == 3
    store.faults["GET"] += [None, None, "cut"]
    job("fetch", "--snapshot", "fetched")
    assert not any(store.faults.values())
    for name, file in store.objects.items():
        if name.endswith(".jsonl.gz"):
            store.versions[name][-1] = with_old_records(file)
    # The store calls every file old. The next run needs the newest one, so that is not even read.
    report = job("run", "--keep-audit-days", 1)
    assert report["DeletedAuditFiles"] == 3 and "younger than the file" not in str(report["Warnings"])
    job("run")
    assert list(job.trails()) == ["node-1"]


def test_a_snapshot_that_was_not_stored_deletes_nothing_and_is_not_the_last_backup(s3_regions, job, store):
    def reports():
        found = s3_regions.keyward("audit", "query", "--event", "RecordBackup", "--principal", job.arn)
        return found.count("RecordBackup")

    job("run")
    before = job.snapshots()
    wait_until(lambda: job.trails("--online")["node-1"]["NotCopied"] > 0)
    store.faults["PUT"] += [(403, "<Error><Code>AccessDenied</Code><Message>quota</Message></Error>")]
    assert "no snapshot was stored" in job.fails("run", "--keep-snapshots", 1)
    assert job.snapshots() == before and reports() == 1
    assert job("list")["Trails"][0]["Files"] == 2


@pytest.mark.parametrize(
    ("response", "message"),
    [
        ((200, "<html>a web server</html>"), "not a list of objects"),
        ((200, "<R><IsTruncated>true</IsTruncated></R>"), "has no next page"),
        ((301, "<Error><Code>PermanentRedirect</Code></Error>"), "--s3-region"),
        ((403, "<Error><Code>RequestTimeTooSkewed</Code></Error>"), "clock"),
        ((400, f"<Error><Code>InvalidToken</Code><Message>{SECRET}</Message></Error>"), "[secret]"),
        ((404, "not found"), "404 Not Found"),
    ],
)
def test_each_response_gets_a_clear_error(job, store, response, message):
    store.faults["GET"].append(response)
    output = job.fails("list")
    assert message in output and SECRET not in output


def test_a_store_that_is_silent_or_unreachable(job, store):
    store.faults["GET"].append("silent")
    assert job("list", KEYWARD_TIMEOUT="1")["Snapshots"] == []
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        output = job.fails("list", KEYWARD_BACKUP_S3_ENDPOINT=f"http://127.0.0.1:{closed.getsockname()[1]}")
    assert "the store is unreachable" in output and "Connection refused" in output


def test_the_certificate_of_the_store_is_checked(job, tmp_path):
    request = ["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes"]
    run(*request, "-subj", "/CN=ca", "-keyout", "s3-ca.key", "-out", "s3-ca.pem", cwd=tmp_path)
    extensions = ["-addext", "subjectAltName=IP:127.0.0.1", "-addext", "basicConstraints=CA:FALSE"]
    signer = ["-CA", "s3-ca.pem", "-CAkey", "s3-ca.key"]
    run(*request, *extensions, *signer, "-subj", "/CN=s3", "-keyout", "s3.key", "-out", "s3.pem", cwd=tmp_path)
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(tmp_path / "s3.pem", tmp_path / "s3.key")
    with mock_s3(tls) as store:
        job.env["KEYWARD_BACKUP_S3_ENDPOINT"] = f"https://127.0.0.1:{store.server_port}"
        for options in [
            [],
            ["--s3-ca", "ca.pem"],
            ["--s3-ca", "s3-ca.pem", "--s3-endpoint", f"https://localhost:{store.server_port}"],
        ]:
            assert "the store's certificate is not trusted" in job.fails("list", *options)
        assert not store.headers
        assert job("run", "--s3-ca", "s3-ca.pem")["Snapshot"].startswith("s3://bucket/a b+c&d/eu/snapshots/")


def test_credentials_come_from_a_file_or_the_environment(job, store, tmp_path):
    assert "has no credentials" in job.fails("list", status=2, AWS_ACCESS_KEY_ID="", HOME=str(tmp_path))
    assert not store.headers
    profiles = "[default]\r\naws_access_key_id = first\r\naws_secret_access_key = x\r\n"
    profiles += "[job]\r\naws_access_key_id=second\r\naws_secret_access_key=y\r\naws_session_token=token==\r\n"
    (tmp_path / "credentials").write_text(profiles)
    job("list", "--s3-credentials", "credentials")
    assert "Credential=first/" in store.headers[-1]["authorization"]
    job("list", KEYWARD_BACKUP_S3_CREDENTIALS="credentials", AWS_PROFILE="job")
    assert "Credential=second/" in store.headers[-1]["authorization"]
    assert store.headers[-1]["x-amz-security-token"] == "token=="
    assert "profile 'none'" in job.fails("list", "--s3-credentials", "credentials", status=2, AWS_PROFILE="none")


def test_wrong_settings_are_rejected_before_any_request(job, store):
    host = f"127.0.0.1:{store.server_port}"
    for options, message in [
        (["--s3-endpoint", host], "must be https://"),
        (["--s3-endpoint", f"http://{host}/bucket"], "without the bucket"),
        (["--s3-endpoint", f"http://user:{SECRET}@{host}"], "must be https://"),
        (["--s3-endpoint", "http://127.0.0.1:99999"], "must be https://"),
        # This address is not loopback, but a connection to it would stay on this machine.
        (["--s3-endpoint", f"http://0.0.0.0:{store.server_port}"], "has no TLS"),
        (["--s3-region", "a/b"], "--s3-region must be"),
        (["--from", "s3://"], "3 to 63"),
        (["--from", "s3://bucket/a/../b"], "no part that is . or .."),
    ]:
        output = job.fails("list", *options, status=2)
        assert message in output and SECRET not in output
    assert not store.headers


def test_a_job_that_was_down_until_its_last_objects_were_archived_goes_on(job, store):
    for _ in range(2):
        job("run")
    store.archived = {name for name in store.objects if "/snapshots/" in name or "/audit/" in name}
    # One run may report it.
    job.call("backup", "run")
    report = job("run", "--keep-snapshots=1")
    assert report["AuditRecords"] > 0 and len(job.snapshots()) == 1
