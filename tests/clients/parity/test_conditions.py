"""The resource on which each action is authorized, and its condition keys. `conditions.py` has AWS's lists.

A condition matches only if all its parts do. So one statement can require the value of every key that a call must
have, and the absence of all others.
"""

import collections
import json
import os
import re
import subprocess

import pytest
from issuer import AUDIENCE, Issuer
from support import ACCOUNT, OTHER_REGION, REGION, ROOT, Regions
from web_identity_support import TAGS_CLAIM, aws_ports, exchange, web_trust

from . import actions, conditions, each, samples
from .access import BUILT_IN, DEV, Caller, allow, deny, iam_tags, key_policy, name_of, new_name, policy, root, trust
from .client import error_name, tags
from .conditions import ABSENT_KEYS, ACTION_KEYS, CALLER_KEYS, KEYS_OF, TYPES_OF
from .table import Evidence, Row

KMS, IAM = f"arn:aws:kms:{REGION}:{ACCOUNT}:", f"arn:aws:iam::{ACCOUNT}:"
MANAGED, BOUNDARY = BUILT_IN + "KeywardKeyUser", BUILT_IN + "IAMFullAccess"
CONTEXT = {"NAME": "context"}
# The resource has the first tag, and the request sets the second.
OLD_TAG, NEW_TAG = "old", "new"
TAG_VALUES = {"aws:RequestTag/NAME": NEW_TAG, "aws:TagKeys": ["NAME"], "aws:ResourceTag/NAME": OLD_TAG}
# The keys of a request whose resource does not exist yet.
NEW_RESOURCE = {"aws:ResourceTag/NAME": NEW_TAG, "iam:ResourceTag/NAME": NEW_TAG}
PROVIDER = f"{IAM}oidc-provider/issuer"
TOKEN_VALUES = {"ISSUER:sub": "pod", "ISSUER:aud": AUDIENCE, "ISSUER:oaud": ["other"], "ISSUER:amr": ["pwd"]}
TOKEN_VALUES["aws:FederatedProvider"] = PROVIDER

# One permission that a call needs, and the values of its condition keys.
Check = collections.namedtuple("Check", "action type resource values")


def check(action, resource_type, resource, values, without=()):
    """Returns a check that has the keys that AWS documents for the action, except those `without`."""
    assert resource_type in TYPES_OF[action]
    names = [name for name in KEYS_OF.get(action, []) if name not in without]
    return Check(action, resource_type, resource, {name: values[name] for name in names})


def exactly(values, names):
    """Returns a condition that requires these values, and the absence of the other names."""
    condition = collections.defaultdict(dict)
    for name in names:
        match values.get(name):
            case None:
                operator, value = "Null", True
            case (operator, value) if isinstance(values[name], tuple):
                pass
            case bool(value):
                operator = "Bool"
            case int(value):
                operator = "NumericEquals"
            case value:
                operator = "ForAnyValue:StringEquals" if isinstance(value, list) else "StringEquals"
        condition[operator][name] = value
    return dict(condition)


def on(resource, statement):
    """Limits a statement to a resource. As a pattern, `*` would match ARNs too."""
    element = {"NotResource": ["arn:aws:kms:*:*:*", "arn:aws:iam::*:*"]} if resource == "*" else {"Resource": resource}
    return {name: value for name, value in statement.items() if name != "Resource"} | element


class Probe:
    """A user whose policy changes. The policy is its group's, which may be larger than a user's."""

    def __init__(self, regions):
        self.dev = dev = Caller("grpc", regions, Evidence("conditions", "grpc", shown=set()))
        self.group = dev.CreateGroup(GroupName=new_name())["Group"]["Arn"]
        self.user = dev.user()
        dev.AddUserToGroup(GroupName=name_of(self.group), UserName=self.user.name)
        self.service = dev.service()
        regions.keyward("service", "restrict", self.service.name, "--unrestricted")
        self.signer, self.forwarder = dev.with_access_key(self.user.arn), dev.with_access_key(self.service.arn)
        self.forwarded = self.signer.through(self.forwarder)

    def outcome(self, caller, operation, request, *statements):
        self.dev.set_policy(self.group, *statements)
        return caller.outcome(operation, request)

    def run(self, evidence, caller, operation, request, checks):
        """Asserts that the call needs exactly these checks. Returns its outcome when it is allowed."""

        def is_denied(one, names):
            statement = on(one.resource, deny(one.action, **exactly(one.values, names)))
            outcome = self.outcome(caller, operation, request, allow("*"), statement)
            return error_name(outcome) == "AccessDenied" and bool(
                re.search(f"{one.action} .*explicit", outcome.message)
            )

        names = [*ACTION_KEYS, *(name for name in ABSENT_KEYS if name.startswith(("kms:", "iam:", "sts:", "saml:")))]
        needed = [on(one.resource, allow(one.action)) for one in checks]
        for index, one in enumerate(checks):
            assert is_denied(one, names), (one, [name for name in names if not is_denied(one, [name])])
            others = [allow("s3:GetObject"), *needed[:index], *needed[index + 1 :]]
            assert error_name(self.outcome(caller, operation, request, *others)) == "AccessDenied", one
        outcome = self.outcome(caller, operation, request, *needed)
        assert error_name(outcome) != "AccessDenied", outcome
        for one in checks:
            evidence.record(
                Row("resource", one.action, one.type), *(Row("key", name, one.action) for name in one.values)
            )
        return outcome


@pytest.fixture(scope="module")
def regions(binary):
    """Regions of their own, because these tests leave hundreds of keys and users behind."""
    with Regions(binary) as regions:
        yield regions


@pytest.fixture(scope="module")
def probe(regions):
    return Probe(regions)


@pytest.fixture(scope="module")
def present(regions, module_directory):
    """Returns a function that presents a token to a role. Names of keys ignore case, so its issuer is ISSUER."""
    directory, url = module_directory("issuer"), "https://issuer"
    with Issuer(directory) as issuer:
        (directory / "keys").write_text(issuer.jwks())
        regions.keyward("oidc-provider", "create", url, "--client-id", AUDIENCE, "--keys-file", directory / "keys")
        claims = {"iss": url, "sub": "pod", "aud": ["other"], "azp": AUDIENCE, "amr": ["pwd"]}
        yield lambda role, **more: exchange(
            aws_ports(regions)[0], role, issuer.token(**claims, **more), RoleSessionName="kim"
        )


@pytest.fixture
def evidence(clients):
    return clients["aws"]


def test_the_lists_cover_every_action_and_every_key_of_keyward():
    assert sorted(TYPES_OF) == conditions.keyward_actions() and KEYS_OF.keys() <= TYPES_OF.keys()
    source = (ROOT / "crates/contract/policy/src/condition_key.rs").read_text()
    known = {name + "NAME" * name.endswith((":", "/")) for name in re.findall(r'"(\w+:\w[\w:/]*)"', source)}
    assert known | set(conditions.CLAIMS) == ACTION_KEYS.keys() | CALLER_KEYS.keys()


def labelled_key(dev, operation):
    """Returns a key with a tag and an alias, the alias, and the values of the keys that describe the key."""
    (spec, usage), origin = samples.key_type(operation), "EXTERNAL" if operation in samples.IMPORT else "AWS_KMS"
    key = dev.key(spec, usage, Origin=origin, MultiRegion=True, Tags=tags(NAME=OLD_TAG))
    alias = dev.alias(key)
    values = {"KeySpec": spec, "CustomerMasterKeySpec": spec, "KeyUsage": usage, "CustomerMasterKeyUsage": usage}
    values |= {"KeyOrigin": origin, "MultiRegion": True, "MultiRegionKeyType": "PRIMARY", "ResourceAliases": [alias]}
    return key, alias, {f"kms:{name}": value for name, value in values.items()}


def kms_request(probe, regions, operation, key, alias):
    """Returns a request that sets every key of its operation."""
    dev, constraints = probe.dev, {"EncryptionContextSubset": CONTEXT}
    request = samples.request_for(dev, operation, key)
    if "kms:RequestAlias" in KEYS_OF[conditions.named("kms", operation)[0]]:
        request = samples.with_key(operation, request, alias)
    if operation in samples.having("EncryptionContext"):
        request["EncryptionContext"] = CONTEXT
    if operation in samples.having("Tags"):
        request["Tags"] = tags(NAME=NEW_TAG)
    if operation in samples.having("CiphertextBlob"):
        request["CiphertextBlob"] = dev.encrypt(key, EncryptionContext=CONTEXT)
    match operation:
        case "ReEncrypt":
            request |= {
                "SourceKeyId": alias,
                "SourceEncryptionContext": CONTEXT,
                "DestinationEncryptionContext": CONTEXT,
            }
        case "CreateGrant":
            request |= {"RetiringPrincipal": root(), "Constraints": constraints}
        case "RetireGrant":
            request["GrantId"] = dev.grant(key, DEV, "Encrypt", Constraints=constraints)["GrantId"]
        case "CreateKey":
            request["MultiRegion"] = True
        case "PutKeyPolicy":
            request["Policy"] = key_policy(allow("kms:*", to=root()))
        case "ImportKeyMaterial":
            request |= {"ExpirationModel": "KEY_MATERIAL_EXPIRES", "ValidTo": regions.time_in(days=1)}
        case "UntagResource":
            request["TagKeys"] = ["NAME"]
        case "DeleteAlias":
            request["AliasName"] = alias
        case "CancelKeyDeletion":
            dev.ScheduleKeyDeletion(KeyId=key)
        case "UpdatePrimaryRegion":
            dev.replicate(key)
    return request


def kms_values(probe, request, alias):
    values = {
        "BypassPolicyLockoutSafetyCheck": False,
        "CallerAccount": ACCOUNT,
        "DataKeyPairSpec": request.get("KeyPairSpec"),
        "EncryptionAlgorithm": "SYMMETRIC_DEFAULT",
        "EncryptionContextKeys": ["NAME"],
        "GrantConstraintType": "EncryptionContextSubset",
        "GrantIsForAWSResource": True,
        "GrantOperations": request.get("Operations"),
        "MessageType": "RAW",
        "ReEncryptOnSameKey": True,
        "RequestAlias": alias,
        "RotationPeriodInDays": 365,
        "ScheduleKeyDeletionPendingWindowInDays": 30,
        "TrailingDaysWithoutKeyUsage": 0,
        "ValidTo": int(request["ValidTo"].timestamp()) if "ValidTo" in request else None,
        "ViaService": probe.service.name,
    }
    # The other keys have the name of a member.
    values = {f"kms:{name}": value for name, value in (request | values).items()}
    return values | TAG_VALUES | {"kms:EncryptionContext:NAME": CONTEXT["NAME"]}


FOR_SERVICES = ["kms:GranteeServicePrincipal", "kms:RetiringServicePrincipal", "kms:GrantConstraintSourceArn"]
OF_EXISTING_KEYS = ["aws:ResourceTag/NAME", "kms:ResourceAliases"]


def new_key_checks(region, values):
    return [
        check("kms:CreateKey", "none", "*", values | NEW_RESOURCE),
        check("kms:TagResource", "key", f"arn:aws:kms:{region}:{ACCOUNT}:key/*", values, OF_EXISTING_KEYS),
    ]


@each("operation", samples.SUPPORTED)
def test_kms(probe, regions, evidence, operation):
    key, alias, of_key = labelled_key(probe.dev, operation)
    request = kms_request(probe, regions, operation, key, alias)
    values = kms_values(probe, request, alias) | of_key
    action, of_replica = f"kms:{operation}", values | {"kms:MultiRegionKeyType": "REPLICA"}
    checks = [
        check(one, "key", key, values, FOR_SERVICES)
        for one in conditions.named("kms", operation)
        if "key" in TYPES_OF[one]
    ]
    match operation:
        case "CreateKey":
            checks = new_key_checks(REGION, values)
        case "ReplicateKey":
            checks += new_key_checks(OTHER_REGION, of_replica)
        case "UpdatePrimaryRegion":
            checks.append(check(action, "key", key.replace(REGION, OTHER_REGION), of_replica))
        case "ListRetirableGrants":
            checks = [check(action, "retiring principal", request["RetiringPrincipal"], values)]
        case "UpdateAlias":
            old, request["AliasName"], of_old = labelled_key(probe.dev, operation)
            checks.append(check(action, "key", old, values | of_old))
    if "AliasName" in request:
        checks.append(check(action, "alias", KMS + request["AliasName"], values, [*of_key, *OF_EXISTING_KEYS]))
    outcome = probe.run(evidence, probe.forwarded, operation, request, checks or [check(action, "none", "*", values)])
    assert error_name(outcome) == samples.ABSENT.get(operation), outcome


def test_grant_for_a_service(probe, evidence):
    key, alias, of_key = labelled_key(probe.dev, "CreateGrant")
    source = f"arn:aws:backup:{REGION}:{ACCOUNT}:vault/a"
    request = {
        "KeyId": key,
        "Operations": ["Decrypt"],
        "Constraints": {"SourceArn": source, "EncryptionContextSubset": CONTEXT},
    }
    request |= {"GranteeServicePrincipal": probe.service.name, "RetiringServicePrincipal": probe.dev.service().name}
    values = kms_values(probe, request, alias) | of_key | {"kms:GrantConstraintSourceArn": source}
    checks = [check("kms:CreateGrant", "key", key, values, ["kms:GranteePrincipal", "kms:RetiringPrincipal"])]
    assert error_name(probe.run(evidence, probe.forwarded, "CreateGrant", request, checks)) is None


def iam_request(probe, action, kind):
    """Returns a request that sets every key of its action, and the ARN of the entity that it concerns."""
    dev, name, declared = probe.dev, new_name(), actions.ACTIONS[action]
    arn, document = f"{IAM}{kind}/path/{name}", policy(allow("kms:ListKeys"))
    values = {
        "UserName": name,
        "GroupName": name,
        "RoleName": name,
        "PolicyName": name,
        "RoleArn": arn,
        "Path": "/path/",
    }
    values |= {"PolicyArn": arn if kind == "policy" else MANAGED, "PermissionsBoundary": BOUNDARY, "VersionId": "v1"}
    values |= {
        "PolicyDocument": document,
        "AssumeRolePolicyDocument": trust(root()),
        "Description": "new",
        "Status": "Active",
    }
    values |= {"RoleSessionName": "kim", "ExternalId": "id", "TransitiveTagKeys": ["NAME"], "TagKeys": ["NAME"]}

    def request_for(declared, **others):
        return {one: value for one, value in (values | others).items() if one in declared.required + declared.optional}

    values |= {"Url": f"https://path/{name}", "OpenIDConnectProviderArn": arn, "ClientID": "id", "ThumbprintList": []}
    if kind == "instance-profile":
        return {"InstanceProfileName": name}, f"{IAM}{kind}/{name}"
    creation = "CreateOpenIDConnectProvider" if kind == "oidc-provider" else f"Create{kind.title()}"
    if kind not in ["path", "none", "instance-profile"] and action != creation:
        dev.call(creation, **request_for(actions.ACTIONS[creation], Tags=iam_tags(NAME=OLD_TAG)))
    if "AccessKeyId" in declared.required:
        values["AccessKeyId"] = dev.CreateAccessKey(UserName=name)["AccessKey"]["AccessKeyId"]
    if action == "UpdateAssumeRolePolicy":
        values["PolicyDocument"] = trust(DEV)
    return request_for(declared, Tags=iam_tags(NAME=NEW_TAG)), arn


WITHOUT_PERMISSION = [action.split(":")[1] for action in conditions.RESOURCES["needs no permission"]]
PATHS = {"ListUsers": "user/", "ListGroups": "group/", "ListRoles": "role/", "ListVirtualMFADevices": "mfa/"}
WEB_ACTION = "AssumeRoleWithWebIdentity"


def test_a_token(probe, present, evidence):
    action = f"sts:{WEB_ACTION}"
    values = TAG_VALUES | {"iam:ResourceTag/NAME": OLD_TAG, "sts:RoleSessionName": "kim"}
    values = check(action, "role", None, values | {"sts:TransitiveTagKeys": ["NAME"]}).values
    names = [*ACTION_KEYS, *TOKEN_VALUES, *(name for name in CALLER_KEYS if name.startswith("aws:Principal"))]
    claim = {TAGS_CLAIM: {"principal_tags": {"NAME": [NEW_TAG]}, "transitive_tag_keys": ["NAME"]}}

    def is_allowed(values, names):
        document = web_trust(PROVIDER, "sts:TagSession", **exactly(TOKEN_VALUES | values, names))
        answer = present(probe.dev.role(document, Tags=iam_tags(NAME=OLD_TAG)), **claim)
        assert answer.status in [200, 403], answer
        return answer.status == 200

    assert is_allowed(values, names), [one for one in names if not is_allowed(values, [one])]
    assert not is_allowed(values | {"ISSUER:sub": "other"}, names)
    evidence.record(Row("resource", action, "role"), *(Row("key", name, action) for name in values))


@each("name", [one for one in actions.ACTIONS if one not in [*actions.NOT_IN_AWS, *WITHOUT_PERMISSION, WEB_ACTION]])
def test_iam_and_sts(probe, evidence, name):
    action = f"{actions.ACTIONS[name].service}:{name}"
    [kind] = TYPES_OF[action]
    request, arn = iam_request(probe, name, kind)
    arn = "*" if kind == "none" else IAM + PATHS[name] if kind == "path" else arn
    values = TAG_VALUES | {
        "iam:ResourceTag/NAME": OLD_TAG,
        "iam:PermissionsBoundary": BOUNDARY,
        "iam:PolicyARN": MANAGED,
    }
    values |= {f"sts:{member}": value for member, value in request.items()}
    needed = [action]
    if name == "AssumeRole":
        needed.append("sts:TagSession")
    elif name.startswith("Create") and "Tags" in request:
        needed.append(action.replace("Create", "Tag"))
        values |= NEW_RESOURCE
    outcome = probe.run(evidence, probe.user, name, request, [check(one, kind, arn, values) for one in needed])
    # The entity exists, but not always its policy or member.
    assert error_name(outcome) in [None, "NotFound", "DeleteConflict"], outcome


@each("name", WITHOUT_PERMISSION)
def test_without_permission(probe, evidence, name):
    assert error_name(probe.outcome(probe.signer, name, {}, deny("*"))) is None
    evidence.record(Row("resource", f"sts:{name}", "needs no permission"))


@each("kind", conditions.CALLERS)
def test_callers(probe, regions, present, evidence, kind):
    dev, service, label = probe.dev, probe.service.name, iam_tags(NAME="caller")
    source = f"arn:aws:backup:{REGION}:{ACCOUNT}:vault/a"
    caller = dev.with_access_key(dev.CreateUser(UserName=new_name(), Tags=label)["User"]["Arn"])
    arn, name = caller.arn, caller.name
    if kind == conditions.SESSION:
        arn = dev.role(trust(DEV), Tags=label)
        caller = dev.assume(arn)
    elif kind == conditions.WEB:
        arn = dev.role(web_trust(PROVIDER), Tags=label)
        caller = dev.with_credentials(present(arn).members)
    elif kind == conditions.FORWARDED:
        caller = caller.through(probe.forwarder)
    elif kind == conditions.SERVICE:
        caller = probe.forwarder.session("CreateServiceSession", SourceAccount=ACCOUNT, SourceArn=source)
    earlier = regions.time_in(hours=-1)
    values = {
        "CalledVia": [service],
        "CalledViaFirst": service,
        "CalledViaLast": service,
        "CurrentTime": ("DateGreaterThan", earlier.isoformat()),
        "EpochTime": ("NumericGreaterThan", int(earlier.timestamp())),
        "MultiFactorAuthPresent": False,
        "PrincipalAccount": ACCOUNT,
        "PrincipalArn": arn,
        "PrincipalIsAWSService": kind == conditions.SERVICE,
        "PrincipalServiceName": service,
        "PrincipalServiceNamesList": [service],
        "PrincipalType": "AssumedRole" if kind in [conditions.SESSION, conditions.WEB] else "User",
        "RequestedRegion": REGION,
        "ResourceAccount": ACCOUNT,
        "SecureTransport": False,
        "SourceAccount": ACCOUNT,
        "SourceArn": source,
        "SourceIp": ("IpAddress", "127.0.0.0/8"),
        "TokenIssueTime": ("DateGreaterThan", earlier.isoformat()),
        "UserAgent": ("StringLike", "Botocore/*"),
        "userid": caller.GetCallerIdentity()["UserId"],
        "username": name,
        "ViaAWSMCPService": False,
        "ViaAWSService": kind == conditions.FORWARDED,
    }
    values = {f"aws:{one}": value for one, value in values.items()} | {"aws:PrincipalTag/NAME": "caller"} | TOKEN_VALUES
    values = {one: values[one] for one, callers in CALLER_KEYS.items() if kind in callers}
    key = dev.key()

    def is_allowed(values, names):
        dev.PutKeyPolicy(KeyId=key, Policy=key_policy(allow("kms:Encrypt", to="*", **exactly(values, names))))
        return caller.can_encrypt(key)

    names = [*CALLER_KEYS, *ABSENT_KEYS]
    assert is_allowed(values, names), [one for one in names if not is_allowed(values, [one])]
    assert not is_allowed(values | {"aws:UserAgent": "other"}, names)
    evidence.record(*(Row("key", one, kind) for one in values), *(Row("key", one) for one in ABSENT_KEYS))


def test_lint_names_exactly_the_absent_keys(regions, tmp_path):
    file, names = tmp_path / "policy.json", [*ACTION_KEYS, *CALLER_KEYS, *ABSENT_KEYS]
    file.write_text(policy(*(deny("kms:*", to=DEV, Null={name: True}) for name in names)))
    command = [regions.binary, "policy", "lint", "--file", file, "--output", "json"]
    result = subprocess.run(command, env=os.environ | regions.env[REGION], capture_output=True, check=False)
    warnings = json.loads(result.stdout)
    rules = ["unknown-condition-key", "unsupported-claim"]
    text = " ".join(one["Message"] for one in warnings["Warnings"] if one["Rule"] in rules)
    assert {name for name in names if f" {name}. " in text or f" {name}, " in text} == ABSENT_KEYS.keys()
