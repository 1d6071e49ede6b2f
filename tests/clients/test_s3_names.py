"""Names, headers and settings as keyward-s3 reads and writes them (docs/develop/s3.md)."""

import urllib.parse
from xml.etree import ElementTree

import pytest
from botocore.exceptions import ClientError
from parity import each
from parity.access import allow
from s3_support import DATA, User, arn_of, fails
from support import ACCOUNT, OTHER_REGION


@pytest.fixture(scope="module")
def dev(s3_regions):
    return User(s3_regions)


@pytest.fixture
def bucket(dev):
    return dev.bucket()


def fill(dev, bucket, names):
    """Stores each name as the content of its object."""
    for name in names:
        dev.put(bucket, name, name.encode())


def exchange(dev, method, path, body=b"", headers=()):
    response = dev.send(*dev.signed(method, path, body, headers)).getresponse()
    return response, response.read()


def texts(body, tag):
    return [element.text for element in ElementTree.fromstring(body).iterfind(f".//{{*}}{tag}")]


def deletion(bucket, *keys):
    objects = "".join(f"<Object><Key>{key}</Key></Object>" for key in keys)
    return "POST", f"{bucket}?delete=", f"<Delete>{objects}</Delete>".encode()


SOURCES = {
    "x+y": "x y",
    "x%20y": "x y",
    "x%2By": "x+y",
    "x%252By": "x%2By",
    "x+y?versionId=null": "x y",
    "%C3%BC%2f%3F": "ü/?",
    "ü/%3F": "ü/?",
}


@each("route", ["local", "forwarded", "from another Region"])
def test_the_source_of_a_copy(dev, route):
    far = dev.in_region(OTHER_REGION)
    source, target = (dev if route == "local" else far).bucket(), (far if route == "forwarded" else dev).bucket()
    fill(dev, source, set(SOURCES.values()))
    for number, (spelling, name) in enumerate(SOURCES.items()):
        *request, headers = dev.signed_put(
            target, b"", {"x-amz-copy-source": f"{'/' * (number % 2)}{source}/{spelling}"}
        )
        assert dev.fetch(*request, {header: value.encode() for header, value in headers.items()})[0] == 200
        assert dev.get(target).decode() == name
    upload = dev.begin_upload(target)
    _, body = exchange(
        dev,
        "PUT",
        f"{target}/a?partNumber=1&uploadId={upload['UploadId']}",
        headers={"x-amz-copy-source": f"{source}/x+y"},
    )
    dev.complete(upload, [{"PartNumber": 1, "ETag": texts(body, "ETag")[0]}])
    assert dev.get(target) == b"x y"


def test_the_source_that_is_copied_is_the_one_that_is_authorized(dev, bucket):
    fill(dev, bucket, ["x y", "x+y"])
    user = dev.user(allow("s3:PutObject"), allow("s3:GetObject", arn_of(bucket, "x+y")))
    for spelling, status in [("x+y", 403), ("x%2By", 200)]:
        assert user.fetch(*user.signed_put(bucket, b"", {"x-amz-copy-source": f"{bucket}/{spelling}"}))[0] == status


def test_an_ambiguous_source_is_rejected(dev, bucket):
    fill(dev, bucket, ["100%", "b", "b?c"])
    for spelling, code in [
        ("100%", "InvalidArgument"),
        ("b?c", "InvalidArgument"),
        ("%FF", "InvalidArgument"),
        ("b%00", "InvalidArgument"),
        ("", "InvalidArgument"),
        ("b?versionId=1", "NotImplemented"),
    ]:
        assert dev.fetch(*dev.signed_put(bucket, b"", {"x-amz-copy-source": f"{bucket}/{spelling}"}))[1] == code


def test_a_plus_in_a_path_or_a_query_is_a_space(dev, bucket):
    fill(dev, bucket, ["x y", "x+y"])

    def respelled(operation, spelling, **request):
        url = dev.s3.generate_presigned_url(operation, dict(Bucket=bucket, **request))
        return dev.fetch("GET", url.replace("x%20y", spelling))

    assert respelled("get_object", "x+y", Key="x y") == (200, b"x y")
    assert respelled("get_object", "x%2y", Key="x y") == (400, "InvalidURI")
    _, body = respelled("list_objects_v2", "x+y", Prefix="x y")
    assert list(map(urllib.parse.unquote_plus, texts(body, "Key"))) == ["x y"]


def test_white_space_survives_xml(dev, bucket):
    names = sorted(["a\r", "a\r\n", "a\n", "a\t", " ", "a\x7f\x85\u2028", "a&#13;"])
    fill(dev, bucket, names)
    assert texts(exchange(dev, "GET", bucket)[1], "Key") == names
    listed = exchange(dev, "GET", f"{bucket}?delimiter=%0A&marker=%0D&prefix=a%0D")[1]
    assert (texts(listed, "Prefix"), texts(listed, "Marker")) == (["a\r", "a\r\n"], ["\r"])
    assert dev.s3.create_multipart_upload(Bucket=bucket, Key="a\r")["Key"] == "a\r"
    request = {"Bucket": bucket, "Delete": {"Objects": [{"Key": name} for name in names]}}
    assert [error["Key"] for error in dev.user().s3.delete_objects(**request)["Errors"]] == names
    assert [deleted["Key"] for deleted in dev.s3.delete_objects(**request)["Deleted"]] == names
    assert dev.names(bucket) == []


def test_references_and_line_ends_in_a_deletion(dev, bucket):
    spellings = {
        "&#x1F600;": "😀",
        "&#252;": "ü",
        "&#60;b&#x3E;": "<b>",
        "&#38;lt;": "&lt;",
        "&amp;#65;": "&#65;",
        "c\r\n": "c\n",
        "d&#13;\n": "d\r\n",
    }
    others = ["<", "A", "c\r\n", "d\n"]
    fill(dev, bucket, [*spellings.values(), *others])
    assert texts(dev.fetch(*dev.signed(*deletion(bucket, *spellings)))[1], "Key") == list(spellings.values())
    assert dev.names(bucket) == others


def test_a_key_that_xml_cannot_hold(dev, bucket):
    name = "a\x01\x1b\uffff"
    upload = dev.begin_upload(bucket, name)
    parts = [dev.put_part(upload, 1, DATA)]
    assert len(dev.s3.list_parts(**upload)["Parts"]) == 1
    dev.complete(upload, parts)
    dev.s3.copy_object(Bucket=bucket, Key="b", CopySource={"Bucket": bucket, "Key": name})
    assert dev.get(bucket, name) == dev.get(bucket, "b") == DATA
    assert b"<Key>a&#x1;&#x1b;&#xffff;</Key>" in exchange(dev, "GET", bucket)[1]
    assert "s3:GetObject" in fails("AccessDenied", dev.user().get, bucket, name)
    for spelling in [name, "a&#1;&#x1b;&#xffff;", "b&#0;"]:
        assert dev.fetch(*dev.signed(*deletion(bucket, "b", spelling))) == (400, "MalformedXML")
    assert dev.names(bucket) == [name, "b"]
    dev.s3.delete_object(Bucket=bucket, Key=name)
    assert dev.names(bucket) == ["b"]


def test_xml_objects_and_metadata_come_back_as_they_were_sent(dev, bucket):
    content, values = b"<Error>\r\x01</Error>", {"x-amz-meta-a": "ü+%20", "x-amz-meta-b": "=?UTF-8?B?w7w=?="}
    *request, headers = dev.signed_put(bucket, content, {"Content-Type": "application/xml", **values})
    assert dev.fetch(*request, {name: value.encode() for name, value in headers.items()})[0] == 200
    response, body = exchange(dev, "GET", f"{bucket}/a")
    assert body == content
    assert {name: response.headers[name].encode("latin-1").decode() for name in values} == values


@each("region", [None, OTHER_REGION])
def test_headers_have_the_spelling_of_s3_and_errors_the_request_id(dev, region):
    bucket = (dev.in_region(region) if region else dev).bucket()
    dev.put(bucket, Metadata={"Team": "shop"}, CacheControl="no-cache")
    assert dev.head(bucket)["Metadata"] == {"team": "shop"}
    names = {name for name, _ in exchange(dev, "GET", f"{bucket}/a", headers={"Range": "bytes=0-1"})[0].getheaders()}
    assert names >= {
        "ETag",
        "Content-Length",
        "Content-Type",
        "Content-Range",
        "Last-Modified",
        "Accept-Ranges",
        "Cache-Control",
        "Date",
        "x-amz-meta-team",
        "x-amz-request-id",
    }
    for path in [f"{bucket}/missing", f"{bucket}?max-keys=x", f"{bucket}?versions=", "missing-bucket"]:
        response, body = exchange(dev, "GET", path)
        assert response.status >= 400 and texts(body, "RequestId") == [response.headers["x-amz-request-id"]]


def test_harmless_headers_and_parameters(dev, bucket):
    common = {"x-amz-api-version": "2006-03-01", "x-amz-te": "append-md5", "x-amz-request-payer": "requester"}
    create = {
        "x-amz-acl": "",
        "x-amz-storage-class": "STANDARD",
        "x-amz-object-lock-legal-hold": "OFF",
        "x-amz-metadata-directive": "REPLACE",
        "x-amz-checksum-algorithm": "CRC32",
    }
    for method, path, headers in [
        ("PUT", "-2", {"x-amz-bucket-object-lock-enabled": "false", "x-amz-acl": "private"}),
        ("HEAD", "-2", {}),
        ("PUT", "/a?x-id=PutObject&x-job=1", create),
        ("POST", "/a?uploads=", create),
        ("GET", "/a?_=123&versionId=null", {"x-amz-checksum-mode": "enabled"}),
        ("HEAD", "/a?versionId=null", {}),
        ("GET", "/a?tagging=&versionId=null", {}),
        ("GET", "?list-type=2", {"x-amz-optional-object-attributes": "RestoreStatus"}),
        ("DELETE", "/a?versionId=null", {"x-amz-bypass-governance-retention": "true"}),
        ("DELETE", "-2", {}),
    ]:
        response, body = exchange(dev, method, bucket + path, headers=common | headers)
        assert response.status < 300, (method, path, body)
    assert dev.names(bucket) == []
    dev.put(bucket)
    dev.s3.delete_objects(
        Bucket=bucket, Delete={"Objects": [{"Key": "a", "VersionId": "null"}]}, BypassGovernanceRetention=True
    )
    assert dev.names(bucket) == []


def test_a_promise_that_the_server_cannot_keep_is_refused(dev, bucket):
    dev.put(bucket)
    for method, path, headers in [
        *(
            ("PUT", "/a", {name: value})
            for name, value in [
                ("x-amz-acl", "public-read"),
                ("x-amz-grant-read", "id=1"),
                ("x-amz-object-lock-mode", "COMPLIANCE"),
                ("x-amz-object-lock-legal-hold", "ON"),
                ("x-amz-storage-class", "GLACIER"),
                ("x-amz-write-offset-bytes", "1"),
                ("x-amz-server-side-encryption", "aws:kms:dsse"),
                ("x-amz-server-side-encryption-customer-algorithm", "AES256"),
            ]
        ),
        ("PUT", "-2", {"x-amz-bucket-object-lock-enabled": "true"}),
        ("DELETE", "/a?versionId=1", {}),
        ("GET", "/a?versionId=1", {}),
        ("GET", "/a?attributes=", {}),
        ("PUT", "/a?unknown=", {}),
        *(("PUT", f"?{name}=", {}) for name in ["versioning", "tagging", "lifecycle", "acl", "object-lock"]),
    ]:
        assert dev.fetch(*dev.signed(method, bucket + path, b"", headers)) == (501, "NotImplemented"), (path, headers)
    assert dev.get(bucket) == DATA


OWNER = {
    "Owner": {"ID": ACCOUNT},
    "Grants": [{"Grantee": {"ID": ACCOUNT, "Type": "CanonicalUser"}, "Permission": "FULL_CONTROL"}],
}
CONSTANTS = {
    "get_bucket_versioning": {},
    "get_bucket_logging": {},
    "get_bucket_notification_configuration": {},
    "get_bucket_accelerate_configuration": {},
    "get_bucket_request_payment": {"Payer": "BucketOwner"},
    "get_bucket_ownership_controls": {"OwnershipControls": {"Rules": [{"ObjectOwnership": "BucketOwnerEnforced"}]}},
    "get_bucket_acl": OWNER,
    "get_object_acl": OWNER,
    "get_bucket_tagging": "NoSuchTagSet",
    "get_bucket_cors": "NoSuchCORSConfiguration",
    "get_bucket_website": "NoSuchWebsiteConfiguration",
    "get_bucket_lifecycle_configuration": "NoSuchLifecycleConfiguration",
    "get_bucket_replication": "ReplicationConfigurationNotFoundError",
    "get_object_lock_configuration": "ObjectLockConfigurationNotFoundError",
    "get_public_access_block": "NoSuchPublicAccessBlockConfiguration",
    "get_object_retention": "InvalidRequest",
    "get_object_legal_hold": "InvalidRequest",
}


def test_settings_that_never_change(dev, bucket):
    def read(user, operation, bucket):
        key = {"Key": "a"} if operation in ["get_object_acl", "get_object_retention", "get_object_legal_hold"] else {}
        try:
            response = getattr(user.s3, operation)(Bucket=bucket, **key)
        except ClientError as error:
            return error.response["Error"]["Code"]
        return {name: value for name, value in response.items() if name != "ResponseMetadata"}

    assert read(dev, "get_object_acl", bucket) == "NoSuchKey"
    assert read(dev, "get_bucket_versioning", "missing-bucket") == "NoSuchBucket"
    dev.put(bucket)
    assert {operation: read(dev, operation, bucket) for operation in CONSTANTS} == CONSTANTS
    reader = dev.user(allow(["s3:GetObject", "s3:ListBucket"]))
    assert {read(reader, operation, bucket) for operation in CONSTANTS} == {"AccessDenied"}


@pytest.mark.parametrize("headers", [{"Range": "bytes=2-1"}, {"Range": "bytes=0-1,3-4"}, {"If-Modified-Since": "0"}])
def test_a_read_ignores_an_invalid_range_or_date(dev, bucket, headers):
    exchange(dev, "PUT", f"{bucket}/a", b"whole")
    response, body = exchange(dev, "GET", f"{bucket}/a", headers=headers)
    assert (response.status, body) == (200, b"whole")
