"""Measures what SSE-KMS costs in keyward-s3, and what Bucket Keys save. Fails if a target is missed.

curl transfers the large objects with presigned URLs, because a client in Python would be slower than the server.
As in S3, only an unencrypted upload computes an MD5 for its ETag. So an encrypted upload can be the faster one.
"""
import argparse
import collections
import os
import pathlib
import statistics
import sys
import time
from concurrent.futures import ThreadPoolExecutor

import boto3
from botocore.config import Config

import figures

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[1] / "tests/clients"))
from s3_restarts import storing_plaintext
from support import REGION, Regions, ignore_aws_configuration, run

OBJECT_MIB = 64
RATIO_MIN, MEMORY_MB_MAX, SAVING_MIN = 0.8, 100, 0.99


def report(name, text, target, is_met):
    figures.append(name, text, f"{target}: {'met' if is_met else 'NOT MET'}")
    print(f"  {text} (target: {target}): {'ok' if is_met else 'MISSED'}", flush=True)
    return is_met


def cpu_seconds(pid):
    fields = pathlib.Path(f"/proc/{pid}/stat").read_text().rsplit(")", 1)[1].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def transfer(s3, operation, bucket, file):
    """Returns the throughput of one request in MiB/s, without the TLS handshake."""
    url = s3.generate_presigned_url(operation, dict(Bucket=bucket, Key="large"))
    upload = ["--upload-file", file] if operation == "put_object" else []
    connected, ended, sent, received = map(float, run(
        "curl", "--disable", "--silent", "--show-error", "--fail", "--http1.1", "--noproxy", "*",
        "--cacert", os.environ["AWS_CA_BUNDLE"], "--output", os.devnull, *upload, url,
        "--write-out", "%{time_appconnect} %{time_total} %{size_upload} %{size_download}").split())
    assert sent + received == OBJECT_MIB << 20
    return OBJECT_MIB / (ended - connected)


def throughput(regions, s3, key, rounds):
    content, file = os.urandom(OBJECT_MIB << 20), regions.data.with_name("large")
    file.write_bytes(content)
    os.sync()
    buckets = ["unencrypted", "sse-kms"]
    for operation in ["put_object", "get_object"]:
        print(f"{operation} of {OBJECT_MIB} MiB, medians of {rounds} interleaved rounds", flush=True)
        rates, cpu = collections.defaultdict(list), collections.Counter()
        for bucket in buckets:
            transfer(s3, operation, bucket, file)
        for number in range(rounds):
            for bucket in buckets if number % 2 else reversed(buckets):
                cpu[bucket] -= cpu_seconds(regions.s3_pid())
                rates[bucket].append(transfer(s3, operation, bucket, file))
                cpu[bucket] += cpu_seconds(regions.s3_pid())
        for bucket in buckets:
            print(f"  {bucket:12}{statistics.median(rates[bucket]):6.0f} MiB/s, "
                  f"{cpu[bucket] / rounds * 1000:4.0f} ms of the server's CPU on average")
        ratio = statistics.median(ours / base for ours, base in zip(rates["sse-kms"], rates["unencrypted"]))
        yield report(f"{operation} of {OBJECT_MIB} MiB, throughput", f"{ratio:.2f} x",
                     f"at least {RATIO_MIN}", ratio >= RATIO_MIN)
    for bucket, expected in zip(buckets, [None, key]):
        response = s3.get_object(Bucket=bucket, Key="large")
        assert response.get("SSEKMSKeyId") == expected and response["Body"].read() == content


def kms_requests(regions, s3, key, objects):
    print(f"KMS requests to write and read {objects:,} objects of 1 KiB", flush=True)

    def count(bucket):
        def round_trip(number):
            body = os.urandom(1024)
            s3.put_object(Bucket=bucket, Key=str(number), Body=body)
            assert s3.get_object(Bucket=bucket, Key=str(number))["Body"].read() == body

        before, began = regions.kms_calls(key), time.monotonic()
        with ThreadPoolExecutor(4) as pool:
            for done, _ in enumerate(pool.map(round_trip, range(objects))):
                if sys.stdout.isatty():
                    print(f"  {bucket:12}{done / objects:4.0%}", end="\r", flush=True)
        calls = regions.kms_calls(key) - before
        print(f"  {bucket:12}{calls:7,} in {time.monotonic() - began:.0f} s", flush=True)
        return calls

    without = count("sse-kms")
    saving = 1 - count("bucket-keys") / without
    return report("KMS requests with Bucket Keys", f"{saving:.2%} fewer",
                  f"at least {SAVING_MIN:.0%}", saving >= SAVING_MIN)


def main():
    parser = argparse.ArgumentParser(description=__doc__, epilog="example: %(prog)s target/release/keyward")
    parser.add_argument("keyward", help="the binary; keyward-s3 must be next to it")
    parser.add_argument("--rounds", type=int, default=21, help="transfers of each kind (default: %(default)s)")
    parser.add_argument("--objects", type=int, default=10_000, help="small objects (default: %(default)s)")
    arguments = parser.parse_args()
    ignore_aws_configuration()
    with Regions(arguments.keyward, "--s3", names=[REGION]) as regions, storing_plaintext(regions):
        os.environ.update(regions.env[REGION])
        s3 = boto3.client("s3", config=Config(signature_version="s3v4"))
        key = boto3.client("kms").create_key()["KeyMetadata"]["Arn"]
        for bucket in ["unencrypted", "sse-kms", "bucket-keys"]:
            s3.create_bucket(Bucket=bucket, CreateBucketConfiguration=dict(LocationConstraint=REGION))
            if bucket != "unencrypted":
                rule = dict(ApplyServerSideEncryptionByDefault=dict(SSEAlgorithm="aws:kms", KMSMasterKeyID=key),
                            BucketKeyEnabled=bucket == "bucket-keys")
                s3.put_bucket_encryption(Bucket=bucket, ServerSideEncryptionConfiguration=dict(Rules=[rule]))
        results = [*throughput(regions, s3, key, arguments.rounds), kms_requests(regions, s3, key, arguments.objects)]
        print("peak resident memory of keyward-s3")
        memory = regions.s3_peak_memory() / 1e6
        results.append(report("peak memory of keyward-s3", f"{memory:.0f} MB",
                              f"below {MEMORY_MB_MAX} MB", memory < MEMORY_MB_MAX))
    figures.finish()
    if not all(results):
        sys.exit(f"error: {results.count(False)} target(s) missed")


if __name__ == "__main__":
    main()
