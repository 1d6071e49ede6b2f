"""Clients and fixtures of the S3 tests."""
import functools
import http.client
import json
import random
import ssl
import urllib.parse

import boto3
import pytest
from botocore.auth import SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.config import Config
from botocore.credentials import Credentials
from botocore.exceptions import BotoCoreError, ClientError

from parity.access import DEV, OTHER_ACCOUNT, allow, new_name, policy
from support import ACCOUNT, REGION, TIMEOUT_SECONDS, wait_until

MIB = 1 << 20
DATA = random.Random(1).randbytes(300_001)
# All parts of a multipart upload but the last one need 5 MiB.
PARTS = [random.Random(2).randbytes(5 * MIB + 1), DATA]
LARGE = b"".join(PARTS)
ALL_S3 = allow("s3:*")
SESSION = boto3.Session()


def sse(key, **request):
    return dict(ServerSideEncryption="aws:kms", SSEKMSKeyId=key, **request)


def arn_of(bucket, name=None):
    return f"arn:aws:s3:::{bucket}" + (f"/{name}" if name else "")


def fails(code, call, *arguments, **request):
    """Asserts that a call fails with an error code, and returns the message."""
    with pytest.raises(ClientError) as failure:
        call(*arguments, **request)
    error = failure.value.response["Error"]
    assert error["Code"] == code, error
    return error["Message"]


def succeeds(call, *arguments, **request):
    try:
        call(*arguments, **request)
    except (ClientError, BotoCoreError):
        return False
    return True


class User:
    """The boto3 clients of one principal in one Region. The default is the principal of `keyward dev env`."""

    def __init__(self, regions, credentials=None, arn=DEV, region=REGION):
        self.regions, self.arn, self.region, self.env = regions, arn, region, regions.env[region]
        self.credentials = credentials or dict(AccessKeyId=self.env["AWS_ACCESS_KEY_ID"],
                                               SecretAccessKey=self.env["AWS_SECRET_ACCESS_KEY"])

    def client(self, service, **config):
        key = self.credentials
        return SESSION.client(
            service, self.region, endpoint_url=self.env[f"AWS_ENDPOINT_URL_{service.upper()}"],
            verify=self.env["AWS_CA_BUNDLE"], aws_access_key_id=key["AccessKeyId"],
            aws_secret_access_key=key["SecretAccessKey"], aws_session_token=key.get("SessionToken"),
            config=Config(read_timeout=TIMEOUT_SECONDS, **config))

    @functools.cached_property
    def s3(self):
        return self.client("s3", signature_version="s3v4", retries={"total_max_attempts": 1})

    @functools.cached_property
    def kms(self):
        return self.client("kms")

    def in_region(self, region):
        """Returns the clients for another Region, once the principal has replicated."""
        user = User(self.regions, self.credentials, self.arn, region)
        wait_until(lambda: succeeds(user.s3.list_buckets))
        return user

    def user(self, *statements, account=ACCOUNT):
        """Creates a user with an inline policy."""
        name, keyward = new_name(), self.regions.keyward
        keyward("user", "create", name, "--account", account)
        if statements:
            file = self.regions.data.with_name(name)
            file.write_text(policy(*statements))
            keyward("policy", "put", "inline", f"user/{name}", file, "--account", account)
        arn = f"arn:aws:iam::{account}:user/{name}"
        return User(self.regions, json.loads(keyward("access-key", "create", arn, "--output", "json")), arn)

    def key(self, **request):
        return self.kms.create_key(**request)["KeyMetadata"]["Arn"]

    def bucket(self, key=None, bucket_key=False):
        """Creates a bucket. With `key`, it has default encryption."""
        name = new_name()
        location = dict(CreateBucketConfiguration=dict(LocationConstraint=self.region))
        self.s3.create_bucket(Bucket=name, **({} if self.region == "us-east-1" else location))
        if key:
            default = dict(SSEAlgorithm="aws:kms", KMSMasterKeyID=key)
            self.s3.put_bucket_encryption(Bucket=name, ServerSideEncryptionConfiguration=dict(
                Rules=[dict(ApplyServerSideEncryptionByDefault=default, BucketKeyEnabled=bucket_key)]))
        return name

    def set_policy(self, bucket, *statements):
        self.s3.put_bucket_policy(Bucket=bucket, Policy=policy(*statements))

    def put(self, bucket, name="a", body=DATA, **request):
        return self.s3.put_object(Bucket=bucket, Key=name, Body=body, **request)

    def get(self, bucket, name="a", **request):
        return self.s3.get_object(Bucket=bucket, Key=name, **request)["Body"].read()

    def head(self, bucket, name="a", **request):
        return self.s3.head_object(Bucket=bucket, Key=name, **request)

    def names(self, bucket, **request):
        return [item["Key"] for item in self.s3.list_objects_v2(Bucket=bucket, **request).get("Contents", [])]

    def begin_upload(self, bucket, name="a", **request):
        """Returns the parameters that name a new multipart upload."""
        response = self.s3.create_multipart_upload(Bucket=bucket, Key=name, **request)
        return dict(Bucket=bucket, Key=name, UploadId=response["UploadId"])

    def put_part(self, upload, number, body, **request):
        """Uploads a part, and returns its entry for `complete`."""
        response = self.s3.upload_part(PartNumber=number, Body=body, **upload, **request)
        return dict(PartNumber=number, ETag=response["ETag"], **request)

    def complete(self, upload, parts, **request):
        return self.s3.complete_multipart_upload(MultipartUpload=dict(Parts=parts), **upload, **request)

    def put_in_parts(self, bucket, name="a", **request):
        upload = self.begin_upload(bucket, name, **request)
        return self.complete(upload, [self.put_part(upload, *part) for part in enumerate(PARTS, 1)])

    def send(self, method, url, body=None, headers=()):
        """Sends a request as it is, and returns the connection."""
        url, context = urllib.parse.urlsplit(url), ssl.create_default_context(cafile=self.env["AWS_CA_BUNDLE"])
        connection = http.client.HTTPSConnection(url.netloc, context=context, timeout=TIMEOUT_SECONDS)
        connection.request(method, url._replace(scheme="", netloc="").geturl(), body, dict(headers))
        return connection

    def signed_put(self, bucket, body, headers):
        """Returns the arguments of `send` for a PutObject whose body may contradict its headers."""
        return self.signed("PUT", f"{bucket}/a", body, headers)

    def signed(self, method, path, body, headers=()):
        """Returns the arguments of `send` for any request."""
        request = AWSRequest(method, f"{self.env['AWS_ENDPOINT_URL_S3']}/{path}",
                             {"X-Amz-Content-SHA256": "UNSIGNED-PAYLOAD", **dict(headers)})
        key = Credentials(self.credentials["AccessKeyId"], self.credentials["SecretAccessKey"])
        SigV4Auth(key, "s3", self.region).add_auth(request)
        return method, request.url, body, dict(request.headers)

    def fetch(self, *request):
        """Sends a request as it is. Returns the status, and the body or the error code."""
        response = self.send(*request).getresponse()
        body = response.read()
        return response.status, body if response.status < 300 else body.decode().split("<Code>")[1].split("<")[0]

    def files(self, directory="objects"):
        """Returns the files in a directory of the S3 server's data."""
        return {path for path in (self.regions.data / "s3" / self.region / "data" / directory).rglob("*")
                if path.is_file()}


@pytest.fixture(scope="module")
def dev(s3_regions):
    return User(s3_regions)


@pytest.fixture(scope="module")
def partner(dev):
    """The administrator of another account."""
    return dev.user(allow("*"), account=OTHER_ACCOUNT)


@pytest.fixture
def key(dev):
    return dev.key()


@pytest.fixture
def bucket(dev, key):
    """A bucket that encrypts with `key` by default."""
    return dev.bucket(key)
