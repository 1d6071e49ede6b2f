"""A valid request for each operation, for the tests that apply one rule to many operations."""
from support import OTHER_REGION

from . import model, reference
from .access import DEV, key_policy
from .client import alias_name, tags
from .importer import Importer
from .specs import MESSAGE

SUPPORTED = list(model.OPERATIONS)
ON_STORES = [f"{verb}CustomKeyStore" for verb in ["Connect", "Disconnect", "Update", "Delete"]]
# A custom key store needs an HSM or a proxy. So these samples name one that does not exist, and get this error.
ABSENT = {"CreateCustomKeyStore": "CloudHsmClusterNotFound", **dict.fromkeys(ON_STORES, "CustomKeyStoreNotFound")}
CRYPTOGRAPHIC = model.ENUMS["KeyLastUsageTrackingOperation"]
READS_MATERIAL = [*CRYPTOGRAPHIC, "GetPublicKey"]
IMPORT = ["GetParametersForImport", "ImportKeyMaterial", "DeleteImportedKeyMaterial"]

# The key spec and usage of the operations that cannot use a symmetric key.
KEY_TYPES = {
    **dict.fromkeys(["Sign", "Verify", "GetPublicKey"], ("ECC_NIST_P256", "SIGN_VERIFY")),
    **dict.fromkeys(["GenerateMac", "VerifyMac"], ("HMAC_256", "GENERATE_VERIFY_MAC")),
    **dict.fromkeys(["Encapsulate", "Decapsulate"], ("ML_KEM_768", "ENCAPSULATE_DECAPSULATE")),
    "DeriveSharedSecret": ("ECC_NIST_P256", "KEY_AGREEMENT"),
}


def key_type(operation):
    return KEY_TYPES.get(operation, ("SYMMETRIC_DEFAULT", "ENCRYPT_DECRYPT"))


def having(member):
    return [operation for operation in SUPPORTED if member in model.members(operation)]


def declaring(error):
    return [operation for operation in SUPPORTED if error in model.errors(operation)]


def key_member(operation):
    names = ["KeyId", "TargetKeyId", "DestinationKeyId"]
    return next((name for name in names if name in model.members(operation)), None)


def with_key(operation, request, key):
    return {**request, key_member(operation): key} if key_member(operation) else request


def sample(kms, operation):
    """Creates a key that fits the operation. Returns its ARN and a request."""
    key = kms.key(*key_type(operation), Origin="EXTERNAL" if operation in IMPORT else "AWS_KMS",
                  MultiRegion=operation in ["ReplicateKey", "UpdatePrimaryRegion"])
    return key, request_for(kms, operation, key)


def request_for(kms, operation, key):
    return with_key(operation, other_members(kms, operation, key), key)


def other_members(kms, operation, key):
    match operation:
        case "Encrypt":
            return dict(Plaintext=MESSAGE)
        case "Decrypt" | "ReEncrypt":
            return dict(CiphertextBlob=kms.encrypt(key))
        case "GenerateDataKey" | "GenerateDataKeyWithoutPlaintext" | "GenerateRandom":
            return dict(NumberOfBytes=32)
        case "GenerateDataKeyPair" | "GenerateDataKeyPairWithoutPlaintext":
            return dict(KeyPairSpec="ECC_NIST_P256")
        case "Sign":
            return dict(Message=MESSAGE, SigningAlgorithm="ECDSA_SHA_256")
        case "Verify":
            request = request_for(kms, "Sign", key)
            return dict(request, Signature=kms.Sign(**request)["Signature"])
        case "GenerateMac":
            return dict(Message=MESSAGE, MacAlgorithm="HMAC_SHA_256")
        case "VerifyMac":
            request = request_for(kms, "GenerateMac", key)
            return dict(request, Mac=kms.GenerateMac(**request)["Mac"])
        case "Encapsulate":
            return dict(EncapsulationAlgorithm="ML_KEM")
        case "Decapsulate":
            return dict(EncapsulationAlgorithm="ML_KEM", SharedSecretCiphertextBlob=bytes(1088))
        case "DeriveSharedSecret":
            return dict(KeyAgreementAlgorithm="ECDH", PublicKey=kms.public_key(key))
        case "CreateAlias":
            return dict(AliasName=alias_name())
        case "UpdateAlias":
            return dict(AliasName=kms.alias(kms.key()))
        case "DeleteAlias":
            return dict(AliasName=kms.alias(key))
        case "PutKeyPolicy":
            return dict(Policy=key_policy())
        case "CreateGrant":
            return dict(GranteePrincipal=DEV, Operations=["DescribeKey"])
        case "RetireGrant" | "RevokeGrant":
            return dict(GrantId=kms.grant(key, DEV, "DescribeKey", RetiringPrincipal=DEV)["GrantId"])
        case "ListRetirableGrants":
            return dict(RetiringPrincipal=DEV)
        case "TagResource":
            return dict(Tags=tags(team="a"))
        case "UntagResource":
            return dict(TagKeys=["team"])
        case "UpdateKeyDescription":
            return dict(Description="new")
        case "ReplicateKey":
            return dict(ReplicaRegion=OTHER_REGION)
        case "UpdatePrimaryRegion":
            return dict(PrimaryRegion=OTHER_REGION)
        case "GetParametersForImport":
            return dict(WrappingAlgorithm="RSAES_OAEP_SHA_256", WrappingKeySpec="RSA_2048")
        case "CreateCustomKeyStore":
            return dict(CustomKeyStoreName="none", CloudHsmClusterId="cluster-doesnotexist", KeyStorePassword="1234567")
        case _ if operation in ON_STORES:
            return dict(CustomKeyStoreId="cks-" + "0" * 17)
        case "ImportKeyMaterial":
            return Importer(kms, key).request(reference.material("SYMMETRIC_DEFAULT"))
    return {}
