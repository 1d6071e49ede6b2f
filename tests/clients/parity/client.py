"""The client of the conformance suite. It records evidence for the parity table."""
import copy
import datetime
import functools
import uuid

from support import OTHER_REGION, REGION, wait_until

from . import actions, model, specs
from .protocols import KmsError, connect

# A busy machine can cause these errors, and SDKs retry them.
TRANSIENT = {"DependencyTimeout", "KeyUnavailable", "Throttling"}


class Kms:
    """A client with one method for each operation, for example `kms.Encrypt(KeyId=..., Plaintext=...)`."""

    def __init__(self, protocol, regions, evidence, region=REGION):
        self._protocol, self._regions, self._evidence = protocol, regions, evidence
        # The variables replace those of `keyward dev env`.
        self._region, self._variables = region, {}

    @property
    def _connection(self):
        return connect(self._protocol, self._regions, self._region, **self._variables)

    def _copy(self, **attributes):
        client = copy.copy(self)
        vars(client).update(attributes)
        return client

    def __getattr__(self, operation):
        if operation not in model.OPERATIONS and operation not in actions.ACTIONS:
            raise AttributeError(operation)
        return functools.partial(self.call, operation)

    @property
    def other(self):
        """A client of the other Region."""
        return self._copy(_region=OTHER_REGION)

    def attempt(self, operation, **request):
        """Sends a request once, and records nothing. Returns the response or the error."""
        try:
            return self._connection.call(operation, request)
        except KmsError as error:
            return error

    def outcome(self, operation, request, expected=None):
        """Like `attempt`, but retries transient errors other than the expected error."""
        outcomes = []

        def is_final():
            outcomes.append(self.attempt(operation, **request))
            return error_name(outcomes[-1]) not in TRANSIENT - {expected}

        try:
            wait_until(is_final)
        except AssertionError as failure:
            failure.add_note(f"{operation}: {outcomes[-1:]}")
            raise
        return outcomes[-1]

    def _send(self, operation, request, expected=None):
        outcome = self.outcome(operation, request, expected)
        if error_name(outcome) != expected:
            raise AssertionError(f"{operation}: expected {expected or 'success'}, got {outcome!s:.400}")
        return outcome

    def call(self, operation, **request):
        response = self._send(operation, request)
        self._evidence.success(operation, request, response)
        return response

    def fails(self, error, operation, **request):
        """Asserts that a call fails with the named error, and returns the error."""
        outcome = self._send(operation, request, error)
        self._evidence.error(operation, request, error)
        return outcome

    def refuses(self, member, operation, error="UnsupportedOperation", **request):
        """Asserts that Keyward refuses a member's value."""
        if self._connection.can_send(operation, request):
            self._send(operation, request, error)
        self._evidence.refusal(operation, request, member, error)

    def key(self, spec="SYMMETRIC_DEFAULT", usage=None, **request):
        """Creates a key, and returns its ARN."""
        usage = usage or next(iter(specs.ALGORITHMS[spec]))
        return self.CreateKey(KeySpec=spec, KeyUsage=usage, **request)["KeyMetadata"]["Arn"]

    def alias(self, key):
        name = alias_name()
        self.CreateAlias(AliasName=name, TargetKeyId=key)
        return name

    def describe(self, key):
        return self.DescribeKey(KeyId=key)["KeyMetadata"]

    def state(self, key):
        """Returns the state of a key, or the name of the error."""
        outcome = self.attempt("DescribeKey", KeyId=key)
        return error_name(outcome) or outcome["KeyMetadata"]["KeyState"]

    def wait_for_state(self, key, state):
        wait_until(lambda: self.state(key) == state)

    def public_key(self, key):
        return self.GetPublicKey(KeyId=key)["PublicKey"]

    def encrypt(self, key, **request):
        return self.Encrypt(KeyId=key, Plaintext=specs.MESSAGE, **request)["CiphertextBlob"]

    def decrypt(self, blob, **request):
        return self.Decrypt(CiphertextBlob=blob, **request)["Plaintext"]

    def materials(self, key):
        """Returns all key materials of a key by their ids."""
        entries = self.ListKeyRotations(KeyId=key, IncludeKeyMaterial="ALL_KEY_MATERIAL")["Rotations"]
        return {entry["KeyMaterialId"]: entry for entry in entries}

    def current_material(self, key):
        return self.describe(key)["CurrentKeyMaterialId"]

    def rotate(self, key):
        """Rotates a key, and returns the id of the new key material."""
        before = self.current_material(key)
        assert self.RotateKeyOnDemand(KeyId=key) == {"KeyId": key}
        wait_until(lambda: self.current_material(key) != before)
        return self.current_material(key)

    def replicate(self, key, state="Enabled"):
        """Replicates a key to the other Region, and returns the ARN of the replica."""
        replica = self.ReplicateKey(KeyId=key, ReplicaRegion=OTHER_REGION)["ReplicaKeyMetadata"]["Arn"]
        self.other.wait_for_state(replica, state)
        # The primary's Region learns a little later that the replica exists.
        grpc = Kms("grpc", self._regions, self._evidence)
        wait_until(lambda: not any(
            region["Creating"] for region in grpc._send("GetKeyReplicationStatus", {"KeyId": key})["Regions"]))
        return replica


def error_name(outcome):
    return outcome.name if isinstance(outcome, KmsError) else None


def alias_name():
    return f"alias/{uuid.uuid4()}"


def key_id(arn):
    return arn.split("/")[1]


def tags(**pairs):
    return [{"TagKey": key, "TagValue": value} for key, value in pairs.items()]


def is_near(time, expected):
    return abs(time - expected) < datetime.timedelta(minutes=10)


def altered(data, at=-1):
    """Returns the bytes with one bit flipped."""
    data = bytearray(data)
    data[at] ^= 1
    return bytes(data)
