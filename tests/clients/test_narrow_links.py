"""A link grants what it names (docs/operate/regions.md). Each test first shows what a wide link allows."""

import json
import os
import subprocess

import pytest
from parity.access import BUILT_IN, OTHER_ACCOUNT, Caller, allow, key_policy, name_of, new_name, root, trust
from parity.client import error_name
from parity.table import Evidence
from support import ACCOUNT, OTHER_REGION, REGION, Regions, wait_until


@pytest.fixture(scope="module")
def regions(binary):
    with Regions(binary) as regions:
        yield regions


@pytest.fixture
def dev(regions):
    """The administrator of REGION, whose link with OTHER_REGION is wide."""
    link(regions, "--wide")
    return Caller("aws", regions, Evidence("links", "aws", shown=set()))


def command(regions, *arguments, region=REGION):
    return json.loads(regions.keyward(*arguments, "--output", "json", region=region))


def error_of(regions, *arguments):
    result = subprocess.run(
        [regions.binary, *arguments],
        env={**os.environ, **regions.env[REGION]},
        capture_output=True,
        text=True,
        check=False,
    )
    assert result.returncode != 0, result.stdout
    return result.stderr


def link(regions, *options):
    return command(regions, "region", "trust", OTHER_REGION, *options)


def narrow(regions, keys="replicated", accounts=ACCOUNT):
    return link(regions, "--accounts", accounts, "--keys", keys)


def status(regions):
    return command(regions, "region", "status")["Links"][0]


def is_accepted(caller):
    return not error_name(caller.outcome("GetCallerIdentity", {}))


def with_new_key(regions, dev, arn, home):
    caller = dev.with_credentials(command(regions, "access-key", "create", arn, region=home), arn)
    wait_until(lambda: is_accepted(caller) and is_accepted(caller.other))
    return caller


def administrator(regions, dev, home, account=ACCOUNT):
    """Creates a user in the Region `home`. Returns its client of REGION."""
    name = new_name()
    regions.keyward("user", "create", name, "--account", account, region=home)
    regions.keyward("policy", "attach", "AdministratorAccess", f"user/{name}", "--account", account, region=home)
    return with_new_key(regions, dev, f"arn:aws:iam::{account}:user/{name}", home)


def test_principals_of_other_accounts_do_not_count(regions, dev, tmp_path):
    named, unnamed = (administrator(regions, dev, OTHER_REGION, account) for account in [ACCOUNT, OTHER_ACCOUNT])
    session = dev.with_credentials(unnamed.other.GetSessionToken()["Credentials"])
    regions.keyward(
        "principal",
        "create",
        f"arn:aws:iam::{OTHER_ACCOUNT}:user/certified",
        "--kind",
        "user",
        "--out",
        tmp_path / "user",
        region=OTHER_REGION,
    )
    certified = dev._copy(
        _protocol="grpc", _variables={"KEYWARD_CERT": tmp_path / "user.pem", "KEYWARD_KEY": tmp_path / "user.key"}
    )
    arn = "arn:aws:iam::000000000000:service/foreign.example"
    regions.keyward("service", "register", name_of(arn), region=OTHER_REGION)
    callers = [unnamed, session, certified, with_new_key(regions, dev, arn, OTHER_REGION)]
    wait_until(lambda: all(map(is_accepted, callers)))
    local = administrator(regions, dev, REGION, OTHER_ACCOUNT)
    assert unnamed.arn in str(local.ListUsers())

    narrow(regions)
    for caller in callers:
        assert "does not name" in caller.fails("UnrecognizedClient", "GetCallerIdentity").message
    assert is_accepted(named) and is_accepted(local)
    assert unnamed.arn not in str(local.ListUsers())


def test_only_replicated_keys_are_in_reach(regions, dev):
    foreign = administrator(regions, dev, OTHER_REGION)
    single, unshared, shared = dev.key(), dev.key(MultiRegion=True), dev.key(MultiRegion=True)
    dev.replicate(shared)
    role = dev.role(trust(root()), allow("*"))
    service = dev.service()
    callers = [foreign, foreign.assume(role), foreign.assume(role).assume(role), foreign.through(service)]
    blob, alias = dev.encrypt(single), dev.alias(single)
    assert all(caller.can_encrypt(key) for caller in callers for key in [single, unshared])

    narrow(regions)
    for caller in callers:
        assert [caller.can_encrypt(key) for key in [single, unshared, shared]] == [False, False, True]
        caller.denied("Decrypt", CiphertextBlob=blob)
    assert "only replicated keys" in foreign.denied("DisableKey", KeyId=single)
    foreign.denied("ReEncrypt", CiphertextBlob=blob, DestinationKeyId=shared)
    foreign.denied("ReplicateKey", KeyId=unshared, ReplicaRegion=OTHER_REGION)
    foreign.denied("UpdateAlias", AliasName=alias, TargetKeyId=shared)
    foreign.denied("DeleteAlias", AliasName=alias)
    foreign.denied("CreateKey")
    foreign.assume(role).denied("CreateUser", UserName=new_name())
    assert foreign.arn not in regions.keyward("key", "who-can", single, "Decrypt")
    assert foreign.arn in regions.keyward("key", "who-can", shared, "Decrypt")
    assert administrator(regions, dev, REGION).assume(role).can_encrypt(single)

    narrow(regions, "all")
    assert all(caller.can_encrypt(single) for caller in callers)


@pytest.mark.parametrize("command", ["events", "review"])
def test_an_auditor_of_the_other_region_learns_nothing_of_keys_that_are_out_of_reach(regions, dev, tmp_path, command):
    name, mark = new_name(), new_name()
    arn, files = f"arn:aws:iam::{ACCOUNT}:user/{name}", tmp_path / "auditor"
    regions.keyward("principal", "create", arn, "--kind", "user", "--out", files, region=OTHER_REGION)
    regions.keyward("policy", "attach", "KeywardAuditor", f"user/{name}", region=OTHER_REGION)
    dev.Encrypt(KeyId=dev.key(Description=mark), Plaintext=b"x", EncryptionContext={"tenant": mark})
    here = {name: regions.env[REGION][name] for name in ["KEYWARD_ENDPOINTS", "KEYWARD_CA"]}
    env = here | {"KEYWARD_CERT": f"{files}.pem", "KEYWARD_KEY": f"{files}.key", "KEYWARD_OUTPUT": "json"}

    def read():
        result = subprocess.run(
            [regions.binary, "audit", command], env=env, capture_output=True, text=True, check=False
        )
        return result.stdout + result.stderr

    wait_until(lambda: mark in read())
    narrow(regions)
    assert mark not in (output := read()) and "only replicated keys" in output
    narrow(regions, "all")
    assert mark in read()


@pytest.mark.parametrize("keys", ["replicated", "all"])
def test_custom_key_stores_are_out_of_reach(regions, dev, keys):
    foreign, store = administrator(regions, dev, OTHER_REGION), {"CustomKeyStoreId": "cks-1234567890abcdef0"}
    calls = {f"{verb}CustomKeyStore": store for verb in ["Connect", "Disconnect", "Delete"]}
    calls["UpdateCustomKeyStore"] = store | {"KeyStorePassword": "another-pin"}
    for operation, request in calls.items():
        foreign.fails("CustomKeyStoreNotFound", operation, **request)
    calls["CreateCustomKeyStore"] = {"CustomKeyStoreName": new_name()}

    narrow(regions, keys)
    for caller in [foreign, foreign.assume(dev.role(trust(root()), allow("*")))]:
        for operation, request in calls.items():
            assert "principal of this Region" in caller.denied(operation, **request)
        assert caller.can("DescribeCustomKeyStores") and caller.can("ListKeys")
    dev.fails("CustomKeyStoreNotFound", "DisconnectCustomKeyStore", **store)


def test_resources_of_other_accounts_are_out_of_reach(regions, dev):
    foreign = administrator(regions, dev, OTHER_REGION)
    partner = administrator(regions, dev, REGION, OTHER_ACCOUNT)
    key = partner.key(Policy=key_policy(allow("kms:*", to=[root(), root(OTHER_ACCOUNT)])))
    role = partner.role(trust(root()), allow("*"))
    session = foreign.assume(role)
    assert foreign.can_encrypt(key) and session.can_encrypt(key)

    narrow(regions, "all")
    assert f"does not name account {OTHER_ACCOUNT}" in foreign.denied("Encrypt", KeyId=key, Plaintext=b"x")
    foreign.denied("AssumeRole", RoleArn=role, RoleSessionName="session")
    session.fails("UnrecognizedClient", "GetCallerIdentity")
    narrow(regions, "all", f"{ACCOUNT},{OTHER_ACCOUNT}")
    assert foreign.can_encrypt(key) and session.can_encrypt(key)


def test_a_role_of_the_other_region_lends_nobody_more_than_the_link_names(regions, dev):
    foreign, key = administrator(regions, dev, OTHER_REGION), dev.key()
    theirs = foreign.other.role(trust(root()))
    foreign.other.AttachRolePolicy(RoleName=name_of(theirs), PolicyArn=BUILT_IN + "AdministratorAccess")
    request = {"RoleArn": dev.role(trust(root()), allow("*")), "RoleSessionName": "session"}
    local = administrator(regions, dev, REGION)
    wait_until(lambda: local.can("AssumeRole", RoleArn=theirs, RoleSessionName="session"))
    session = local.assume(theirs)
    wait_until(lambda: session.can_encrypt(key))
    chained = session.assume(request["RoleArn"])
    assert chained.can_encrypt(key)

    narrow(regions)
    assert not chained.can_encrypt(key)
    assert not session.can_encrypt(key) and not session.can("AssumeRole", **request)


def test_no_replica_is_created_in_another_account(regions, dev):
    named, unnamed = (administrator(regions, dev, OTHER_REGION, account) for account in [ACCOUNT, OTHER_ACCOUNT])
    local = administrator(regions, dev, REGION, OTHER_ACCOUNT)

    def replicate(caller):
        key = caller.other.key(MultiRegion=True)
        return caller.other.ReplicateKey(KeyId=key, ReplicaRegion=REGION)["ReplicaKeyMetadata"]["Arn"]

    local.wait_for_state(replicate(unnamed), "Enabled")
    narrow(regions)
    refused = replicate(unnamed)
    dev.wait_for_state(replicate(named), "Enabled")
    assert local.state(refused) == "NotFound"
    primary = refused.replace(REGION, OTHER_REGION)
    wait_until(lambda: not unnamed.other.describe(primary)["MultiRegionConfiguration"]["ReplicaKeys"])


def test_narrowing_names_the_access_keys_to_replace(regions, dev, tmp_path):
    assert "is wide" in status(regions)["Warning"] and status(regions)["Trust"] is None
    assert f"keyward region trust {OTHER_REGION}" in regions.keyward("region", "status")
    user = administrator(regions, dev, REGION)
    exposed = user.credentials["AccessKeyId"]
    local = command(regions, "access-key", "create", user.arn, "--local")["AccessKeyId"]
    foreign = administrator(regions, dev, OTHER_REGION).credentials["AccessKeyId"]

    listed = narrow(regions)["AccessKeysToReplace"]
    assert (
        {"AccessKeyId": exposed, "Arn": user.arn} in listed and local not in str(listed) and foreign not in str(listed)
    )
    assert exposed in regions.keyward("region", "status")
    regions.keyward("access-key", "delete", exposed)
    command(regions, "access-key", "create", user.arn)
    assert narrow(regions, "all")["AccessKeysToReplaceCount"] == len(listed) - 1

    # New endpoints do not make the link wide.
    bundle, endpoints = tmp_path / "bundle", ",".join(status(regions)["Endpoints"])
    bundle.write_text(regions.keyward("region", "peer-bundle", region=OTHER_REGION))
    regions.keyward("region", "add", bundle, "--endpoints", endpoints)
    assert status(regions)["Trust"] == {"Accounts": [ACCOUNT], "Keys": "all"}
    regions.keyward("region", "add", bundle, "--endpoints", endpoints, "--accounts", OTHER_ACCOUNT)
    assert status(regions)["Trust"] == {"Accounts": [OTHER_ACCOUNT], "Keys": "replicated"}


@pytest.mark.parametrize(
    "arguments, message",
    [
        ([OTHER_REGION], "--accounts"),
        ([OTHER_REGION, "--keys", "all"], "--accounts"),
        ([OTHER_REGION, "--accounts", "12"], "12 decimal digits"),
        ([OTHER_REGION, "--accounts", "000000000000"], "services"),
        ([OTHER_REGION, "--accounts", ",".join(f"{number:012}" for number in range(1, 1002))], "1 to 1000"),
        ([OTHER_REGION, "--accounts", ACCOUNT, "--wide"], "cannot be used with"),
        (["ap-south-1", "--accounts", ACCOUNT], "no link with ap-south-1"),
    ],
    ids=lambda value: str(value)[:50],
)
def test_invalid_options_are_rejected(regions, arguments, message):
    assert message in error_of(regions, "region", "trust", *arguments)


def test_one_operator_cannot_change_a_link_under_the_two_person_rule(binary, tmp_path):
    with Regions(binary, "--trust-keys", "replicated") as regions:
        assert status(regions)["Warning"] is None
        regions.keyward(
            "principal",
            "create",
            f"arn:aws:iam::{ACCOUNT}:user/second",
            "--kind",
            "operator",
            "--out",
            tmp_path / "second",
        )
        regions.keyward("approval", "require", "--allow-gaps", "ScheduleKeyDeletion")
        bundle = tmp_path / "bundle"
        bundle.write_text(regions.keyward("region", "peer-bundle", region=OTHER_REGION))
        options = ["--accounts", OTHER_ACCOUNT, "--keys", "all"]
        changes = [["trust", OTHER_REGION, "--wide"], ["trust", OTHER_REGION, *options], ["add", bundle, *options]]
        for arguments in changes:
            assert "approv" in error_of(regions, "region", *arguments)
        assert status(regions)["Trust"] == {"Accounts": [ACCOUNT], "Keys": "replicated"}
        assert OTHER_ACCOUNT in regions.keyward("approval", "list", "--output", "json")
