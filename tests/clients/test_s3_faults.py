"""keyward-s3 with unusable keys, damaged files, crashes and a full disk; the processes of `keyward dev up --s3`."""
import contextlib
import os
import pathlib
import shutil
import signal
import subprocess
import sys

import pytest
from botocore.exceptions import BotoCoreError, ClientError

from parity import each
from parity.client import altered
from s3_restarts import storing_plaintext
from s3_support import DATA, LARGE, MIB, PARTS, User, bucket, dev, fails, key, succeeds
from support import OTHER_REGION, REGION, ROOT, Regions, run, wait_until

DAMAGE = dict(
    first_byte=lambda data: altered(data, 0), middle_byte=lambda data: altered(data, len(data) // 2),
    last_byte=altered, one_byte_short=lambda data: data[:-1], half=lambda data: data[:len(data) // 2],
    empty=lambda data: b"")


@pytest.fixture(scope="module")
def s3_regions(binary):
    with Regions(binary, "--s3", "--bucket-key-seconds", "1") as regions:
        yield regions


def new_file(dev, write, *arguments):
    """Returns the largest file that a call creates."""
    before = dev.files()
    write(*arguments)
    return max(dev.files() - before, key=lambda path: path.stat().st_size)


def assert_unreadable(dev, bucket, content):
    """Asserts that a download fails, and has no wrong byte. The client verifies no checksum."""
    received = bytearray()
    client = dev.client("s3", response_checksum_validation="when_required", retries={"total_max_attempts": 1})
    with pytest.raises((ClientError, BotoCoreError)) as failure:
        for chunk in client.get_object(Bucket=bucket, Key="a")["Body"].iter_chunks(16_384):
            received += chunk
    if isinstance(failure.value, ClientError):
        assert failure.value.response["Error"]["Code"] == "InternalError"
    assert len(received) < len(content) and content.startswith(received)


def begin_put(dev, bucket):
    """Sends half of an object. Returns the connection, and the files that the server is writing."""
    before = dev.files(".")
    connection = dev.send(*dev.signed_put(bucket, LARGE, {"Content-Length": str(2 * len(LARGE))}))
    return connection, wait_until(lambda: dev.files(".") - before)


def test_a_key_is_disabled_and_then_deleted(dev, bucket, key):
    dev.put(bucket)
    upload = dev.begin_upload(bucket, "b")

    def assert_all_fail(code):
        fails(code, dev.get, bucket)
        fails(code, dev.put, bucket, body=b"other")
        fails(code, dev.put_part, upload, 1, b"other")

    dev.kms.disable_key(KeyId=key)
    assert_all_fail("KMS.DisabledException")
    dev.kms.enable_key(KeyId=key)
    assert dev.get(bucket) == DATA
    dev.kms.schedule_key_deletion(KeyId=key, PendingWindowInDays=7)
    assert_all_fail("KMS.KMSInvalidStateException")
    dev.regions.advance_clock(days=8)
    wait_until(lambda: not succeeds(dev.kms.describe_key, KeyId=key))
    assert_all_fail("KMS.NotFoundException")
    dev.s3.delete_object(Bucket=bucket, Key="a")
    assert dev.names(bucket) == []


def test_a_bucket_key_expires_although_it_is_in_use(dev, key):
    bucket = dev.bucket(key, bucket_key=True)
    dev.put(bucket)
    dev.get(bucket)
    dev.kms.disable_key(KeyId=key)
    for call in [dev.get, dev.put]:
        wait_until(lambda: not succeeds(call, bucket))
        fails("KMS.DisabledException", call, bucket)
    dev.kms.enable_key(KeyId=key)
    assert dev.get(bucket) == DATA


@each("kind", ["encrypted", "multipart", "unencrypted"])
def test_damaged_files_are_neither_served_nor_copied(dev, key, kind):
    write, content = (dev.put_in_parts, LARGE) if kind == "multipart" else (dev.put, DATA)
    with storing_plaintext(dev.regions) if kind == "unencrypted" else contextlib.nullcontext():
        bucket = dev.bucket(None if kind == "unencrypted" else key)
        path, far = new_file(dev, write, bucket), dev.in_region(OTHER_REGION)
    intact, targets = path.read_bytes(), [(dev, dev.bucket()), (far, far.bucket())]
    for damage in DAMAGE.values():
        path.write_bytes(damage(intact))
        assert_unreadable(dev, bucket, content)
        for user, target in targets:
            assert not succeeds(user.s3.copy_object, CopySource=f"{bucket}/a", Bucket=target, Key="a")
            assert user.names(target) == []
    path.unlink()
    assert_unreadable(dev, bucket, content)
    assert path.name in (dev.regions.data / "s3" / REGION / "server.log").read_text()
    path.write_bytes(intact)
    assert dev.get(bucket) == content


def test_the_file_of_another_object_is_not_served(dev, key):
    bucket = dev.bucket(key, bucket_key=True)
    shutil.copy(new_file(dev, dev.put, bucket, "b", DATA[::-1]), new_file(dev, dev.put, bucket))
    assert_unreadable(dev, bucket, DATA)


def test_an_interrupted_upload_keeps_the_old_object(dev, bucket):
    dev.put(bucket)
    connection, files = begin_put(dev, bucket)
    assert dev.get(bucket) == DATA
    connection.close()
    wait_until(lambda: not files & dev.files("."))
    assert dev.get(bucket) == DATA


def test_a_crash_keeps_acknowledged_writes_and_nothing_else(dev, bucket):
    dev.put(bucket)
    upload = dev.begin_upload(bucket, "b")
    connection, files = begin_put(dev, bucket)
    first, pid = dev.put_part(upload, 1, PARTS[0]), dev.regions.s3_pid()
    os.kill(pid, signal.SIGKILL)
    wait_until(lambda: not os.path.exists(f"/proc/{pid}") and succeeds(dev.names, bucket))
    connection.close()
    dev.complete(upload, [first, dev.put_part(upload, 2, PARTS[1])])
    assert dev.get(bucket) == DATA and dev.get(bucket, "b") == LARGE
    wait_until(lambda: not files & dev.files("."))


def test_a_region_serves_a_new_caller_while_the_other_is_down(dev, bucket):
    regions, far = dev.regions, dev.in_region(OTHER_REGION)
    far_bucket = far.bucket(far.key())
    dev.put(bucket)
    assert far.get(bucket) == DATA
    regions.fault("down", REGION)
    wait_until(lambda: not regions.is_s3_listening() and not regions.is_listening(REGION))
    User(regions, region=OTHER_REGION).put(far_bucket)
    assert far.get(far_bucket) == DATA
    fails("ServiceUnavailable", far.get, bucket)
    regions.fault("heal")
    wait_until(lambda: succeeds(far.get, bucket))


def test_a_server_is_paused_and_killed_with_its_region(dev):
    regions = dev.regions
    status = pathlib.Path(f"/proc/{regions.s3_pid(OTHER_REGION)}/status")
    for fault, is_stopped in [("pause", True), ("heal", False)]:
        regions.fault(fault, OTHER_REGION)
        wait_until(lambda: ("(stopped)" in status.read_text()) == is_stopped)
    regions.fault("kill", OTHER_REGION)
    wait_until(lambda: not status.exists())
    dev.in_region(OTHER_REGION)


def test_a_server_survives_the_loss_of_a_node(binary):
    with Regions(binary, "--s3", "--nodes", "3", names=[REGION]) as regions:
        dev, pid = User(regions), regions.s3_pid()
        bucket = dev.bucket(dev.key())
        dev.put(bucket)
        regions.fault("down", f"{REGION}/1")
        wait_until(lambda: not regions.is_listening(REGION) and succeeds(dev.get, bucket))
        assert regions.s3_pid() == pid


def test_a_full_disk(binary):
    with Regions(binary, names=[REGION], flag="--region") as regions, contextlib.ExitStack() as cleanup:
        disk = regions.data / "s3" / REGION / "data"
        disk.mkdir(parents=True)
        if subprocess.run(["mount", "-t", "tmpfs", "-o", "size=16m", "tmpfs", disk]).returncode:
            pytest.skip("mounting a small file system is not permitted here")
        cleanup.callback(run, "umount", "--lazy", disk)
        regions.restart(["--s3"])
        dev = User(regions)
        bucket = dev.bucket(dev.key())
        dev.put(bucket)
        # First the disk fills during an upload. Then it has no room for metadata either.
        filler = disk / "filler"
        filler.write_bytes(bytes(shutil.disk_usage(disk).free - MIB))
        assert "disk" in fails("InsufficientStorage", dev.put, bucket, body=LARGE)
        wait_until(lambda: len(dev.files()) == 1)
        with filler.open("ab") as file:
            file.write(bytes(shutil.disk_usage(disk).free))
        fails("InsufficientStorage", dev.put, bucket, body=b"other")
        assert not all(succeeds(dev.begin_upload, bucket, Metadata=dict(a="x" * 2000)) for _ in range(2000))
        assert dev.get(bucket) == DATA
        filler.unlink()
        dev.put(bucket, "b", LARGE)
        regions.restart()
        assert dev.get(bucket) == DATA and dev.get(bucket, "b") == LARGE


@each("layout", [dict(names=[REGION], flag="--region"), {}], ids=["one Region", "two Regions"])
def test_dev_up_adds_s3_keeps_it_and_leaves_no_process(binary, layout):
    with Regions(binary, **layout) as regions:
        assert "AWS_ENDPOINT_URL_S3" not in regions.env[REGION]
        regions.restart(["--s3"])
        user = User(regions, User(regions).credentials, region=regions.names[-1])
        bucket = user.bucket(user.key())
        user.put(bucket)
        regions.restart([])
        assert user.get(bucket) == DATA
        regions.kill()
        wait_until(lambda: not any(regions.is_s3_listening(name) or regions.is_listening(name)
                                   for name in regions.names))
        # A node still writes after it has closed its ports.
        wait_until(lambda: subprocess.run(["pgrep", "-f", str(regions.data)], capture_output=True).returncode == 1)


def test_dev_up_without_the_binary_creates_nothing(binary, tmp_path):
    result = subprocess.run([shutil.copy(binary, tmp_path), "dev", "up", "--s3"], cwd=tmp_path, env={},
                            capture_output=True, text=True)
    (tmp_path / os.path.basename(binary)).unlink()
    assert result.returncode == 1 and "cannot find keyward-s3" in result.stderr and "make build" in result.stderr
    assert not list(tmp_path.iterdir())


def test_the_demo(binary):
    assert "all steps passed" in run(sys.executable, "-B", ROOT / "examples/s3_demo.py", binary)
