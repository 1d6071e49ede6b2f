"""Plants a mark in every name, text and context that a change can have. A mark is `zq`, a label, and `qz`."""

import re

import grpc
import stubs
from parity.access import allow, policy, root, trust
from support import TIMEOUT_SECONDS, wait_until
from test_all_calls import ACTIONS, DECLARATIONS, LISTS, MEMBERS, OPERATIONS, PARAMETERS, WithCertificate

IAM_CHANGES = set(re.findall(r"iam:(\w+)\(.*\n.*H::Write", DECLARATIONS))
PLANTED = set()
KMS_READS = re.compile("Describe|List|Get")


def mark(label):
    PLANTED.add(label.lower())
    return f"zq{label.lower()}qz"


def marks_in(text):
    """A random secret can look like a mark, so only planted ones count."""
    return PLANTED.intersection(re.findall(r"(?=zq([a-z0-9]+?)qz)", text.lower()))


def marked_policy(owner, *statements):
    return policy(*(one | {"Sid": f"{mark(f'{owner}sid')}{at}"} for at, one in enumerate(statements)))


class Caller:
    """Makes any call, and returns all that the Region has answered."""

    def __init__(self, way):
        self.way, self.request_ids = way, []

    def __call__(self, service, name, request):
        return wait_until(lambda: [it for it in [self._attempt(service, name, request)] if "Throttling" not in it])[0]

    def _attempt(self, service, name, request):
        if not isinstance(self.way, WithCertificate):
            status, body = self.way.send(service, name, request)
            return body.decode(errors="replace") + f" status {status}"
        if service != "kms":
            request = stubs.access_messages.CallActionRequest(Action=name, Parameters=request)
        method = getattr(self.way.kms, name) if service == "kms" else self.way.iam.CallAction
        try:
            response, call = method.with_call(request, timeout=TIMEOUT_SECONDS)
        except grpc.RpcError as error:
            response, call = stubs.error_detail(error), error
        metadata = dict([*(call.initial_metadata() or ()), *(call.trailing_metadata() or ())])
        self.request_ids.append((name, metadata["keyward-request-id"]))
        return f"{response} "


def kms_request(name, values):
    message = getattr(stubs.messages, f"{name}Request")
    return message(**{it: values[it] for it in message.DESCRIPTOR.fields_by_name if it in values})


def kms_changes(owner, account, key, alias):
    """Yields each operation that is no read. The key, the alias and the object stay, and can still be used."""
    values = MEMBERS | dict.fromkeys(["KeyId", "TargetKeyId", "DestinationKeyId"], key)
    context = {mark(f"{owner}contextname"): mark(f"{owner}context")}
    values |= {it: mark(owner + it) for it in ["Description", "Name", "CustomKeyStoreName", "NewCustomKeyStoreName"]}
    values |= {it: mark(owner + it) for it in ["ObjectId", "ClientName"]}
    values |= {"Attributes": {"Name": mark(f"{owner}objectname")}, "Content": mark(f"{owner}content").encode()}
    values |= dict.fromkeys(["GranteePrincipal", "RetiringPrincipal"], f"arn:aws:iam::{account}:user/plain")
    values |= {
        "AliasName": f"alias/{mark(f'{owner}alias')}-{alias}",
        "Policy": marked_policy(owner, allow("kms:*", to=root(account))),
        "Tags": [{"TagKey": mark(f"{owner}tagkey"), "TagValue": mark(f"{owner}tagvalue")}],
        "TagKeys": [mark(f"{owner}tagkeys")],
        "EncryptionContext": context,
        "Constraints": {"EncryptionContextSubset": context},
        "GrantId": "0" * 64,
        "CiphertextBlob": b"x",
    }
    for name in [*OPERATIONS, "EnableKey", "CreateAlias", "CreateObject", "AddKmipClient"]:
        if not KMS_READS.match(name):
            yield "kms", name, kms_request(name, values)


def iam_changes(owner, account, suffix, keeps):
    """Yields each change of IAM, in an order in which most succeed. With `keeps`, nothing is removed."""
    iam, names = (
        f"arn:aws:iam::{account}",
        {it: mark(owner + it) + suffix for it in ["User", "Group", "Role", "Policy"]},
    )
    issuer = f"{mark(f'{owner}url')}{suffix}.example"
    values = PARAMETERS | {f"{kind}Name": name for kind, name in names.items()}
    values |= dict.fromkeys(["PolicyArn", "PermissionsBoundary"], f"{iam}:policy/{names['Policy']}")
    values |= {
        "PolicyDocument": marked_policy(owner, allow("kms:Encrypt")),
        "AssumeRolePolicyDocument": trust(root(account), StringEquals={"sts:ExternalId": mark(f"{owner}trust")}),
        "Url": f"https://{issuer}",
        "OpenIDConnectProviderArn": f"{iam}:oidc-provider/{issuer}",
        "AccessKeyId": "AKIA" + "A" * 16,
    }
    lists = LISTS | {
        "Tags": {"Tags.member.1.Key": mark(f"{owner}tagkey"), "Tags.member.1.Value": mark(f"{owner}tagvalue")}
    }

    def turn(call):
        removes = re.match("Delete|Detach|Remove|Untag", call[1])
        return 2 if removes else 0 if call[1] in {f"Create{it}" for it in [*names, "OpenIDConnectProvider"]} else 1

    for call in sorted((it for it in ACTIONS if it[1] in IAM_CHANGES), key=turn):
        service, name, required, optional = call
        request = {"Account": account}
        for one in required.split() + [it for it in optional.split() if it in {"UserName", "Description", "Tags"}]:
            request |= lists.get(one, {one: values.get(one, mark(owner + one))})
        if name == "UpdateAssumeRolePolicy":
            request["PolicyDocument"] = values["AssumeRolePolicyDocument"]
        if not (keeps and turn(call) == 2):
            yield service, name, request
