"""Features that Keyward does not have. It must refuse them, and never report success."""
from . import each, model, samples


def placeholder(name, variant):
    """Returns a value of a shape. The variant selects among enum values."""
    shape = model.SHAPES[name]
    if "enum" in shape:
        return shape["enum"][variant % len(shape["enum"])]
    if shape["type"] == "structure":
        return {member: placeholder(target["shape"], variant) for member, target in shape["members"].items()}
    if shape["type"] == "list":
        item = shape["member"]["shape"]
        return model.ENUMS.get(item) or [placeholder(item, variant)]
    return {"string": "x" * shape.get("min", 1), "blob": b"x", "integer": 1, "boolean": True, "map": {}}[shape["type"]]


@each("operation, member", [(operation, "Recipient") for operation in samples.having("Recipient")])
def test_members(kms, operation, member):
    _, request = samples.sample(kms, operation)
    kms.refuses(member, operation, **request, **{member: placeholder(model.members(operation)[member], 0)})


@each("operation, member, value", [
    ("GenerateDataKeyPair", "KeyPairSpec", "SM2"),
    ("GenerateDataKeyPairWithoutPlaintext", "KeyPairSpec", "SM2"),
    ("GetParametersForImport", "WrappingKeySpec", "SM2"),
    ("GetParametersForImport", "WrappingAlgorithm", "SM2PKE"),
    ("GetParametersForImport", "WrappingAlgorithm", "RSAES_PKCS1_V1_5"),
    ("ListKeys", "ResourceOwners", ["OTHER_ACCOUNTS_VIA_RAM"])])
def test_values(kms, operation, member, value):
    _, request = samples.sample(kms, operation)
    kms.refuses(member, operation, **{**request, member: value})


def test_sm2(kms):
    for member in ["KeySpec", "CustomerMasterKeySpec"]:
        kms.refuses(member, "CreateKey", KeyUsage="SIGN_VERIFY", **{member: "SM2"})
    for operation, member, value in [("Encrypt", "EncryptionAlgorithm", "SM2PKE"),
                                     ("Sign", "SigningAlgorithm", "SM2DSA")]:
        _, request = samples.sample(kms, operation)
        kms.refuses(member, operation, "InvalidKeyUsage", **{**request, member: value})
