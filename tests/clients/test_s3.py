"""Objects in keyward-s3 (docs/develop/s3.md): encryption, ranges, multipart uploads, checksums and the aws CLI."""
import base64
import functools
import hashlib
import io
import json
import os
import subprocess
import zlib

from parity import each
from parity.access import new_name
from parity.client import alias_name, key_id
from s3_restarts import storing_plaintext
from s3_support import DATA, LARGE, MIB, PARTS, bucket, dev, fails, key, sse
from support import AWS_CLI, OTHER_REGION, REGION, run, wait_until


def crc(polynomial, size):
    """Returns a reflected CRC. botocore computes these only with the optional package awscrt."""
    ones = (1 << 8 * size) - 1
    table = [functools.reduce(lambda n, _: n >> 1 ^ polynomial * (n & 1), range(8), byte) for byte in range(256)]

    def compute(data):
        value = ones
        for byte in data:
            value = table[value & 255 ^ byte] ^ value >> 8
        return (value ^ ones).to_bytes(size)
    return compute


DIGESTS = dict(CRC32=lambda data: zlib.crc32(data).to_bytes(4), CRC32C=crc(0x82F63B78, 4),
               CRC64NVME=crc(0x9A6C9329AC4BC9B5, 8), SHA1=lambda data: hashlib.sha1(data).digest(),
               SHA256=lambda data: hashlib.sha256(data).digest())


@functools.cache
def checksum(algorithm, data):
    return base64.b64encode(DIGESTS[algorithm](data)).decode()


def encryption(response):
    return response.get("ServerSideEncryption"), response.get("SSEKMSKeyId")


class TestEncryption:
    def test_every_name_of_a_key_works_and_responses_have_its_arn(self, dev, key):
        bucket, alias = dev.bucket(), alias_name()
        dev.kms.create_alias(AliasName=alias, TargetKeyId=key)
        for name in [key, key_id(key), alias, key.split("key/")[0] + alias]:
            responses = [dev.put(bucket, **sse(name)), dev.head(bucket), dev.s3.get_object(Bucket=bucket, Key="a")]
            assert list(map(encryption, responses)) == [("aws:kms", key)] * 3
            assert responses[2]["Body"].read() == DATA
        dev.kms.update_alias(AliasName=alias, TargetKeyId=dev.key())
        assert dev.get(bucket) == DATA

    def test_default_encryption(self, dev, bucket, key):
        [rule] = dev.s3.get_bucket_encryption(Bucket=bucket)["ServerSideEncryptionConfiguration"]["Rules"]
        assert rule["ApplyServerSideEncryptionByDefault"] == dict(SSEAlgorithm="aws:kms", KMSMasterKeyID=key)
        other = dev.key()
        assert encryption(dev.put(bucket)) == ("aws:kms", key)
        assert encryption(dev.put(bucket, "b", **sse(other))) == ("aws:kms", other)
        dev.s3.delete_bucket_encryption(Bucket=bucket)
        assert encryption(dev.put(bucket, "c")) == ("AES256", None)
        assert [dev.get(bucket, name) for name in "abc"] == [DATA] * 3

    def test_neither_the_disk_nor_the_etag_reveals_the_content(self, dev, bucket):
        secret = os.urandom(32)
        body = secret * 5000

        def is_on_disk():
            return any(secret in path.read_bytes() for path in dev.files(".") - before)

        before, md5 = dev.files(), f'"{hashlib.md5(body).hexdigest()}"'
        etags = [dev.put(bucket, name, body)["ETag"] for name in "ab"]
        etags.append(dev.put_part(dev.begin_upload(bucket), 1, body)["ETag"])
        assert len({md5, *etags}) == 4 and dev.head(bucket)["ETag"] == etags[0] and not is_on_disk()
        assert dev.put(dev.bucket(), body=body)["ETag"] == md5 and not is_on_disk()
        with storing_plaintext(dev.regions):
            assert dev.put(dev.bucket(), body=body)["ETag"] == md5 and is_on_disk()

    def test_other_kinds_of_encryption_are_rejected(self, dev, bucket, key):
        fails("NotImplemented", dev.put, bucket, ServerSideEncryption="aws:kms:dsse")
        fails("NotImplemented", dev.put, bucket, SSECustomerAlgorithm="AES256", SSECustomerKey="k" * 32)
        fails("InvalidArgument", dev.put, bucket, SSEKMSKeyId=key)
        assert dev.names(bucket) == []


class TestObjects:
    def test_sizes(self, dev, bucket):
        for size in [0, 1, *(edge + step for edge in [1 << 16, 1 << 18, MIB] for step in [-1, 0, 1])]:
            dev.put(bucket, body=LARGE[:size])
            assert dev.get(bucket) == LARGE[:size] and dev.head(bucket)["ContentLength"] == size

    def test_names_metadata_and_deletion(self, dev, bucket):
        before = dev.files()
        names = sorted(["a", "a/", "a/b", "a//b", "../x", "sp ace+%20&=?#*", "ü/日本", "n" * 1024])
        for name in names:
            dev.put(bucket, name, name.encode(), ContentType="text/plain", Metadata=dict(team="shop"))
        assert [dev.get(bucket, name).decode() for name in names] == names
        head = dev.head(bucket)
        assert (head["ContentType"], head["Metadata"]) == ("text/plain", dict(team="shop"))
        assert "ContentEncoding" not in head
        pages = dev.s3.get_paginator("list_objects_v2").paginate(Bucket=bucket, PaginationConfig=dict(PageSize=3))
        assert list(pages.search("Contents[].Key")) == names
        assert dev.names(bucket, Prefix="a/", Delimiter="/") == ["a/", "a/b"]
        fails("BucketNotEmpty", dev.s3.delete_bucket, Bucket=bucket)
        dev.s3.delete_objects(Bucket=bucket, Delete=dict(Objects=[dict(Key=name) for name in names]))
        fails("NoSuchKey", dev.get, bucket)
        dev.s3.delete_bucket(Bucket=bucket)
        fails("NoSuchBucket", dev.get, bucket)
        wait_until(lambda: dev.files() <= before)

    @each("in_parts", [False, True])
    def test_ranges(self, dev, bucket, in_parts):
        dev.put_in_parts(bucket) if in_parts else dev.put(bucket, body=LARGE)
        edge, size = len(PARTS[0]), len(LARGE)
        for first, last in [(0, 0), (65_535, 65_536), (1, MIB), (edge - 1, edge), (edge, edge), (size - 1, size + 9)]:
            response = dev.s3.get_object(Bucket=bucket, Key="a", Range=f"bytes={first}-{last}")
            assert response["ContentRange"] == f"bytes {first}-{min(last, size - 1)}/{size}"
            assert response["Body"].read() == LARGE[first:last + 1]
        assert dev.get(bucket, Range="bytes=-7") == LARGE[-7:] and dev.get(bucket, Range=f"bytes={edge}-") == DATA
        fails("InvalidRange", dev.get, bucket, Range=f"bytes={size}-")

    def test_a_large_object_is_streamed(self, dev, bucket):
        before, body = dev.regions.s3_peak_memory(), DATA * 250
        dev.put(bucket, body=io.BytesIO(body))
        assert zlib.crc32(dev.get(bucket)) == zlib.crc32(body)
        assert dev.regions.s3_peak_memory() - before < len(body) / 2
        dev.s3.delete_object(Bucket=bucket, Key="a")


class TestMultipart:
    def test_parts_in_any_order_and_replaced(self, dev, bucket, key):
        upload = dev.begin_upload(bucket)
        replaced = dev.s3.upload_part(PartNumber=7, Body=b"old", **upload)
        last, first = dev.put_part(upload, 7, PARTS[1]), dev.put_part(upload, 2, PARTS[0])
        unused = dev.put_part(upload, 9, b"x")
        assert [part["Size"] for part in dev.s3.list_parts(**upload)["Parts"]] == [*map(len, PARTS), 1]
        fails("InvalidPartOrder", dev.complete, upload, [last, first])
        fails("InvalidPart", dev.complete, upload, [first, dict(last, ETag=replaced["ETag"])])
        fails("EntityTooSmall", dev.complete, upload, [first, last, unused])
        fails("NoSuchKey", dev.get, bucket)
        done = dev.complete(upload, [first, last])
        assert encryption(done) == encryption(replaced) == ("aws:kms", key) and done["ETag"].endswith('-2"')
        assert dev.get(bucket) == LARGE

    def test_abort_removes_the_parts(self, dev, bucket):
        before, upload = dev.files(), dev.begin_upload(bucket)
        part = dev.put_part(upload, 1, DATA)
        [listed] = dev.s3.list_multipart_uploads(Bucket=bucket)["Uploads"]
        assert listed["UploadId"] == upload["UploadId"] and dev.files() - before
        dev.s3.abort_multipart_upload(**upload)
        fails("NoSuchUpload", dev.complete, upload, [part])
        wait_until(lambda: dev.files() <= before)


class TestChecksums:
    def test_the_crcs_of_this_file_have_the_published_check_values(self):
        assert DIGESTS["CRC32C"](b"123456789").hex() == "e3069283"
        assert DIGESTS["CRC64NVME"](b"123456789").hex() == "ae8b14860a799888"

    @each("algorithm", DIGESTS)
    def test_in_a_header(self, dev, bucket, algorithm):
        member, value = f"Checksum{algorithm}", checksum(algorithm, DATA)
        assert dev.put(bucket, **{member: value})[member] == value
        fails("BadDigest", dev.put, bucket, body=b"other", **{member: value})
        response = dev.s3.get_object(Bucket=bucket, Key="a", ChecksumMode="ENABLED")
        assert response[member] == dev.head(bucket, ChecksumMode="ENABLED")[member] == value
        assert response["Body"].read() == DATA

    @each("algorithm", DIGESTS)
    def test_in_a_trailer(self, dev, bucket, algorithm):
        name, value = f"x-amz-checksum-{algorithm.lower()}", checksum(algorithm, DATA)

        def put(data, trailer=f"{name}:{value}\r\n"):
            chunks = b"".join(b"%x\r\n%b\r\n" % (len(chunk), chunk) for chunk in [data[:70_000], data[70_000:]])
            return dev.fetch(*dev.signed_put(bucket, chunks + f"0\r\n{trailer}\r\n".encode(), {
                "Content-Encoding": "aws-chunked", "X-Amz-Content-SHA256": "STREAMING-UNSIGNED-PAYLOAD-TRAILER",
                "X-Amz-Trailer": name, "X-Amz-Decoded-Content-Length": str(len(data))}))

        assert put(DATA) == (200, b"")
        assert put(DATA[1:]) == (400, "BadDigest")
        assert put(DATA[1:], trailer="")[0] == 400
        assert dev.head(bucket, ChecksumMode="ENABLED")[f"Checksum{algorithm}"] == value and dev.get(bucket) == DATA

    def test_the_default_of_boto3(self, dev, bucket):
        client, sent = dev.client("s3"), {}
        client.meta.events.register("before-send", lambda request, **_: sent.update(request.headers))
        assert client.put_object(Bucket=bucket, Key="a", Body=DATA)["ChecksumCRC32"] == checksum("CRC32", DATA)
        assert sent["Content-Encoding"] == b"aws-chunked"

    def test_md5_and_the_signed_hash(self, dev, bucket):
        md5 = base64.b64encode(hashlib.md5(DATA).digest()).decode()
        sha256 = {"X-Amz-Content-SHA256": hashlib.sha256(DATA).hexdigest()}
        dev.put(bucket, ContentMD5=md5)
        assert dev.fetch(*dev.signed_put(bucket, DATA, sha256)) == (200, b"")
        fails("BadDigest", dev.put, bucket, body=b"other", ContentMD5=md5)
        assert dev.fetch(*dev.signed_put(bucket, b"other", sha256)) == (400, "XAmzContentSHA256Mismatch")
        assert dev.get(bucket) == DATA

    @each("algorithm, kind", [("CRC32", "COMPOSITE"), ("SHA256", "COMPOSITE"), ("CRC32", "FULL_OBJECT"),
                              ("CRC64NVME", "FULL_OBJECT")])
    def test_of_a_multipart_upload(self, dev, bucket, algorithm, kind):
        member = f"Checksum{algorithm}"
        upload = dev.begin_upload(bucket, ChecksumAlgorithm=algorithm, ChecksumType=kind)
        wrong = {member: checksum(algorithm, b"other")}
        parts = [dev.put_part(upload, number, part, **{member: checksum(algorithm, part)})
                 for number, part in enumerate(PARTS, 1)]
        fails("BadDigest", dev.put_part, upload, 2, DATA, **wrong)
        fails("InvalidPart", dev.complete, upload, [parts[0], parts[1] | wrong])
        if kind == "COMPOSITE":
            expected = checksum(algorithm, b"".join(map(DIGESTS[algorithm], PARTS))) + "-2"
        else:
            expected = checksum(algorithm, LARGE)
            fails("BadDigest", dev.complete, upload, parts, ChecksumType=kind, **wrong)
        assert dev.complete(upload, parts)[member] == expected
        head = dev.head(bucket, ChecksumMode="ENABLED")
        assert (head[member], head["ChecksumType"]) == (expected, kind) and dev.get(bucket) == LARGE


def test_a_copy_with_the_header_of_the_aws_cli_v2(dev, bucket):
    dev.put(bucket, "b")
    dev.s3.copy_object(CopySource=f"{bucket}/b", Bucket=bucket, Key="a", AnnotationDirective="EXCLUDE")
    assert dev.get(bucket) == DATA


def test_the_aws_cli_with_only_the_variables_of_dev_env(dev, key, tmp_path):
    options = dict(env=os.environ | dev.env, cwd=tmp_path)

    def aws(words):
        return run(AWS_CLI, *words.split(), **options)

    # The CLI transfers files of more than 8 MiB in parts.
    files, near, far = {"large": LARGE * 2, "small ü": DATA, "empty": b""}, new_name(), new_name()
    (tmp_path / "in").mkdir()
    for name, content in files.items():
        (tmp_path / "in" / name).write_bytes(content)
    aws(f"s3 mb s3://{near}")
    aws(f"s3 mb s3://{far} --region {OTHER_REGION}")
    aws(f"s3 sync in s3://{near} --sse aws:kms --sse-kms-key-id {key}")
    aws(f"s3 mv s3://{near} s3://{far} --recursive --sse aws:kms --source-region {REGION} --region {OTHER_REGION}")
    assert OTHER_REGION in dev.head(far, "large")["SSEKMSKeyId"] and dev.names(near) == []
    assert f"{len(DATA)} small ü" in aws(f"s3 ls s3://{far}")
    aws(f"s3 sync s3://{far} out")
    assert {path.name: path.read_bytes() for path in (tmp_path / "out").iterdir()} == files
    aws(f"s3 rb s3://{far} --force")

    aws(f"s3api put-object --bucket {near} --key a --body in/large --checksum-algorithm SHA256 "
        f"--server-side-encryption aws:kms --ssekms-key-id {key}")
    response = json.loads(aws(f"s3api get-object --bucket {near} --key a --range bytes=5-9 range"))
    assert encryption(response) == ("aws:kms", key) and (tmp_path / "range").read_bytes() == LARGE[5:10]
    dev.kms.disable_key(KeyId=key)
    failed = subprocess.run([AWS_CLI, "s3", "cp", f"s3://{near}/a", "copy"], capture_output=True, text=True, **options)
    assert failed.returncode and "KMS.DisabledException" in failed.stderr and not (tmp_path / "copy").exists()
