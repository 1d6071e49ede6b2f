"""Details of S3's protocol, and the protocol between S3 servers."""
import json
import tomllib
from concurrent.futures import ThreadPoolExecutor

from parity.access import allow, deny, new_name
from s3_support import DATA, LARGE, PARTS, arn_of, bucket, dev, fails, key, sse, succeeds
from support import OTHER_REGION, REGION

NAMES = sorted([" a ", "a", "/a", "a//b", "a/../b", "a+b c%2F", "<&>\"'", "é/😀", "b\r\n\tc", "c?versionId=1", "é" * 512])


def pages(user, operation, expression, **request):
    paginator = user.s3.get_paginator(operation)
    return [item for item in paginator.paginate(PaginationConfig=dict(PageSize=1), **request).search(expression) if item]


def test_unusual_names_in_copies_pages_and_deletions(dev, bucket):
    for name in NAMES:
        dev.put(bucket, name, name.encode())
        dev.s3.copy_object(Bucket=bucket, Key=name, CopySource=dict(Bucket=bucket, Key=name))
    assert [dev.get(bucket, name).decode() for name in NAMES] == NAMES
    for operation in ["list_objects", "list_objects_v2"]:
        assert pages(dev, operation, "Contents[].Key", Bucket=bucket) == NAMES
        assert pages(dev, operation, "CommonPrefixes[].Prefix", Bucket=bucket, Delimiter="/", Prefix="") == ["/", "a/", "é/"]
    user = dev.user(allow("s3:DeleteObject"), dict(Effect="Deny", Action="s3:*", Resource=arn_of(bucket, "a")))
    names = NAMES + ["é" * 510 + str(number) for number in range(120)]
    response = user.s3.delete_objects(Bucket=bucket, Delete=dict(Objects=[dict(Key=name) for name in names]))
    assert [error["Key"] for error in response["Errors"]] == dev.names(bucket) == ["a"]


def test_pages_of_uploads_parts_and_buckets(dev, bucket):
    uploads = [dev.begin_upload(bucket, name) for name in ["a", "a", "b/c", "b/d", "c"]]
    ids = [upload["UploadId"] for upload in uploads]
    assert sorted(pages(dev, "list_multipart_uploads", "Uploads[].UploadId", Bucket=bucket)) == sorted(ids)
    assert pages(dev, "list_multipart_uploads", "Uploads[].Key", Bucket=bucket, Delimiter="/") == ["a", "a", "c"]
    for number in [10_000, 2, 10]:
        dev.put_part(uploads[0], number, b"")
    assert pages(dev, "list_parts", "Parts[].PartNumber", **uploads[0]) == [2, 10, 10_000]
    assert {bucket, dev.in_region(OTHER_REGION).bucket()} <= set(pages(dev, "list_buckets", "Buckets[].Name"))


def test_conditions_tags_and_parts(dev, bucket):
    with ThreadPoolExecutor(4) as pool:
        assert sum(pool.map(lambda _: succeeds(dev.put, bucket, IfNoneMatch="*", Tagging="a=b+c"), range(4))) == 1
    head = dev.head(bucket)
    fails("304", dev.get, bucket, IfNoneMatch=head["ETag"])
    fails("304", dev.get, bucket, IfModifiedSince=head["LastModified"])
    fails("PreconditionFailed", dev.get, bucket, IfMatch='"0"')
    fails("PreconditionFailed", dev.s3.delete_object, Bucket=bucket, Key="a", IfMatch='"0"')
    assert dev.s3.get_object_tagging(Bucket=bucket, Key="a")["TagSet"] == [dict(Key="a", Value="b c")]
    dev.s3.put_object_tagging(Bucket=bucket, Key="a", Tagging=dict(TagSet=[dict(Key="d", Value="")]))
    assert dev.s3.get_object_tagging(Bucket=bucket, Key="a")["TagSet"] == [dict(Key="d", Value="")]
    dev.put_in_parts(bucket)
    assert dev.get(bucket, PartNumber=2) == PARTS[1]


def test_forwarded_requests_and_their_errors(dev):
    remote = dev.in_region(OTHER_REGION)
    bucket = remote.bucket(remote.key())
    for body in [b"", LARGE]:
        dev.put(bucket, body=body)
        assert dev.get(bucket) == body and dev.head(bucket)["ContentLength"] == len(body)
    fails("304", dev.get, bucket, IfNoneMatch="*")
    for _ in range(5):
        fails("KMS.NotFoundException", dev.put, bucket, body=LARGE, ServerSideEncryption="aws:kms", SSEKMSKeyId="alias/none")
    fails("BucketAlreadyExists", dev.s3.create_bucket, Bucket=bucket)
    fails("NoSuchBucket", dev.put, new_name())


def test_a_peer_reads_only_what_a_caller_has_asked_to_copy(dev, bucket):
    directory = dev.regions.data / "s3" / REGION
    config = next(config for file in directory.glob("*.toml") if "peers" in (config := tomllib.loads(file.read_text())))
    secret = (directory / config["peers"][OTHER_REGION]["secret_file"]).read_text().strip()
    peer = json.dumps(dict(region=OTHER_REGION, source_ip="127.0.0.1", purpose="ReadSource"))
    dev.put(bucket)

    def read(user, signed, changed):
        *request, headers = user.signed_put("target", b"", signed)
        return user.fetch(*request, {**headers, "x-keyward-peer": peer, "x-keyward-peer-secret": secret, **changed})

    source = {"x-amz-copy-source": f"{bucket}/a"}
    assert read(dev, source, {}) == (200, DATA)
    assert read(dev, source, {"x-keyward-peer-secret": secret[1:]}) == (403, "AccessDenied")
    assert read(dev, {"x-amz-copy-source": f"{bucket}/b"}, source) == (403, "SignatureDoesNotMatch")
    assert read(dev, {}, source) == (403, "AccessDenied")
    assert read(dev, {}, {}) == (400, "InvalidArgument")
    for action in ["s3:*", "kms:*"]:
        assert read(dev.user(allow(action)), source, {}) == (403, "AccessDenied")


def test_a_completion_can_be_repeated_until_the_object_is_replaced(dev, bucket, key):
    dev.set_policy(bucket, deny("s3:PutObject", arn_of(bucket, "*"), to="*",
                                Null={"s3:x-amz-server-side-encryption": "true"}))
    upload = dev.begin_upload(bucket, Metadata=dict(note="a\ttab"), **sse(key))
    parts = [dev.put_part(upload, 1, DATA)]
    assert dev.complete(upload, parts)["ETag"] == dev.complete(upload, parts)["ETag"]
    for other in [dict(PartNumber=2), dict(ETag='"00"')]:
        fails("NoSuchUpload", dev.complete, upload, [parts[0] | other])
    dev.s3.delete_bucket_policy(Bucket=bucket)
    dev.put_in_parts(bucket)
    fails("NoSuchUpload", dev.complete, upload, parts)


def test_markup_in_a_key_does_not_delete_another_object(dev, bucket):
    dev.put(bucket)
    for key, status in [("a<![CDATA[.tmp]]>", 400), ("a<!-- -->.tmp", 400), ("a<?x?>.tmp", 400), ("a.tmp", 200)]:
        body = f'<?xml version="1.0"?><Delete><Object><Key>{key}</Key></Object></Delete>'.encode()
        assert dev.fetch(*dev.signed("POST", f"{bucket}?delete=", body))[0] == status
    assert dev.names(bucket) == ["a"]
