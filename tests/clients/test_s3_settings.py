"""AES256, and the settings `encrypt_new_buckets` and `account_bytes` of keyward-s3 (docs/develop/s3.md)."""

import base64
import hashlib
import itertools
import json
import subprocess
import tomllib
from concurrent.futures import ThreadPoolExecutor

import pytest
import s3_restarts
from parity import each
from parity.access import OTHER_ACCOUNT, allow, deny, new_name
from s3_support import ALL_S3, DATA, LARGE, PARTS, User, arn_of, fails, sse, succeeds
from support import ACCOUNT, OTHER_REGION, REGION, TIMEOUT_SECONDS, Regions, wait_until

AES256 = {"ServerSideEncryption": "AES256"}
MARK = {"keyward:owner": "service"}
LIMIT = 1000
ACCOUNTS = map(str, itertools.count(500_000_000_000))


def encryption(response):
    return {
        name: response[name] for name in response.keys() & {"ServerSideEncryption", "SSEKMSKeyId", "BucketKeyEnabled"}
    }


def md5(content):
    return hashlib.md5(content).hexdigest()


def default_of(user, bucket):
    [rule] = user.s3.get_bucket_encryption(Bucket=bucket)["ServerSideEncryptionConfiguration"]["Rules"]
    return rule["ApplyServerSideEncryptionByDefault"]


def set_default(user, bucket, **default):
    rules = [{"ApplyServerSideEncryptionByDefault": default, "BucketKeyEnabled": True}]
    user.s3.put_bucket_encryption(Bucket=bucket, ServerSideEncryptionConfiguration={"Rules": rules})


@pytest.fixture(scope="module")
def dev(s3_regions):
    return User(s3_regions)


class TestAes256:
    @each("by_default", [False, True])
    def test_it_needs_no_kms_permission_and_looks_as_in_s3(self, dev, by_default):
        user = dev.user(ALL_S3, deny("kms:*"))
        bucket, asked, before = user.bucket(), {} if by_default else AES256, dev.files()
        if by_default:
            set_default(user, bucket, SSEAlgorithm="AES256")
            assert default_of(user, bucket) == {"SSEAlgorithm": "AES256"}
        source = {"Bucket": bucket, "CopySource": f"{bucket}/a"}
        put = user.put(bucket, **asked)
        copy = user.s3.copy_object(Key="b", **source, **asked)
        upload = user.begin_upload(bucket, "c", **asked)
        first = user.s3.upload_part(PartNumber=1, Body=PARTS[0], **upload)
        last = user.s3.upload_part_copy(PartNumber=2, **source | upload)
        etags = [first["ETag"], last["CopyPartResult"]["ETag"]]
        done = user.complete(upload, [{"PartNumber": number, "ETag": etag} for number, etag in enumerate(etags, 1)])
        assert [encryption(response) for response in [put, copy, first, last, done, user.head(bucket, "c")]] == [
            AES256
        ] * 6
        assert [user.get(bucket, name) for name in "abc"] == [DATA, DATA, LARGE]
        assert [put["ETag"], *etags] == [f'"{md5(content)}"' for content in [DATA, *PARTS]]
        files = dev.files() - before
        assert len(files) == 4 and not any(part[:32] in path.read_bytes() for path in files for part in PARTS)

    def test_other_accounts_need_only_the_bucket_policy(self, dev):
        owner, partner = dev.user(allow("*"), account=next(ACCOUNTS)), dev.user(ALL_S3, account=OTHER_ACCOUNT)
        bucket = owner.bucket()
        owner.set_policy(bucket, allow(["s3:GetObject", "s3:PutObject"], arn_of(bucket, "*"), to=OTHER_ACCOUNT))
        assert owner.kms.list_keys()["Keys"] == []
        partner.put(bucket, **AES256)
        assert owner.kms.describe_key(KeyId="alias/aws/s3")["KeyMetadata"]["KeyManager"] == "AWS"
        assert owner.get(bucket) == partner.get(bucket) == DATA
        far = partner.in_region(OTHER_REGION)
        target = far.bucket()
        far.s3.copy_object(Bucket=target, Key="a", CopySource=f"{bucket}/a", **AES256)
        assert far.get(target) == DATA
        # The key that the server has created works for aws:kms too.
        owner.put(bucket, "b", ServerSideEncryption="aws:kms")
        assert owner.get(bucket, "b") == DATA and "kms:Decrypt" in fails("AccessDenied", partner.get, bucket, "b")
        owner.s3.delete_bucket_policy(Bucket=bucket)
        fails("AccessDenied", partner.get, bucket)

    def test_a_request_overrides_the_default_and_cannot_mix_both_kinds(self, dev):
        key = dev.key()
        bucket = dev.bucket(key, bucket_key=True)
        assert encryption(dev.put(bucket, **AES256)) == AES256
        context = {"SSEKMSEncryptionContext": base64.b64encode(json.dumps(MARK).encode()).decode()}
        for request in [dict(AES256, SSEKMSKeyId=key), AES256 | context, sse("alias/aws/s3", **context)]:
            fails("InvalidArgument", dev.put, bucket, **request)
        fails("InvalidArgument", set_default, dev, bucket, SSEAlgorithm="AES256", KMSMasterKeyID=key)
        set_default(dev, bucket, SSEAlgorithm="AES256")
        assert dev.put(bucket, **sse(key))["SSEKMSKeyId"] == key

    def test_the_access_key_of_the_server_reaches_only_marked_data_keys_of_its_region(self, dev):
        file = tomllib.loads((dev.regions.data / "s3" / REGION / "credentials.toml").read_text())
        own = User(
            dev.regions, {"AccessKeyId": file["access_key_id"], "SecretAccessKey": file["secret_access_key"]}
        ).kms
        name = new_name()
        registered = dev.regions.keyward(
            "service", "register", f"{name}.example", "--output", "json", region=OTHER_REGION
        )
        foreign = User(dev.regions, json.loads(registered))
        wait_until(lambda: succeeds(foreign.client("sts").get_caller_identity))

        def alias(account):
            return f"arn:aws:kms:{REGION}:{account}:alias/aws/s3"

        def denied(client, key, context):
            fails(
                "AccessDeniedException",
                client.generate_data_key,
                KeyId=key,
                NumberOfBytes=32,
                EncryptionContext=context,
            )

        denied(foreign.kms, f"arn:aws:kms:{REGION}:{ACCOUNT}:alias/aws/{name}_example", MARK)
        assert name not in str(dev.kms.get_paginator("list_aliases").paginate().build_full_result())
        account = next(ACCOUNTS)
        denied(own, alias(account), MARK)
        owner = dev.user(allow("*"), account=account)
        for _ in ["before the key exists", "afterwards"]:
            keys = owner.kms.list_keys()["Keys"]
            for client, context in [(own, {}), (own, {"keyward:owner": "other"}), (foreign.kms, MARK), (dev.kms, MARK)]:
                denied(client, alias(account), context)
            assert owner.kms.list_keys()["Keys"] == keys
            blob = own.generate_data_key(KeyId=alias(account), NumberOfBytes=32, EncryptionContext=MARK)[
                "CiphertextBlob"
            ]
        assert len(own.decrypt(CiphertextBlob=blob, EncryptionContext=MARK)["Plaintext"]) == 32
        fails("AccessDeniedException", owner.kms.decrypt, CiphertextBlob=blob, EncryptionContext=MARK)
        fails("AccessDeniedException", own.encrypt, KeyId=alias(account), Plaintext=b"a", EncryptionContext=MARK)
        denied(own, owner.key(), MARK)


def test_only_sse_c_can_be_blocked(dev):
    bucket = dev.bucket()

    def block(*types):
        rule = {"ApplyServerSideEncryptionByDefault": {"SSEAlgorithm": "AES256"}}
        rules = [rule | {"BlockedEncryptionTypes": {"EncryptionType": types}}]
        dev.s3.put_bucket_encryption(Bucket=bucket, ServerSideEncryptionConfiguration={"Rules": rules})

    block("SSE-C")
    assert default_of(dev, bucket) == {"SSEAlgorithm": "AES256"}
    block()
    assert "always blocked" in fails("NotImplemented", block, "NONE")


@pytest.mark.parametrize(
    "body, cause",
    [
        (b"<Delete><Object><Key>a</Key><Colour>b</Colour></Object></Delete>", "<Colour> is unknown"),
        (b"<Delete><Object><Key>a</Key></Object><Objekt><Key>b</Key></Objekt></Delete>", "<Objekt> is unknown"),
        (b"<Delete><Object></Object></Delete>", "a required element is missing"),
        (b"<Delete><Object><Key>a</Key></Object><Quiet>maybe</Quiet></Delete>", "a value is invalid"),
        (b"<Delete><Object>", "not a valid <Delete>"),
    ],
)
def test_an_xml_error_names_its_cause(dev, body, cause):
    bucket, s3 = dev.bucket(), dev.user(ALL_S3).s3
    s3.meta.events.register_first("before-call.s3.DeleteObjects", lambda params, **_: params.update(body=body))
    assert cause in fails("MalformedXML", s3.delete_objects, Bucket=bucket, Delete={"Objects": [{"Key": "a"}]})


def crash(user):
    s3_restarts.crash(user.regions)
    wait_until(lambda: succeeds(user.s3.list_buckets))


@pytest.fixture(scope="module")
def configured(binary):
    """A server with limits. Its bucket `old` is from a time when it stored plaintext."""
    with Regions(binary, "--s3", names=[REGION]) as regions:
        dev = User(regions)
        dev.config = regions.data / "s3" / REGION / "keyward-s3.toml"
        defaults = dev.config.read_text()
        with s3_restarts.storing_plaintext(regions):
            dev.old = dev.bucket()
            assert encryption(dev.put(dev.old, "plain", b"plain")) == {}
        dev.config.write_text(f"{defaults}\n[account_bytes]\ndefault = {LIMIT}\n{ACCOUNT} = 100_000_000\n")
        crash(dev)
        yield dev


def test_no_bucket_stores_plaintext_by_default(configured):
    bucket = configured.bucket()
    for name in [bucket, configured.old]:
        assert default_of(configured, name) == {"SSEAlgorithm": "AES256"}
        assert encryption(configured.put(name)) == AES256
        copied = configured.s3.copy_object(Bucket=name, Key="copy", CopySource=f"{configured.old}/plain")
        assert encryption(copied) == AES256
    assert configured.s3.get_object(Bucket=configured.old, Key="plain")["Body"].read() == b"plain"
    set_default(configured, bucket, SSEAlgorithm="aws:kms")
    configured.s3.delete_bucket_encryption(Bucket=bucket)
    assert encryption(configured.put(bucket)) == AES256


class TestLimits:
    @pytest.fixture
    def user(self, configured):
        return configured.user(ALL_S3, account=next(ACCOUNTS))

    @staticmethod
    def assert_free(user, bucket, size):
        assert f"limit of {LIMIT} bytes" in fails("QuotaExceeded", user.put, bucket, "probe", bytes(size + 1))
        user.put(bucket, "probe", bytes(size))
        user.s3.delete_object(Bucket=bucket, Key="probe")

    def test_every_change_counts_also_after_a_crash(self, user):
        bucket, other = user.bucket(), user.bucket()
        user.put(bucket, body=bytes(400))
        user.put(bucket, body=bytes(300))
        user.s3.copy_object(Bucket=other, Key="a", CopySource=f"{bucket}/a")
        completed, aborted, forgotten = user.begin_upload(bucket), user.begin_upload(bucket), user.begin_upload(other)
        for upload, number, size in [(completed, 1, 7), (completed, 2, 20), (aborted, 1, 30), (forgotten, 1, 40)]:
            user.put_part(upload, number, bytes(size))
        part = user.put_part(completed, 1, bytes(10))
        fails("BadDigest", user.put, bucket, body=bytes(100), ChecksumCRC32="AAAAAA==")
        self.assert_free(user, bucket, 300)
        crash(user)
        self.assert_free(user, bucket, 300)
        user.put(bucket, "b", b"b")
        fails("QuotaExceeded", user.put_part, completed, 3, bytes(300))
        fails("QuotaExceeded", user.s3.copy_object, Bucket=other, Key="b", CopySource=f"{bucket}/a")
        fails("QuotaExceeded", user.s3.upload_part_copy, PartNumber=3, CopySource=f"{bucket}/a", **completed)
        user.complete(completed, [part])
        user.s3.abort_multipart_upload(**aborted)
        user.s3.delete_objects(Bucket=other, Delete={"Objects": [{"Key": "a"}, {"Key": "a"}]})
        user.s3.delete_bucket(Bucket=other)
        self.assert_free(user, bucket, LIMIT - 11)

    def test_concurrent_uploads_fill_the_limit_exactly(self, user):
        bucket = user.bucket()
        with ThreadPoolExecutor(8) as pool:
            stored = sum(pool.map(lambda name: succeeds(user.put, bucket, str(name), bytes(LIMIT // 5)), range(16)))
        assert stored == len(user.names(bucket)) == 5

    def test_an_upload_counts_until_its_client_leaves(self, user):
        bucket, before = user.bucket(), user.files()
        connection = user.send(*user.signed_put(bucket, b"", {"Content-Length": "900"}))
        wait_until(lambda: user.files() - before)
        self.assert_free(user, bucket, 100)
        connection.close()
        wait_until(lambda: succeeds(user.put, bucket, body=bytes(LIMIT)))

    def test_the_owner_of_the_bucket_is_charged(self, configured, user):
        small, large = user.bucket(), configured.bucket()
        for owner, bucket, guest in [(user, small, configured), (configured, large, user)]:
            owner.set_policy(bucket, allow("s3:PutObject", arn_of(bucket, "*"), to=guest.arn))
        fails("QuotaExceeded", configured.put, small)
        user.put(large)
        self.assert_free(user, small, LIMIT)

    def test_an_invalid_account_stops_the_server(self, configured, binary):
        wrong = configured.config.with_name("wrong.toml")
        wrong.write_text(configured.config.read_text() + "11112222333 = 1\n")
        result = subprocess.run(
            [f"{binary}-s3", "--config", wrong], check=False, capture_output=True, text=True, timeout=TIMEOUT_SECONDS
        )
        assert result.returncode == 1 and '[account_bytes] has "11112222333"' in result.stderr
        assert f"line {len(wrong.read_text().splitlines())}, column 1: " in result.stderr
