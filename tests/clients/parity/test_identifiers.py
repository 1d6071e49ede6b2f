"""Each member of a response that names a key has the form that AWS gives it: the key's ARN, or its id."""

from support import ACCOUNT

from . import each, model, samples
from .access import DEV, root
from .client import key_id

# AWS returns the id in these members. All other members whose names end in KeyId have the ARN.
IDS = {"KeyMetadata.KeyId", "KeyListEntry.KeyId", "AliasListEntry.TargetKeyId", "GetKeyLastUsageResponse.KeyId"}


def key_members(shape_name, value=None):
    """Yields the name and the value of each member that names a key. Without a value, it walks the model."""
    shape = model.SHAPES[shape_name]
    if shape["type"] == "list":
        for item in [None] if value is None else value:
            yield from key_members(shape["member"]["shape"], item)
    for name, member in shape.get("members", {}).items():
        inner = None if value is None else value.get(name)
        if value is not None and inner is None:
            continue
        if name in ["KeyId", "SourceKeyId", "TargetKeyId"]:
            yield f"{shape_name}.{name}", inner
        else:
            yield from key_members(member["shape"], inner)


def output(operation):
    return model.OPERATIONS[operation].get("output", {}).get("shape")


@each("operation", [name for name in samples.SUPPORTED if output(name) and list(key_members(output(name)))])
def test_arns_and_ids(kms, operation):
    key, request = samples.sample(kms, operation)
    match operation:
        case "CancelKeyDeletion":
            kms.ScheduleKeyDeletion(KeyId=key)
        case "ListAliases":
            kms.alias(key)
        case "ListGrants" | "ListRetirableGrants":
            kms.grant(key, DEV, "DescribeKey", RetiringPrincipal=DEV)
        case "ListKeyRotations":
            request["IncludeKeyMaterial"] = "ALL_KEY_MATERIAL"
        case _:
            pass
    # The form of the request has no influence.
    found = list(
        key_members(output(operation), kms.call(operation, **samples.with_key(operation, request, key_id(key))))
    )
    assert {name for name, _ in found} == {name for name, _ in key_members(output(operation))}
    for name, value in found:
        assert value.startswith("arn:aws:kms:") == (name not in IDS), name
        if samples.key_member(operation):
            assert value in [key, key_id(key)], name


def test_the_issuing_account_is_an_arn(kms):
    key = kms.key()
    kms.grant(key, DEV, "DescribeKey")
    assert kms.ListGrants(KeyId=key)["Grants"][0]["IssuingAccount"] == root()
    assert kms.describe(key)["AWSAccountId"] == ACCOUNT
