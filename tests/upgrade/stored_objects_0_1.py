"""Adds the kinds of objects that version 0.1.0 introduced."""

import json
import random
from typing import Any

from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from stored_objects import CREATED, PLAINTEXT, RECORDED, Objects, user
from stored_regions import Argument, Node
from support import ACCOUNT, OTHER_REGION, REGION, wait_until

SIGNING = {
    "RSA_2048": "RSASSA_PSS_SHA_256",
    "RSA_3072": "RSASSA_PKCS1_V1_5_SHA_384",
    "ECC_NIST_P256": "ECDSA_SHA_256",
    "ECC_NIST_P384": "ECDSA_SHA_384",
    "ECC_NIST_P521": "ECDSA_SHA_512",
    "ECC_SECG_P256K1": "ECDSA_SHA_256",
    "ECC_NIST_EDWARDS25519": "ED25519_SHA_512",
    "ML_DSA_44": "ML_DSA_SHAKE_256",
    "ML_DSA_65": "ML_DSA_SHAKE_256",
    "ML_DSA_87": "ML_DSA_SHAKE_256",
}
# Fields that a later version may change, because they are not stored.
PROSE = ["Findings", "Remedy"]
PRICES = ["PricesAsOf", "FreeTier", "Cost", "KeyCost", "RequestCost", "BucketKeySavings", "CachingSavings"]
PEM = serialization.Encoding.PEM


def policy(*statements: dict[str, Any]) -> str:
    return json.dumps({"Version": "2012-10-17", "Statement": statements})


def allow(action: str, resource: str | None = "*", **further: Any) -> dict[str, Any]:
    return {"Effect": "Allow", "Action": action, **({"Resource": resource} if resource else {}), **further}


def public_pem(key: rsa.RSAPrivateKey | ec.EllipticCurvePrivateKey) -> bytes:
    return key.public_key().public_bytes(PEM, serialization.PublicFormat.SubjectPublicKeyInfo)


def private_pem(key: rsa.RSAPrivateKey | ec.EllipticCurvePrivateKey) -> bytes:
    return key.private_bytes(PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())


class Objects01(Objects):
    def configure(self, node: Node, root: str, further: str = "") -> None:
        compress = "compress = true\n" if node.region == REGION else ""
        super().configure(node, root, f'{compress}[aws]\nlisten = "{node.aws_address}"\ntls = false\n')

    def create_keys_that_age(self) -> None:
        super().create_keys_that_age()
        self.import_material(self.key(self.eu, "import-expired", "--external"), 1, "--days", 2)

    def check_keys_that_age(self) -> None:
        super().check_keys_that_age()
        key = self.keys[REGION]["import-expired"]
        wait_until(lambda: self.eu("key", "show", key)["KeyState"] == "PendingImport")

    def change(self) -> None:
        super().change()
        self.create_key_types()
        self.create_imported_keys()
        self.create_entities()
        self.create_access_keys()
        self.create_key_policy_and_grants()
        self.create_break_glass()
        self.create_buckets()
        self.create_approvals()

    # Keys

    def typed_key(self, spec: str, usage: str) -> str:
        return self.key(self.eu, f"{spec} {usage}", "--spec", spec, "--usage", usage)

    def sign(self, key: str, name: str, algorithm: str) -> None:
        signature = self.eu("key", "sign", key, "files/message", "--algorithm", algorithm)["Signature"]
        file = self.save(f"files/{name}.signature", signature)
        self.show(self.eu, "key", "verify", key, "files/message", "--signature", file, "--algorithm", algorithm)
        self.show(self.eu, "key", "public-key", key)

    def create_key_types(self) -> None:
        eu = self.eu
        for spec, algorithm in SIGNING.items():
            self.sign(self.typed_key(spec, "SIGN_VERIFY"), spec, algorithm)
        for bits in [224, 256, 384, 512]:
            key = self.typed_key(f"HMAC_{bits}", "GENERATE_VERIFY_MAC")
            mac = self.save(f"files/HMAC_{bits}.mac", eu("key", "mac", key, "files/message")["Mac"])
            self.show(eu, "key", "verify-mac", key, "files/message", "--mac", mac)
        for size in [512, 768, 1024]:
            key = self.typed_key(f"ML_KEM_{size}", "ENCAPSULATE_DECAPSULATE")
            file = self.save(
                f"files/ML_KEM_{size}.ciphertext", eu("key", "encapsulate", key)["SharedSecretCiphertextBlob"]
            )
            self.show(eu, "key", "decapsulate", key, file)
        key, algorithm = self.typed_key("RSA_4096", "ENCRYPT_DECRYPT"), "--algorithm=RSAES_OAEP_SHA_256"
        file = self.save(
            "files/RSA.ciphertext", eu("key", "encrypt", key, "files/message", algorithm)["CiphertextBlob"]
        )
        self.show(eu, "key", "decrypt", file, "--key-id", key, algorithm)
        peer = self.save("files/peer.pem", public_pem(ec.generate_private_key(ec.SECP256R1())))
        self.show(eu, "key", "derive-shared-secret", self.typed_key("ECC_NIST_P256", "KEY_AGREEMENT"), peer)
        pair = eu("key", "data-key-pair", "alias/main", "--spec", "ECC_NIST_P256", "--without-plaintext")
        self.show(eu, "key", "decrypt", self.save("files/data-key-pair", pair["PrivateKeyCiphertextBlob"]))

        # No later call uses this key.
        key = self.key(eu, "used-once")
        eu("key", "data-key", key)
        self.show(eu, "key", "last-usage", key)

    def import_material(self, key: str, seed: int, *options: Argument) -> None:
        self.eu.text("key", "import", key, self.save("files/material", random.Random(seed).randbytes(32)), *options)

    def create_imported_keys(self) -> None:
        eu = self.eu
        self.key(eu, "import-pending", "--external")
        key = self.key(eu, "import-deleted", "--external")
        self.import_material(key, 2)
        eu.text("key", "delete-material", key)
        key = self.key(eu, "imported", "--external")
        self.import_material(key, 3, "--days", 100, "--description", "first")
        self.encrypt(key, "imported-first")
        self.import_material(key, 4, "--new")
        eu.text("key", "rotate", key)
        self.encrypt(key, "imported-second")
        self.import_material(key, 5, "--new", "--description", "staged")
        key = self.key(eu, "imported-signing", "--external", "--spec", "ECC_NIST_P256", "--usage", "SIGN_VERIFY")
        eu.text("key", "import", key, self.save("files/material", private_pem(ec.generate_private_key(ec.SECP256R1()))))
        self.sign(key, "imported", "ECDSA_SHA_256")

    # Access

    def document(self, *statements: dict[str, Any]) -> str:
        return self.save("files/policy.json", policy(*statements))

    def credentials(self, name: str, key: Any) -> None:
        self.save(f"credentials/{name}", json.dumps(key))

    def show_identity(self, node: Node, credentials: str, error: str | None = None) -> None:
        self.show(node, "sts", "get_caller_identity", caller=credentials, request={}, error=error)

    def create_entities(self) -> None:
        eu = self.eu
        eu.text("policy", "create", "readers", self.document(allow("kms:Encrypt")), "--description", "Reads")
        eu.text("policy", "update", "readers", self.document(allow("kms:Decrypt")))
        eu.text("policy", "create", "boundary", self.document(allow("kms:*"), allow("s3:*")))
        eu.text("user", "create", "kim", "--path", "/shop/", "--boundary", "boundary", "--tag", "team=shop")
        eu.text("policy", "put", "inline", "user/kim", self.document(allow("kms:DescribeKey")))
        eu.text("group", "create", "staff")
        eu.text("group", "add-user", "staff", "kim")
        eu.text("policy", "attach", "readers", "group/staff")
        eu.text("user", "create", "left")
        eu.text("user", "delete", "left")
        eu.text("user", "create", "partner", "--account", "444455556666")
        trust = self.document(allow("sts:*", None, Principal={"AWS": user(f"admin-{REGION}")}))
        eu.text("role", "create", "reader", "--trust", trust, "--description", "Reads", "--max-session", 43200)
        eu.text("policy", "attach", "readers", "role/reader")
        limit = self.document(allow("kms:Decrypt"))
        session = eu("role", "assume", "reader", "--valid", 43200, "--policy", limit, "--tag", "job=report")
        self.credentials("session", session)
        self.show_identity(eu, "session")
        for node in [self.eu, self.us]:
            for noun, name in [("user", "kim"), ("group", "staff"), ("role", "reader"), ("policy", "readers")]:
                self.show(node, noun, "list")
                self.show(node, noun, "show", name)
            self.show(node, "policy", "show", "inline", "user/kim")
            self.show(node, "user", "list", "--account", "444455556666")
        for action in ["kms:Decrypt", "kms:DescribeKey"]:
            self.show(eu, "policy", "simulate", "user/kim", action, "--key-id", "alias/main", ignored=PROSE)

    def create_access_keys(self) -> None:
        eu = self.eu
        for name, owner, options in [
            ("active", "admin-eu-west-1", []),
            ("local", "admin-eu-west-1", ["--local"]),
            ("deleted", "shop/kim", []),
            ("disabled", "shop/kim", []),
        ]:
            key = eu("access-key", "create", user(owner), *options)
            self.credentials(name, key)
            self.deployment.aws(REGION, "sts", name, "get_caller_identity")
            if name in ["deleted", "disabled"]:
                eu.text("access-key", name.removesuffix("d"), key["AccessKeyId"])
        rejected = "InvalidClientTokenId"
        for node in [self.eu, self.us]:
            self.show_identity(node, "active")
            self.show_identity(node, "local", None if node is eu else rejected)
            self.show_identity(node, "deleted", rejected)
            self.show_identity(node, "disabled", rejected)
            self.show(node, "access-key", "list", user("admin-eu-west-1"), ignored=["LastUsedDate"])
            self.show(node, "access-key", "list", user("shop/kim"))

    def create_key_policy_and_grants(self) -> None:
        eu, key = self.eu, self.key(self.eu, "granted")
        self.encrypt(key, "granted", "--context", "team=shop")
        root = allow("kms:*", Principal={"AWS": f"arn:aws:iam::{ACCOUNT}:root"})
        condition = {"StringEquals": {"kms:EncryptionContext:team": "shop"}}
        partner = allow("kms:Decrypt", Principal={"AWS": "arn:aws:iam::444455556666:root"}, Condition=condition)
        eu.text("key", "policy", "put", key, self.document(root, partner))
        constraints = ["--context", "team=shop", "--retiring-principal", user("revoked"), "--name", "shop"]
        eu("grant", "create", key, user("shop/kim"), "Encrypt", "GenerateDataKey", *constraints)
        eu("grant", "create", key, user("outside"), "Decrypt", "--context", "team=hr", "--exact")
        eu.text("grant", "revoke", key, eu("grant", "create", key, user("outside"), "Encrypt")["GrantId"])
        self.show(eu, "grant", "list", key)
        for shown in [key, self.keys[REGION]["main"]]:
            self.show(eu, "key", "policy", "show", shown)
        self.show(
            eu,
            "policy",
            "simulate",
            "user/kim",
            "kms:Encrypt",
            "--key-id",
            key,
            "--context",
            "kms:EncryptionContext:team=shop",
            ignored=PROSE,
        )

    def create_break_glass(self) -> None:
        for node in [self.eu, self.us]:
            directory = f"{node.region}/break-glass"
            node.text("break-glass", "seal", "--shares", 3, "--threshold", 2, "--out", directory, "--valid", 43200)
            self.show(node, "break-glass", "status")
        shares = [f"{OTHER_REGION}/break-glass/share-{number}" for number in [1, 3]]
        self.credentials("break-glass", self.us("break-glass", "open", *shares, "--reason", "incident 42"))
        self.show_identity(self.us, "break-glass")

    def create_approvals(self) -> None:
        """Leaves the second Region with the two-person rule, and a waiting, an approved and a denied call."""
        us, second = self.us, f"{OTHER_REGION}/second"
        us("principal", "create", user("second"), "--kind", "operator", "--out", second)
        us.text("approval", "require", "DisableKey")
        for decision in ["wait", "approve", "deny"]:
            key = self.key(us, f"approval-{decision}", "--alias", f"alias/approval-{decision}")
            request = us.request_approval("key", "disable", key)
            if decision != "wait":
                us.text("approval", decision, request, caller=second)
        self.show(us, "approval", "list")

    # S3

    def s3(self, operation: str, **request: Any) -> Any:
        return self.deployment.aws(REGION, "s3", "s3-user", operation, **request)

    def show_s3(self, operation: str, error: str | None = None, **request: Any) -> None:
        self.show(self.eu, "s3", operation, caller="s3-user", request=request, error=error)

    def create_buckets(self) -> None:
        eu = self.eu
        key = eu("service", "register", "s3.amazonaws.com")
        self.save(
            "s3/credentials.toml",
            f'access_key_id = "{key["AccessKeyId"]}"\nsecret_access_key = "{key["SecretAccessKey"]}"\n',
        )
        self.show(eu, "service", "list")
        eu.text("user", "create", "s3-user")
        eu.text("policy", "put", "all", "user/s3-user", self.document(allow("s3:*"), allow("kms:*")))
        self.credentials("s3-user", eu("access-key", "create", user("s3-user")))
        with self.deployment.s3_server():
            self.create_objects(eu("key", "show", "alias/main")["Arn"])
        self.keys[REGION]["managed"] = eu("key", "show", "alias/aws/s3")["KeyId"]

    def create_objects(self, key: str) -> None:
        for bucket in ["plain", "encrypted", "removed"]:
            self.s3("create_bucket", Bucket=bucket, CreateBucketConfiguration={"LocationConstraint": REGION})
        self.s3("delete_bucket", Bucket="removed")
        default = {"SSEAlgorithm": "aws:kms", "KMSMasterKeyID": key}
        rules = {"Rules": [{"ApplyServerSideEncryptionByDefault": default, "BucketKeyEnabled": True}]}
        self.s3("put_bucket_encryption", Bucket="encrypted", ServerSideEncryptionConfiguration=rules)
        readers = allow("s3:GetObject", "arn:aws:s3:::plain/*", Principal={"AWS": user("shop/kim")})
        self.s3("put_bucket_policy", Bucket="plain", Policy=policy(readers))

        document = (self.deployment.directory / "files/document").read_bytes()
        sse = {"ServerSideEncryption": "aws:kms"}
        objects: list[tuple[str, str, dict[str, Any]]] = [
            ("plain", "ordner/grüße.txt", {"ContentType": "text/plain", "Metadata": {"a": "b"}, "Tagging": "c=d"}),
            ("plain", "empty", {"Body": b""}),
            ("plain", "managed-key", {**sse, "ChecksumAlgorithm": "SHA256"}),
            ("plain", "own-key", {**sse, "SSEKMSKeyId": key, "SSEKMSEncryptionContext": "eyJhIjoiYiJ9"}),
            ("encrypted", "bucket-key", {"Body": document}),
        ]
        for bucket, name, request in objects:
            self.s3("put_object", Bucket=bucket, Key=name, **{"Body": PLAINTEXT, **request})
            self.show_s3("get_object", Bucket=bucket, Key=name, ChecksumMode="ENABLED")
        self.s3("put_object", Bucket="plain", Key="removed", Body=PLAINTEXT)
        self.s3("delete_object", Bucket="plain", Key="removed")
        self.show_s3("get_object", "NoSuchKey", Bucket="plain", Key="removed")

        # A part that is not the last has 5 MiB. It compresses only if it is not encrypted.
        self.upload_parts("plain", "two-parts", [bytes(5 << 20), b"end"], complete=True)
        self.upload_parts("encrypted", "one-part", [PLAINTEXT.encode()], complete=True)
        self.upload_parts("encrypted", "unfinished", [PLAINTEXT.encode()], complete=False)

        self.show_s3("get_object", Bucket="encrypted", Key="bucket-key", Range="bytes=65000-66000")
        self.show_s3("get_object_tagging", Bucket="plain", Key="ordner/grüße.txt")
        self.show_s3("get_bucket_policy", Bucket="plain")
        self.show_s3("get_bucket_encryption", Bucket="encrypted")
        self.show_s3("list_multipart_uploads", Bucket="encrypted")
        self.show_s3("list_buckets")
        for bucket in ["plain", "encrypted"]:
            self.show_s3("list_objects_v2", Bucket=bucket)

    def upload_parts(self, bucket: str, name: str, bodies: list[bytes], complete: bool) -> None:
        upload = {"Bucket": bucket, "Key": name}
        upload["UploadId"] = self.s3("create_multipart_upload", **upload)["UploadId"]
        parts = [
            {"PartNumber": number, "ETag": self.s3("upload_part", PartNumber=number, Body=body, **upload)["ETag"]}
            for number, body in enumerate(bodies, 1)
        ]
        if complete:
            self.s3("complete_multipart_upload", MultipartUpload={"Parts": parts}, **upload)
            self.show_s3("get_object", Bucket=bucket, Key=name)
        else:
            self.show_s3("list_parts", None, **upload)

    # The record

    def show_region(self, node: Node) -> None:
        super().show_region(node)
        for grouping in ["key", "principal", "operation", "kind"]:
            self.show(
                node, "usage", "report", "--by", grouping, "--since", CREATED, "--until", RECORDED, ignored=PRICES
            )

    def show_key(self, node: Node, key: str) -> None:
        if node("key", "show", key)["KeySpec"] == "SYMMETRIC_DEFAULT":
            super().show_key(node, key)
        else:
            self.show(node, "key", "show", key)

    def record(self) -> None:
        with self.deployment.s3_server():
            super().record()
        key = rsa.generate_private_key(65537, 2048)
        self.save("audit/public.pem", public_pem(key))
        signing = ["--signing-key", self.save("audit/private.pem", private_pem(key))]
        self.eu.text("audit", "heads", "--out", "audit/heads.json", *signing)
        self.us.text("audit", "export", "--out", "audit/export", *signing)
