"""The constraints and the error codes of IAM and STS, against botocore's models."""

import collections
import json
import re

import botocore.config
import botocore.exceptions
import grpc
import pytest
import stubs
from parity import actions
from parity.access import DEV, Caller, allow, iam_tags, key_policy, name_of, new_name, policy, trust
from parity.table import Evidence
from support import ACCOUNT, OTHER_REGION, REGION, TIMEOUT_SECONDS, Regions, wait_until

IN_AWS = [name for name in actions.ACTIONS if name not in actions.NOT_IN_AWS]
PRINTABLE = "".join(map(chr, range(0x21, 0x7F)))
# A text in the middle of a value. Its characters are letters, digits or spaces in Unicode, or not.
UNICODE_TEXT = "\u00e9\u00a0\u0416\u4e2d"
MIDDLES = ["a", "+=,.@-_", ":", "/", "//", "*", " ", "\n", "\x7f", "\x85", "\u2013", *UNICODE_TEXT]
# What must surround such a text in these parameters.
FRAMES = {"Path": "/{}/", "PathPrefix": "/{}/", "VersionId": "v1.{}"}
# A marker must be one that Keyward has returned, and an ARN must be one. test_error_codes has these cases.
CHECKED_LATER = {"Marker", "RoleArn", "PolicyArns.member.1.arn"}
POLICY_ARN = f"arn:aws:iam::{ACCOUNT}:policy/absent"


@pytest.fixture(scope="module")
def regions(binary):
    """The tests exhaust the limits on rejected calls."""
    with Regions(binary) as regions:
        yield regions


@pytest.fixture(params=["aws", "grpc"])
def dev(request, regions):
    return Caller(request.param, regions, Evidence("", request.param, set()))


def leaves(name, shape):
    """Yields the parameters of the Query protocol below a member, with their shapes."""
    if shape.type_name == "list":
        yield from leaves(f"{name}.member.1", shape.member)
    elif shape.type_name == "structure":
        for member, inner in shape.members.items():
            yield from leaves(f"{name}.{member}", inner)
    else:
        yield name, shape


def parameters(action):
    members, declared = actions.model(action).input_shape.members, actions.ACTIONS[action]
    found = [leaf for name in declared.required + declared.optional for leaf in leaves(name, members[name])]
    return {name: shape for name, shape in found if name not in CHECKED_LATER and shape.metadata.keys() - {"sensitive"}}


def probes(name, shape):
    """Returns values on both sides of each constraint."""
    limits = shape.metadata
    edges = [limits[edge] + step for edge in ["min", "max"] if edge in limits for step in [-1, 0, 1]]
    if shape.type_name == "integer":
        return edges
    if "enum" in limits:
        return [*limits["enum"], "other"]
    frame = FRAMES.get(name, "{}")
    filled = [frame.format("a" * (length - len(frame) + 2))[:length] for length in edges if length >= 0]
    padding = "a" * max(limits.get("min", 0) - 1, 0)
    return [*filled, *(frame.format(padding + middle) for middle in MIDDLES), "/a", "v1", "v0"]


def is_valid(shape, value):
    limits = shape.metadata
    size = value if shape.type_name == "integer" else len(value)
    pattern = limits.get("pattern", "(?s).*").replace(r"\p{L}\p{Z}\p{N}", f"a-zA-Z0-9 {UNICODE_TEXT}")
    return (
        limits.get("min", size) <= size <= limits.get("max", size)
        and value in limits.get("enum", [value])
        and bool(re.fullmatch(pattern, str(value), re.ASCII))
    )


def cases():
    """Yields each action with the values to try for each parameter.

    The first action with a shape gets all values. The others get those on which the shapes of the parameter differ.
    """
    shapes, seen = collections.defaultdict(dict), set()
    for action in IN_AWS:
        for name, shape in parameters(action).items():
            shapes[name][actions.ACTIONS[action].service, shape.name] = shape
    for action in IN_AWS:
        values = {}
        for name, shape in parameters(action).items():
            every = list(dict.fromkeys(value for one in shapes[name].values() for value in probes(name, one)))
            telling = [value for value in every if len({is_valid(one, value) for one in shapes[name].values()}) > 1]
            values[name] = (telling or every[:2]) if (name, shape.name) in seen else every
            seen.add((name, shape.name))
        yield action, values


def rejected_parameters(stub, action, request):
    """Returns the parameters that the server names as invalid. One always is, so that the action is not run."""
    message = stubs.access_messages.CallActionRequest(Action=action, Parameters={"Account": "x", **request})

    def error():
        with pytest.raises(grpc.RpcError) as failure:
            stub.CallAction(message, timeout=TIMEOUT_SECONDS, wait_for_ready=True)
        detail = stubs.error_detail(failure.value)
        return detail.Code != "ThrottlingException" and detail

    detail = wait_until(error)
    names = {name[0].upper() + name[1:] for name in re.findall(r"at '([\w.]+)' failed", detail.Message)}
    assert detail.Code == "ValidationException" and "Account" in names, detail
    return names - {"Account"}


def test_constraints_are_those_of_the_models(regions):
    stub = stubs.access_services.AccessServiceStub(stubs.channels(regions.env[REGION])[0])
    wrong, tried = [], 0
    for action, values in cases():
        shapes = parameters(action)
        for index in range(max(map(len, values.values()), default=0)):
            sent = {name: some[min(index, len(some) - 1)] for name, some in values.items()}
            others = {name: "x" for name in actions.ACTIONS[action].required if name in CHECKED_LATER}
            rejected = rejected_parameters(stub, action, others | {name: str(value) for name, value in sent.items()})
            for name, value in sent.items():
                tried += 1
                if (name in rejected) == is_valid(shapes[name], value):
                    wrong.append(f"{action} {name} {'rejects' if name in rejected else 'accepts'} {value!r:.30}")
    assert not wrong and tried > 1000, "\n".join(wrong)


def test_error_codes(regions):
    env = regions.env[REGION]
    dev = Caller("aws", regions, Evidence("", "aws", set()))
    user, role = dev.user(), dev.role(trust(DEV))
    named, session = {"UserName": user.name}, {"RoleArn": role, "RoleSessionName": "kim"}
    managed, many = dev.managed_policy(allow("kms:Sign")), [f"t{number}" for number in range(51)]
    twice = iam_tags(a="1", A="2")
    table = [
        ("InvalidInput", "GetPolicy", {"PolicyArn": "x" * 20}),
        ("InvalidInput", "AttachUserPolicy", named | {"PolicyArn": role}),
        ("InvalidInput", "PutUserPermissionsBoundary", named | {"PermissionsBoundary": "x" * 20}),
        ("InvalidInput", "TagUser", named | {"Tags": twice}),
        ("InvalidInput", "TagUser", named | {"Tags": iam_tags(**{"aws:a": "1"})}),
        (
            "InvalidInput",
            "UpdateAccessKey",
            named | {"AccessKeyId": user.credentials["AccessKeyId"], "Status": "Expired"},
        ),
        ("NoSuchEntity", "GetPolicy", {"PolicyArn": POLICY_ARN}),
        ("NoSuchEntity", "GetUser", {"UserName": "x" * 128}),
        ("NoSuchEntity", "GetPolicyVersion", {"PolicyArn": managed, "VersionId": "v1.a"}),
        ("EntityAlreadyExists", "CreateUser", named),
        ("DeleteConflict", "DeleteUser", named),
        ("LimitExceeded", "PutUserPolicy", named | {"PolicyName": "a", "PolicyDocument": long_policy(2049)}),
        ("MalformedPolicyDocument", "CreatePolicy", {"PolicyName": "a", "PolicyDocument": "{"}),
        ("MalformedPolicyDocument", "AssumeRole", session | {"Policy": "{"}),
        ("PackedPolicyTooLarge", "AssumeRole", session | {"Policy": long_policy(2049)}),
        ("InvalidParameterValue", "AssumeRole", session | {"Tags": twice}),
        ("InvalidParameterValue", "AssumeRole", session | {"TransitiveTagKeys": ["a"]}),
        ("ValidationError", "AssumeRole", session | {"RoleArn": "x" * 20}),
        ("ValidationError", "AssumeRole", session | {"RoleArn": role + "\x01"}),
        ("ValidationError", "AssumeRole", session | {"PolicyArns": [{"arn": "x" * 20}]}),
        ("ValidationError", "AssumeRole", session | {"TransitiveTagKeys": many}),
        ("ValidationError", "UntagUser", named | {"TagKeys": many}),
        ("ValidationError", "TagUser", named | {"Tags": iam_tags(**dict.fromkeys(many, ""))}),
        ("ValidationError", "ListUsers", {"Marker": "x" * 321}),
    ]
    clients = {
        service: actions.SESSION.create_client(
            service,
            REGION,
            endpoint_url=env["AWS_ENDPOINT_URL_IAM"],
            aws_access_key_id=env["AWS_ACCESS_KEY_ID"],
            aws_secret_access_key=env["AWS_SECRET_ACCESS_KEY"],
            config=botocore.config.Config(retries={"mode": "standard", "total_max_attempts": 10}),
        )
        for service in ["iam", "sts"]
    }
    wrong = []
    for code, action, request in table:
        with pytest.raises(botocore.exceptions.ClientError) as failure:
            getattr(clients[actions.ACTIONS[action].service], botocore.xform_name(action))(**request)
        response = failure.value.response
        # Any action can return these two. The model lists the others.
        statuses = {"ValidationError": 400, "InvalidParameterValue": 400} | {
            shape.error_code: shape.metadata["error"]["httpStatusCode"] for shape in actions.model(action).error_shapes
        }
        if (response["Error"]["Code"], response["ResponseMetadata"]["HTTPStatusCode"]) != (code, statuses[code]):
            wrong.append(f"expected {code}: {failure.value}")
    assert not wrong, "\n".join(wrong)


def long_policy(chars):
    document = policy(allow("kms:Sign") | {"Sid": "FILL"}).replace(" ", "")
    return document.replace("FILL", "x" * (chars - len(document) + len("FILL")))


def test_a_policy_keeps_any_description(dev):
    description = "Orders \u2013 read \U0001f511"
    arn = dev.managed_policy(allow("kms:Sign"), Description=description)
    assert dev.GetPolicy(PolicyArn=arn)["Policy"]["Description"] == description


def test_principals_with_any_path_work_in_both_regions(dev, regions):
    # Policies cannot name a principal that has a wildcard in its ARN.
    path = f"/{new_name()}/{PRINTABLE.replace('*', '').replace('?', '')}".ljust(511, "x") + "/"
    user = dev.user(Path=path, UserName=new_name().ljust(64, "u"))
    group = dev.CreateGroup(Path=path, GroupName=new_name().ljust(128, "g"))["Group"]
    role = dev.role(trust(user.arn), allow("kms:ListKeys"), Path=path)
    dev.set_policy(group["Arn"], allow("kms:ListKeys"))
    dev.AddUserToGroup(GroupName=group["GroupName"], UserName=user.name)
    assert user.arn == f"arn:aws:iam::{ACCOUNT}:user{path}{user.name}" == user.GetCallerIdentity()["Arn"]
    assert user.can_encrypt(dev.key(Policy=key_policy(allow("kms:Encrypt", to=user.arn))))
    # KMS accepts fewer ARNs as grantees.
    granted, grantee = dev.key(Policy=key_policy()), dev.user(Path="/team:a/")
    dev.grant(granted, grantee.arn, "Encrypt")
    assert grantee.can_encrypt(granted) and user.assume(role).can("ListKeys")
    assert dev.GetRole(RoleName=name_of(role))["Role"]["Path"] == path

    second = dev.CreateUser(Path=path, UserName=new_name())["User"]["Arn"]
    page = dev.ListUsers(PathPrefix=path, MaxItems=1)
    rest = dev.ListUsers(PathPrefix=path, Marker=page["Marker"])
    assert {one["Arn"] for one in page["Users"] + rest["Users"]} == {user.arn, second}

    wait_until(lambda: isinstance(user.other.attempt("ListKeys"), dict))
    for region in [REGION, OTHER_REGION]:
        records = regions.keyward("audit", "query", "--principal", user.arn, "--output", "json", region=region)
        assert json.dumps(user.arn) in records
