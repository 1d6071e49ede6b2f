"""Who may read and write objects: signatures, policies, KMS permissions, Bucket Keys and copies."""
import base64
import datetime
import json
import uuid
from concurrent.futures import ThreadPoolExecutor
from unittest import mock

from boto3.s3.transfer import TransferConfig

from parity import each
from parity.access import DEV, OTHER_ACCOUNT, allow, deny, key_policy, new_name, policy, trust
from s3_support import ALL_S3, DATA, LARGE, MIB, User, arn_of, bucket, dev, fails, key, partner, sse
from support import ACCOUNT, OTHER_REGION, REGION

USE = ["kms:GenerateDataKey", "kms:Decrypt"]
CONTEXT = "kms:EncryptionContext:aws:s3:arn"


def denied(call, *arguments, **request):
    return fails("AccessDenied", call, *arguments, **request)


def an_hour_ago():
    """Sets the clock of botocore's signatures back."""
    then = datetime.datetime.now(datetime.timezone.utc) - datetime.timedelta(hours=1)
    return mock.patch("botocore.auth.get_current_datetime", return_value=then)


class TestSignatures:
    def test_wrong_credentials(self, dev, bucket):
        dev.put(bucket)
        for code, wrong in [("SignatureDoesNotMatch", dict(SecretAccessKey="x" * 40)),
                            ("InvalidAccessKeyId", dict(AccessKeyId="AKIAIOSFODNN7EXAMPLE"))]:
            user = User(dev.regions, dev.credentials | wrong)
            fails(code, user.get, bucket)
            fails(code, user.put, bucket, body=b"other")
        with an_hour_ago():
            fails("RequestTimeTooSkewed", dev.get, bucket)
        method, url, body, headers = dev.signed_put(bucket, b"other", {})
        assert dev.fetch("GET", url) == dev.fetch(method, url, body) == (403, "AccessDenied")
        assert dev.fetch(method, url + "b", body, headers) == (403, "SignatureDoesNotMatch")
        assert dev.fetch(method, url, body, headers | {"x-amz-meta-unsigned": "1"})[0] == 403
        assert dev.get(bucket) == DATA

    def test_presigned_urls(self, dev, bucket):
        # The server has no session of a new user yet.
        user = dev.user(ALL_S3, allow(USE))

        def url(operation, seconds=7200, signer=user):
            with an_hour_ago():
                return signer.s3.generate_presigned_url(operation, dict(Bucket=bucket, Key="a"), seconds)

        assert dev.fetch("PUT", url("put_object"), DATA) == (200, b"")
        assert dev.fetch("GET", url("get_object")) == (200, DATA)
        expired = url("get_object", 1800)
        assert dev.fetch("GET", expired) == (403, "AccessDenied")
        assert dev.fetch("GET", expired.replace("Expires=1800", "Expires=7200")) == (403, "SignatureDoesNotMatch")
        assert dev.fetch("DELETE", url("get_object")) == (403, "SignatureDoesNotMatch")
        assert dev.fetch("GET", url("get_object", signer=dev.user(ALL_S3))) == (403, "AccessDenied")


class TestPolicies:
    def test_within_an_account_either_policy_allows_and_a_deny_wins(self, dev):
        bucket, user = dev.bucket(), dev.user()
        dev.put(bucket)
        assert f"{user.arn} is not authorized to perform: s3:GetObject" in denied(user.get, bucket)
        dev.set_policy(bucket, allow("s3:GetObject", arn_of(bucket, "*"), to=user.arn),
                       deny(["s3:GetObject", "s3:DeleteObject"], arn_of(bucket, "a"), to=DEV))
        assert user.get(bucket) == DATA and "explicit deny" in denied(dev.get, bucket)
        for call in [user.put, user.names]:
            denied(call, bucket)
        # Without s3:ListBucket, a caller does not learn which objects exist.
        denied(user.get, bucket, "missing")
        denied(user.s3.delete_bucket_policy, Bucket=bucket)
        result = dev.s3.delete_objects(Bucket=bucket, Delete=dict(Objects=[dict(Key="a"), dict(Key="b")]))
        assert [(error["Key"], error["Code"]) for error in result["Errors"]] == [("a", "AccessDenied")]
        fails("MalformedPolicy", dev.s3.put_bucket_policy, Bucket=bucket, Policy="{}")
        dev.s3.delete_bucket_policy(Bucket=bucket)
        denied(user.get, bucket)
        assert dev.get(bucket) == DATA

    def test_another_account_needs_every_policy(self, dev, partner, bucket, key):
        dev.put(bucket)
        assert "s3:GetObject" in denied(partner.get, bucket)
        dev.set_policy(bucket, allow("s3:GetObject", arn_of(bucket, "*"), to=OTHER_ACCOUNT))
        assert "kms:Decrypt" in denied(partner.get, bucket)
        dev.kms.put_key_policy(KeyId=key, Policy=key_policy(allow("kms:Decrypt", to=OTHER_ACCOUNT)))
        assert partner.get(bucket) == DATA
        assert "s3:GetObject" in denied(dev.user(allow(USE), account=OTHER_ACCOUNT).get, bucket)
        assert bucket in str(dev.s3.list_buckets()) and bucket not in str(partner.s3.list_buckets())

    def test_a_bucket_policy_requires_a_key(self, dev, key):
        bucket = dev.bucket()
        dev.set_policy(bucket, deny("s3:PutObject", arn_of(bucket, "*"), to="*",
                                    StringNotEquals={"s3:x-amz-server-side-encryption-aws-kms-key-id": key}))
        for put in [dev.put, dev.put_in_parts]:
            denied(put, bucket)
            denied(put, bucket, **sse(dev.key()))
            put(bucket, **sse(key))


class TestKmsPermissions:
    def test_a_denial_names_the_permission_the_caller_and_the_key(self, dev, bucket, key):
        dev.put(bucket)
        user = dev.user(ALL_S3)
        # The aws CLI v2 begins a download with this request. An error of HeadObject could not explain anything.
        head = user.head(bucket, ChecksumMode="ENABLED")
        assert user.names(bucket) == ["a"] and head["SSEKMSKeyId"] == key and "ChecksumCRC32" not in head
        for call, action in [(user.get, "kms:Decrypt"), (user.put, "kms:GenerateDataKey")]:
            message = denied(call, bucket)
            assert user.arn in message and action in message and key in message
        grant = dev.kms.create_grant(KeyId=key, GranteePrincipal=user.arn, Operations=["Decrypt"])
        assert user.get(bucket) == DATA
        dev.kms.revoke_grant(KeyId=key, GrantId=grant["GrantId"])
        denied(user.get, bucket)

    def test_via_service_and_the_encryption_context(self, dev, bucket, key):
        user = dev.user(ALL_S3, allow(USE, StringEquals={
            "kms:ViaService": f"s3.{REGION}.amazonaws.com", CONTEXT: arn_of(bucket, "a"),
            "kms:EncryptionContext:team": "shop"}))

        def context(pairs):
            return sse(key, SSEKMSEncryptionContext=base64.b64encode(json.dumps(pairs).encode()).decode())

        user.put(bucket, **context(dict(team="shop")))
        assert user.get(bucket) == DATA
        denied(user.put, bucket)
        denied(user.put, bucket, "b", **context(dict(team="shop")))
        complete = {"team": "shop", "aws:s3:arn": arn_of(bucket, "a")}
        fails("InvalidArgument", user.put, bucket, "b", **context(complete))
        fails("AccessDeniedException", user.kms.generate_data_key, KeyId=key, NumberOfBytes=32,
              EncryptionContext=complete)

    @each("bucket_key", [False, True])
    def test_a_writer_needs_decrypt_only_for_multipart_uploads(self, dev, key, bucket_key):
        bucket, writer = dev.bucket(key, bucket_key), dev.user(ALL_S3, allow("kms:GenerateDataKey"))
        writer.put(bucket)
        assert "kms:Decrypt" in denied(writer.get, bucket)
        assert "kms:Decrypt" in denied(writer.put_in_parts, bucket)
        dev.user(ALL_S3, allow(USE)).put_in_parts(bucket)

    def test_the_aws_managed_key_needs_no_kms_permission_and_stays_in_its_account(self, dev, partner):
        bucket = dev.bucket()
        key = dev.user(ALL_S3).put(bucket, ServerSideEncryption="aws:kms")["SSEKMSKeyId"]
        metadata = dev.kms.describe_key(KeyId="alias/aws/s3")["KeyMetadata"]
        assert (metadata["Arn"], metadata["KeyManager"]) == (key, "AWS")
        assert dev.user(ALL_S3).get(bucket) == DATA
        dev.set_policy(bucket, allow("s3:GetObject", arn_of(bucket, "*"), to=OTHER_ACCOUNT))
        assert "kms:Decrypt" in denied(partner.get, bucket)

    def test_wrong_and_foreign_keys(self, dev, partner, bucket, key):
        dev.put(bucket)
        for code, wrong in [
            ("KMS.NotFoundException", str(uuid.uuid4())), ("KMS.NotFoundException", "alias/missing"),
            ("KMS.NotFoundException", "nonsense"), ("KMS.NotFoundException", dev.in_region(OTHER_REGION).key()),
            ("KMS.InvalidKeyUsageException", dev.key(KeySpec="ECC_NIST_P256", KeyUsage="SIGN_VERIFY")),
            ("AccessDenied", partner.key()),
        ]:
            fails(code, dev.put, bucket, body=b"other", **sse(wrong))
            fails(code, dev.begin_upload, bucket, **sse(wrong))
        assert dev.get(bucket) == DATA


class TestBucketKeys:
    @each("enabled, expected", [(False, 40), (True, 2)])
    def test_the_number_of_kms_calls(self, dev, key, enabled, expected):
        bucket = dev.bucket(key, enabled)
        before = dev.regions.kms_calls(key)

        def round_trip(name):
            assert dev.put(bucket, name, name.encode()).get("BucketKeyEnabled", False) == enabled
            assert dev.get(bucket, name) == name.encode()

        with ThreadPoolExecutor(4) as pool:
            list(pool.map(round_trip, map(str, range(20))))
        assert dev.regions.kms_calls(key) - before == expected

    def test_the_encryption_context_is_the_bucket(self, dev, bucket, key):
        user = dev.user(ALL_S3, allow(USE, StringEquals={CONTEXT: arn_of(bucket)}))
        user.put(bucket, **sse(key, BucketKeyEnabled=True))
        assert user.get(bucket) == DATA and user.head(bucket)["BucketKeyEnabled"]
        denied(user.put, bucket)
        denied(user.put, dev.bucket(key, bucket_key=True))

    def test_only_requesters_with_a_cached_key_read_after_it_is_disabled(self, dev, key):
        bucket = dev.bucket(key, bucket_key=True)
        early, late = (dev.user(ALL_S3, allow(USE)) for _ in range(2))
        dev.put(bucket)
        early.get(bucket)
        dev.kms.disable_key(KeyId=key)
        assert early.get(bucket) == DATA
        for call in [late.get, late.put]:
            fails("KMS.DisabledException", call, bucket)
        dev.regions.keyward("access-key", "disable", early.credentials["AccessKeyId"])
        fails("InvalidAccessKeyId", early.get, bucket)

    def test_sessions_with_the_same_arn_are_different_requesters(self, dev, key):
        bucket, iam, name = dev.bucket(key, bucket_key=True), dev.client("iam"), new_name()
        role = iam.create_role(RoleName=name, AssumeRolePolicyDocument=trust(DEV))["Role"]["Arn"]
        iam.put_role_policy(RoleName=name, PolicyName="inline", PolicyDocument=policy(ALL_S3, allow(USE)))
        full, limited = (User(dev.regions, dev.client("sts").assume_role(
            RoleArn=role, RoleSessionName="same", **request)["Credentials"])
            for request in [{}, dict(Policy=policy(ALL_S3))])
        full.put(bucket)
        assert full.get(bucket) == DATA
        denied(limited.get, bucket)
        denied(limited.put, bucket)


@each("in_parts", [False, True])
class TestCopies:
    @staticmethod
    def copy(user, source, target, in_parts, **request):
        if in_parts:
            config = TransferConfig(multipart_threshold=1, multipart_chunksize=5 * MIB)
            user.s3.copy(dict(Bucket=source, Key="a"), target, "a", request, Config=config)
        else:
            user.s3.copy_object(CopySource=dict(Bucket=source, Key="a"), Bucket=target, Key="a", **request)

    def test_in_place_to_another_key(self, dev, bucket, key, in_parts):
        new_key = dev.key()
        dev.put(bucket)
        self.copy(dev, bucket, bucket, in_parts, **sse(new_key))
        dev.kms.disable_key(KeyId=key)
        assert dev.get(bucket) == DATA and dev.head(bucket)["SSEKMSKeyId"] == new_key

    def test_the_target_bucket_decides_the_encryption(self, dev, bucket, key, in_parts):
        buckets = [dev.bucket(), dev.bucket(key, bucket_key=True), bucket, dev.bucket()]
        dev.put(buckets[0])
        for source, target in zip(buckets, buckets[1:]):
            self.copy(dev, source, target, in_parts)
            assert dev.get(target) == DATA
        assert [dev.head(name).get("SSEKMSKeyId") for name in buckets] == [None, key, key, None]
        assert dev.user(ALL_S3, allow(USE, StringEquals={CONTEXT: arn_of(bucket, "a")})).get(bucket) == DATA

    @each("region", [REGION, OTHER_REGION])
    def test_to_another_account(self, dev, partner, bucket, key, region, in_parts):
        partner = partner.in_region(region)
        new_key = partner.key()
        target = partner.bucket(new_key)
        dev.put_in_parts(bucket)
        if in_parts:
            message = denied(partner.s3.upload_part_copy, CopySource=f"{bucket}/a", PartNumber=1,
                             **partner.begin_upload(target))
        else:
            message = denied(self.copy, partner, bucket, target, in_parts)
        assert "s3:GetObject" in message
        dev.set_policy(bucket, allow("s3:GetObject", arn_of(bucket, "*"), to=OTHER_ACCOUNT))
        assert "kms:Decrypt" in denied(self.copy, partner, bucket, target, in_parts)
        assert partner.names(target) == []
        dev.kms.put_key_policy(KeyId=key, Policy=key_policy(allow(
            "kms:Decrypt", to=OTHER_ACCOUNT, StringEquals={"kms:ViaService": f"s3.{REGION}.amazonaws.com"})))
        self.copy(partner, bucket, target, in_parts)
        dev.kms.disable_key(KeyId=key)
        assert partner.get(target) == LARGE
        partner.kms.disable_key(KeyId=new_key)
        fails("KMS.DisabledException", partner.get, target)


def test_a_costly_policy_throttles_only_its_own_caller(dev, bucket):
    greedy = dev.user(ALL_S3)
    costly = greedy.bucket()
    patterns = [arn_of(costly, f"*{'a?' * 250}b*{number}*") for number in range(33)]
    greedy.set_policy(costly, deny("s3:DeleteObject", patterns, to="*"))
    names = [dict(Key=f"{number:a>1020}") for number in range(1000)]
    fails("SlowDown", greedy.s3.delete_objects, Bucket=costly, Delete=dict(Objects=names))
    dev.put(bucket)


def test_explain_names_the_action_the_object_and_the_bucket_policy(dev, partner, bucket):
    request_id = denied(partner.get, bucket).split("request id ")[1][:36]
    explanation = json.loads(dev.regions.keyward("explain", request_id, "--output", "json"))
    assert (explanation["Operation"], explanation["Resources"]) == ("s3:GetObject", [arn_of(bucket, "a")])
    assert explanation["Principal"] == partner.arn and "in the bucket policy" in explanation["Remedy"]


@each("problem, action, name, condition", [
    ("does not apply", "s3:GetObject", None, {}), ("does not apply", "s3:ListBucket", "*", {}),
    ("invalid action", ["s3:GetObject", "s3:GetObjekt"], "*", {}), ("invalid action", "kms:*", "*", {}),
    ("not supported", "s3:*", "*", dict(StringLike={"aws:UserAgent": "*"})),
    ("not supported", "s3:*", "*", dict(StringLike={"kms:ViaService": "*"}))])
def test_a_deny_that_would_never_apply_is_rejected(dev, bucket, problem, action, name, condition):
    statement = deny(action, arn_of(bucket, name), to="*", **condition)
    assert problem in fails("MalformedPolicy", dev.set_policy, bucket, statement)


def test_kms_does_not_take_the_server_for_the_caller(dev, bucket, key):
    dev.put(bucket)
    local = dev.user(ALL_S3, allow("kms:*", IpAddress={"aws:SourceIp": "127.0.0.0/8"}))
    local.kms.describe_key(KeyId=key)
    assert "kms:Decrypt" in denied(local.get, bucket)
    without_session = dev.user(ALL_S3, allow(USE, Null={"aws:MultiFactorAuthPresent": "true"}))
    assert without_session.get(bucket) == DATA


def test_a_stranger_cannot_test_who_owns_a_bucket(dev, partner, bucket):
    dev.put(bucket)
    request = dict(Bucket=bucket, Delete=dict(Objects=[dict(Key="a")]))
    for account in [ACCOUNT, OTHER_ACCOUNT]:
        assert len(partner.s3.delete_objects(**request, ExpectedBucketOwner=account)["Errors"]) == 1
    denied(dev.s3.delete_objects, **request, ExpectedBucketOwner=OTHER_ACCOUNT)
    assert dev.names(bucket) == ["a"]
