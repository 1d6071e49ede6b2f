"""Shows S3 with SSE-KMS in two Regions, with an unmodified boto3. `make demo-s3` runs it."""
import argparse
import itertools
import os
import pathlib
import sys
import textwrap
import time

import boto3
from botocore.exceptions import ClientError

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[1] / "tests/clients"))
from support import OTHER_REGION, REGION, Regions, ignore_aws_configuration, wait_until

BUCKET_KEY_SECONDS = 5
SMALL_OBJECTS = 200
LINE = b"quarterly results: confidential\n"
REPORT = LINE * 32_768
NAME = "report.txt"
STEPS = itertools.count(1)


def step(text):
    print(f"{next(STEPS):2}. {text}", flush=True)


def detail(text):
    for line in textwrap.wrap(text, 110, break_long_words=False, break_on_hyphens=False):
        print(f"      {line}", flush=True)


def check(condition, what):
    if not condition:
        sys.exit(f"error: the demo failed: expected that {what}")


def create_bucket(s3, kms, name, bucket_key=False):
    """Creates a key, and a bucket that encrypts with it. Returns the key's ARN."""
    key, region = kms.create_key()["KeyMetadata"]["Arn"], s3.meta.region_name
    location = {} if region == "us-east-1" else dict(CreateBucketConfiguration=dict(LocationConstraint=region))
    s3.create_bucket(Bucket=name, **location)
    default = dict(SSEAlgorithm="aws:kms", KMSMasterKeyID=key)
    s3.put_bucket_encryption(Bucket=name, ServerSideEncryptionConfiguration=dict(
        Rules=[dict(ApplyServerSideEncryptionByDefault=default, BucketKeyEnabled=bucket_key)]))
    return key


def download_error(s3, bucket):
    """Downloads and compares the report. Returns the error, or an empty string."""
    try:
        check(s3.get_object(Bucket=bucket, Key=NAME)["Body"].read() == REPORT, "the download equals the upload")
    except ClientError as error:
        return "{Code}: {Message}".format(**error.response["Error"])
    return ""


def download(s3, bucket):
    error = download_error(s3, bucket)
    check(not error, f"the download succeeds, but got {error}")


def upload_and_download(regions, s3, kms):
    key = create_bucket(s3, kms, "reports")
    check(s3.put_object(Bucket="reports", Key=NAME, Body=REPORT)["SSEKMSKeyId"] == key, "S3 uses the bucket's key")
    stored = b"".join(path.read_bytes() for path in regions.data.glob("s3/*/data/objects/**/*") if path.is_file())
    check(len(stored) > len(REPORT) and LINE not in stored, "the disk holds only ciphertext")
    step(f"uploaded s3://reports/{NAME} (1 MiB); the disk holds only ciphertext")
    detail(f"customer managed key: {key}")
    download(s3, "reports")
    step("downloaded it: the bytes are the same")
    return key


def permissions(s3, kms, key):
    iam = boto3.client("iam")
    arn = iam.create_user(UserName="reader")["User"]["Arn"]
    iam.attach_user_policy(UserName="reader", PolicyArn="arn:aws:iam::aws:policy/AmazonS3ReadOnlyAccess")
    created = iam.create_access_key(UserName="reader")["AccessKey"]
    reader = boto3.client("s3", aws_access_key_id=created["AccessKeyId"],
                          aws_secret_access_key=created["SecretAccessKey"])
    check(reader.list_objects_v2(Bucket="reports")["KeyCount"] == 1, "the reader can list the bucket")
    error = download_error(reader, "reports")
    check(all(part in error for part in ["AccessDenied", "kms:Decrypt", arn, key]), f"'{error}' explains the denial")
    step("a reader with AmazonS3ReadOnlyAccess can list the bucket, but cannot read the object")
    detail(error)

    kms.create_grant(KeyId=key, GranteePrincipal=arn, Operations=["Decrypt"])
    download(reader, "reports")
    step("with a grant for Decrypt, the reader can read it")

    kms.disable_key(KeyId=key)
    for client in [s3, reader]:
        error = download_error(client, "reports")
        check("KMS.DisabledException" in error, "nobody can read with a disabled key")
    step("disabled the key: neither the owner nor the reader can read")
    detail(error)

    kms.enable_key(KeyId=key)
    for client in [s3, reader]:
        download(client, "reports")
    step("enabled the key: both can read again")


def count_requests(regions, s3, kms):
    step(f"KMS requests for {SMALL_OBJECTS} small uploads, from `keyward usage report`")
    calls = {}
    for mode in ["without", "with"]:
        key = create_bucket(s3, kms, f"{mode}-bucket-keys", bucket_key=mode == "with")
        before, began = regions.kms_calls(key), time.monotonic()
        for number in range(SMALL_OBJECTS):
            s3.put_object(Bucket=f"{mode}-bucket-keys", Key=str(number), Body=LINE)
        calls[mode] = regions.kms_calls(key) - before
        detail(f"{mode + ' Bucket Keys':20}{calls[mode]:4}")
    check(calls["without"] >= SMALL_OBJECTS, "each upload without a Bucket Key calls KMS")
    check(0 < calls["with"] <= 1 + (time.monotonic() - began) / BUCKET_KEY_SECONDS, "S3 reuses a Bucket Key")


def disable_with_bucket_key(s3, kms):
    step(f"S3 caches a Bucket Key for each requester: for {BUCKET_KEY_SECONDS} s here, and for 300 s by default")
    detail("After you disable the key, recent readers can still read for at most that long.")
    key = create_bucket(s3, kms, "cached", bucket_key=True)
    s3.put_object(Bucket="cached", Key=NAME, Body=REPORT)
    download(s3, "cached")
    kms.disable_key(KeyId=key)
    disabled, elapsed, readable = time.monotonic(), 0, 0
    while not (error := download_error(s3, "cached")):
        check(elapsed <= BUCKET_KEY_SECONDS, "the Bucket Key expires")
        time.sleep(0.1)
        readable, elapsed = elapsed, time.monotonic() - disabled
    check("KMS.DisabledException" in error, f"'{error}' names the disabled key")
    detail(f"Disabled the key: the object stayed readable for {readable:.1f} s.")


def lose_a_region(regions):
    env = regions.env[OTHER_REGION]
    s3 = boto3.client("s3", OTHER_REGION, endpoint_url=env["AWS_ENDPOINT_URL_S3"])
    key = create_bucket(s3, boto3.client("kms", OTHER_REGION), "reports-copy")
    # Over a narrow link, a signature is valid in one Region, so the client makes the copy.
    report = boto3.client("s3").get_object(Bucket="reports", Key=NAME)["Body"].read()
    copied = s3.put_object(Bucket="reports-copy", Key=NAME, Body=report)
    check(copied["SSEKMSKeyId"] == key, "the copy has the key of its bucket")
    step(f"copied the report to {OTHER_REGION}; S3 encrypted it with a key of that Region")
    detail(key)
    regions.fault("down", REGION)
    wait_until(lambda: not regions.is_listening(REGION) and not regions.is_s3_listening(REGION))
    download(s3, "reports-copy")
    step(f"killed Keyward and S3 in {REGION}, and read the copy in {OTHER_REGION}")


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("keyward", help="the binary; keyward-s3 must be next to it")
    binary, began = parser.parse_args().keyward, time.monotonic()
    options = ["--trust-keys", "all", "--s3", "--bucket-key-seconds", str(BUCKET_KEY_SECONDS)]
    step(f"keyward dev up --regions {REGION},{OTHER_REGION} {' '.join(options)}")
    ignore_aws_configuration()
    with Regions(binary, *options) as regions:
        os.environ.update(regions.env[REGION])
        s3, kms = boto3.client("s3"), boto3.client("kms")
        key = upload_and_download(regions, s3, kms)
        permissions(s3, kms, key)
        count_requests(regions, s3, kms)
        disable_with_bucket_key(s3, kms)
        lose_a_region(regions)
    print(f"\nall steps passed in {time.monotonic() - began:.1f} s")


if __name__ == "__main__":
    main()
