"""The rounds of calls that run during an upgrade.

Each call goes to a random node, over a random protocol. Each acknowledged change is then read on every node.
A round changes only objects that it has created, so its results hold forever.
"""

import contextlib
import os
import random
import ssl
import uuid

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from rolling_clients import AwsClient, GrpcClient, assert_rejected
from rolling_region import Identity, user_arn
from support import wait_until


def accepts(protocol, credentials):
    """Returns a check that a server accepts a certificate or an access key."""

    def check(server):
        with contextlib.closing(protocol(server, credentials)) as client:
            assert len(client.call("GenerateRandom", NumberOfBytes=8)["Plaintext"]) == 8

    return check


def rejects(protocol, credentials):
    """Returns a check that a server rejects a revoked certificate or a disabled access key."""

    def check(server):
        with contextlib.closing(protocol(server, credentials)) as client:
            assert_rejected(client, "UnrecognizedClientException", "GenerateRandom", NumberOfBytes=8)

    return check


class Workloads:
    """The calls of applications in the Region `home`, which is linked with `other`."""

    def __init__(self, load, home, other):
        self.load, self.home, self.other = load, home, other
        self.shared_key = self._create_related_keys()
        self.first_grant = self._grant_request(self.shared_key)
        self.first_grant_id = self._call("CreateGrant", **self.first_grant)["GrantId"]

    def start(self):
        self.load.add(self.home, self.ciphertexts)
        self.load.add(self.home, self.keys, self.credentials, self.multi_region_keys)

    def ciphertexts(self):
        decrypts = self._encrypt(self.shared_key)
        for region in [self.home, self.other]:
            decrypts(random.choice(region.servers()))

    def keys(self):
        key = self._call("CreateKey")["KeyMetadata"]["KeyId"]
        decrypts = self._encrypt(key)

        tags = [{"TagKey": "round", "TagValue": uuid.uuid4().hex}]
        self._call("TagResource", KeyId=key, Tags=tags)
        self.load.keep(self.home, self._returns(tags, lambda response: response["Tags"], "ListResourceTags", KeyId=key))

        def is_disabled(server):
            assert_rejected(self.load.client(server), "DisabledException", "Encrypt", KeyId=key, Plaintext=b"x")

        self._call("DisableKey", KeyId=key)
        self.load.check(self.home, is_disabled)
        self._call("EnableKey", KeyId=key)
        self.load.keep(self.home, decrypts)
        self._grants(key)

    def _grants(self, key):
        """An identical retry returns the same grant, whichever version created it and whichever gets the retry."""
        request = self._grant_request(key)
        grant = self._call("CreateGrant", **request)["GrantId"]

        def ids(response):
            return [entry["GrantId"] for entry in response["Grants"]]

        self.load.check(self.home, self._returns([grant], ids, "ListGrants", KeyId=key))
        self.load.check(self.home, self._returns(grant, lambda retry: retry["GrantId"], "CreateGrant", **request))
        self.load.keep(self.home, self._returns([grant], ids, "ListGrants", KeyId=key))
        assert self._call("CreateGrant", **self.first_grant)["GrantId"] == self.first_grant_id

    def credentials(self):
        arn, key = user_arn(uuid.uuid4().hex), ec.generate_private_key(ec.SECP256R1())
        request = x509.CertificateSigningRequestBuilder().subject_name(x509.Name([])).sign(key, hashes.SHA256())
        signing = {"CertificateSigningRequest": request.public_bytes(serialization.Encoding.DER)}
        key_pem = key.private_bytes(
            serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
        )

        def identity(response):
            return Identity(ssl.DER_cert_to_PEM_cert(response["Certificate"]).encode(), key_pem)

        first = identity(self._operate("CreatePrincipal", Arn=arn, Kinds=["user"], **signing))
        with contextlib.closing(GrpcClient(random.choice(self.home.servers()), first)) as client:
            renewed = identity(client.call("RenewCertificate", **signing))
        self.load.keep(self.home, accepts(GrpcClient, renewed))

        access_key = self._operate("CreateAccessKey", Arn=arn)
        accepts(AwsClient, access_key)(random.choice(self.home.servers()))
        self._operate("SetAccessKeyStatus", AccessKeyId=access_key["AccessKeyId"], Status="Inactive")
        self.load.check(self.home, rejects(AwsClient, access_key))

        def statuses(server):
            listed = self.load.operator(server).call("ListAccessKeys", Arn=arn)["AccessKeys"]
            assert [entry["Status"] for entry in listed] == ["Inactive"], server

        self.load.keep(self.home, statuses)

    def multi_region_keys(self):
        """Replicates a key, rotates it, and moves its primary to the other Region."""
        key = self._create_related_keys()
        first_material = self._call("DescribeKey", KeyId=key)["KeyMetadata"]["CurrentKeyMaterialId"]
        before_rotation = self._encrypt(key)
        self.load.check(self.other, before_rotation)

        def summary(response):
            metadata = response["KeyMetadata"]
            primary = metadata["MultiRegionConfiguration"]["PrimaryKey"]["Region"]
            return metadata["KeyState"], primary, metadata["CurrentKeyMaterialId"] != first_material

        def is_rotated_with_primary_in(region):
            return self._returns(("Enabled", region.name, True), summary, "DescribeKey", KeyId=key)

        self._call("RotateKeyOnDemand", KeyId=key)
        self._wait_for(self.home, is_rotated_with_primary_in(self.home))
        after_rotation = self._encrypt(key)
        self.load.check(self.other, after_rotation)

        self._call("UpdatePrimaryRegion", KeyId=key, PrimaryRegion=self.other.name)
        has_moved = is_rotated_with_primary_in(self.other)
        for region in [self.other, self.home]:
            self._wait_for(region, has_moved)
            for check in [has_moved, before_rotation, after_rotation]:
                self.load.keep(region, check)

    def _wait_for(self, region, check):
        """Waits for a change that ends after its call was acknowledged. A call that fails is still an error."""

        def holds():
            with contextlib.suppress(AssertionError):
                self.load.check(region, check)
                return True

        wait_until(holds)

    def _create_related_keys(self):
        key = self._call("CreateKey", MultiRegion=True)["KeyMetadata"]["KeyId"]
        self._call("ReplicateKey", KeyId=key, ReplicaRegion=self.other.name)
        change = self._replication(key)["Change"]
        self.load.any_client(self.other, GrpcClient).call("WaitForChange", Change=change)
        wait_until(lambda: not any(copy["Creating"] for copy in self._replication(key)["Regions"]))
        return key

    def _replication(self, key):
        return self.load.any_client(self.home, GrpcClient).call("GetKeyReplicationStatus", KeyId=key)

    def _grant_request(self, key):
        return {
            "KeyId": key,
            "Name": "retried",
            "GranteePrincipal": self.home.app_arn,
            "RetiringPrincipal": self.home.app_arn,
            "Operations": ["Encrypt", "Decrypt"],
            "Constraints": {"EncryptionContextSubset": {"purpose": "upgrade"}},
        }

    def _encrypt(self, key):
        """Encrypts in the home Region, and returns a check that a server decrypts the result."""
        plaintext, request = os.urandom(32), {"KeyId": key, "EncryptionContext": {"purpose": "upgrade"}}
        blob = self._call("Encrypt", Plaintext=plaintext, **request)["CiphertextBlob"]
        return self._returns(plaintext, lambda result: result["Plaintext"], "Decrypt", CiphertextBlob=blob, **request)

    def _returns(self, expected, select, operation, **request):
        """Returns a check of the part of a response that `select` picks."""

        def check(server):
            found = select(self.load.client(server).call(operation, **request))
            assert found == expected, f"{operation} of {request['KeyId']} at {server}: {found}; expected {expected}"

        return check

    def _call(self, operation, **request):
        return self.load.any_client(self.home).call(operation, **request)

    def _operate(self, operation, **request):
        return self.load.operator(random.choice(self.home.servers())).call(operation, **request)
