"""The hand-written part of the parity table. An entry fails the test if a call shows its row, or if AWS removes it."""
from support import ROOT

from .samples import READS_MATERIAL, SUPPORTED

# Members, enums and actions that only AWS's protocol has, although Keyward accepts them.
NOT_IN_GRPC = {"ResourceOwners", "ResourceOwnerType", "AssumeRoleWithWebIdentity"}

# Actions whose only correct response is an error.
ALWAYS_FAILS = dict.fromkeys(["DeleteLoginProfile", "GetLoginProfile", "GetInstanceProfile"], "NotFound")

NO_VPC = "Keyward has no subnets and no VPC endpoint services."

# Errors, operations, reason.
IMPOSSIBLE_ERRORS = [
    ("CloudHsmClusterNotActive", "ConnectCustomKeyStore CreateCustomKeyStore UpdateCustomKeyStore",
     "Nodes first contact the HSM while the store connects. ConnectionErrorCode reports a failure."),
    ("CloudHsmClusterInvalidConfiguration", "ConnectCustomKeyStore CreateCustomKeyStore CreateKey",
     "Keyward has no rules about subnets or the number of HSMs."),
    ("XksProxyUriEndpointInUse XksProxyVpcEndpointServiceInUse XksProxyVpcEndpointServiceInvalidConfiguration",
     "CreateCustomKeyStore UpdateCustomKeyStore", "Only a proxy behind a VPC endpoint service causes this error."),
    ("InvalidArn", "CreateKey", "An invalid ARN in the policy returns MalformedPolicyDocument."),
    ("NotFound", "ListRetirableGrants", "The list is empty for a principal that does not exist."),
    ("KMSInvalidState", "DeleteAlias GetKeyPolicy GetKeyRotationStatus ListGrants ListKeyPolicies ListKeyRotations "
     "PutKeyPolicy RetireGrant RevokeGrant",
     "The operation works in every key state."),
    ("LimitExceeded", "EnableKey", "Disabled keys already count toward the limit on keys."),
    ("Disabled", "GetPublicKey", "The public key of a disabled key is returned, as in AWS's table of key states."),
    ("InvalidKeyUsage", "GetPublicKey", "A key without a public key returns UnsupportedOperation."),
    ("KMSInternal", " ".join(name for name in SUPPORTED if name not in READS_MATERIAL),
     "The operation reads no key material from the disk. A failed write returns DependencyTimeout."),
]

# Errors that take too long to cause through the API. Error, operation, file, test.
UNIT_TESTED_ERRORS = [
    ("LimitExceeded", "CreateGrant", "crates/server/state/src/keys/grants.rs", "a_key_cannot_exceed_its_limit_on_grants"),
]

# Enum, values, reason.
IMPOSSIBLE_VALUES = [
    ("ConnectionErrorCodeType", ["SUBNET_NOT_FOUND", "INSUFFICIENT_FREE_ADDRESSES_IN_SUBNET",
                                 "XKS_VPC_ENDPOINT_SERVICE_NOT_FOUND",
                                 "XKS_VPC_ENDPOINT_SERVICE_INVALID_CONFIGURATION"], NO_VPC),
    ("ConnectionStateType", ["DISCONNECTING"], "A store is disconnected on every node when the call returns."),
]


def results():
    """Yields each row with its result."""
    for errors, operations, reason in IMPOSSIBLE_ERRORS:
        for error in errors.split():
            yield from ((("error", operation, error), ("cannot occur", reason)) for operation in operations.split())
    for error, operation, file, test in UNIT_TESTED_ERRORS:
        assert f"fn {test}()" in (ROOT / file).read_text()
        yield ("error", operation, error), ("implemented", f"{file}: {test}")
    for enum, values, reason in IMPOSSIBLE_VALUES:
        yield from ((("value", enum, value), ("cannot occur", reason)) for value in values)
