"""Each call of KMS, IAM and STS as each kind of caller, against tests/guards/calls.txt."""

import http.client
import os
import re
import urllib.parse
import uuid

import grpc
import stubs
from botocore.auth import SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials
from history_support import Site
from issuer import Issuer
from parity.access import OTHER_ACCOUNT, allow, policy, root, trust
from support import ACCOUNT, OTHER_REGION, REGION, ROOT, TIMEOUT_SECONDS, Regions, wait_until
from web_identity_support import aws_ports, exchange, register, web_trust

TABLE = ROOT / "tests/guards/calls.txt"
IAM, SERVICE = f"arn:aws:iam::{ACCOUNT}", "archive.example"
POLICY = policy(*(allow("kms:*", to=who) for who in [root(ACCOUNT), root(OTHER_ACCOUNT), {"Service": SERVICE}]))
OPERATIONS = [method.name for method in stubs.messages.DESCRIPTOR.services_by_name["KeyService"].methods]
DECLARATIONS = (ROOT / "crates/contract/api/src/actions/calls.rs").read_text()
ACTIONS = re.findall(r"(\w+):(\w+)\(([\w ]*)\[([\w ]*)\]\)", DECLARATIONS)
# A token, a secret or an open request decides these, and not the kind of caller.
WITH_OTHER_PROOF = {"AssumeRoleWithWebIdentity", "OpenBreakGlass"} | {
    f"{verb}Request" for verb in ["Approve", "Deny", "Justify", "Review"]
}
MEMBERS = {
    **dict.fromkeys(["Plaintext", "Message", "Signature", "Mac", "PublicKey"], b"x"),
    **dict.fromkeys(["ImportToken", "EncryptedKeyMaterial", "SharedSecretCiphertextBlob"], b"x"),
    **dict.fromkeys(["GranteePrincipal", "RetiringPrincipal"], f"{IAM}:user/admin"),
    **dict.fromkeys(["ReplicaRegion", "PrimaryRegion"], OTHER_REGION),
    "Policy": POLICY,
    "NumberOfBytes": 32,
    "Operations": ["Encrypt"],
    "EncapsulationAlgorithm": "ML_KEM",
    "CustomKeyStoreId": "cks-1234567890abcdef0",
    "CustomKeyStoreName": "store",
    "SigningAlgorithm": "ECDSA_SHA_256",
    "MacAlgorithm": "HMAC_SHA_256",
    "KeyAgreementAlgorithm": "ECDH",
    "KeyPairSpec": "ECC_NIST_P256",
    "WrappingAlgorithm": "RSAES_OAEP_SHA_256",
    "WrappingKeySpec": "RSA_2048",
    "ObjectId": "1",
    "ObjectType": "SecretData",
    "Content": b"x",
    "Mode": "GCM",
    "ClientName": "disk",
    "TagKeys": ["a"],
    "Tags": [{"TagKey": "a", "TagValue": "b"}],
}
PARAMETERS = {
    **dict.fromkeys(["PolicyArn", "PermissionsBoundary"], f"{IAM}:policy/absent"),
    "RoleArn": f"{IAM}:role/open",
    "OpenIDConnectProviderArn": f"{IAM}:oidc-provider/absent.example",
    "Principal": f"{IAM}:user/nobody",
    "SourceAccount": ACCOUNT,
    "Url": "https://new.example",
    "SecretSha256": "0" * 64,
    "Unrestricted": "true",
    "Status": "Active",
    "VersionId": "v1",
}
LISTS = {
    "Tags": {"Tags.member.1.Key": "a", "Tags.member.1.Value": "b"},
    "TagKeys": {"TagKeys.member.1": "a"},
    "ThumbprintList": {"ThumbprintList.member.1": "0" * 40},
}


class WithCertificate:
    def __init__(self, site, name):
        files = {"KEYWARD_CERT": site.regions.data / f"{name}.pem", "KEYWARD_KEY": site.regions.data / f"{name}.key"}
        [channel] = stubs.channels(site.env | files)
        self.kms, self.iam = stubs.services.KeyServiceStub(channel), stubs.access_services.AccessServiceStub(channel)

    def error(self, service, name, request):
        try:
            if service == "kms":
                getattr(self.kms, name)(request, timeout=TIMEOUT_SECONDS)
            else:
                message = stubs.access_messages.CallActionRequest(Action=name, Parameters=request)
                self.iam.CallAction(message, timeout=TIMEOUT_SECONDS)
        except grpc.RpcError as error:
            return stubs.error_detail(error)
        return stubs.messages.ErrorDetail()


class WithAccessKey:
    def __init__(self, site, key):
        self.credentials = Credentials(key["AccessKeyId"], key["SecretAccessKey"], key.get("SessionToken"))
        self.host = f"127.0.0.1:{aws_ports(site.regions)[0]}"

    def error(self, *call):
        status, body = self.send(*call)
        return stubs.messages.ErrorDetail.FromString(b"" if status == 200 else body)

    def send(self, service, name, request):
        if service == "kms":
            body, headers = request.SerializeToString(), {"X-Amz-Target": f"TrentService.{name}"}
        else:
            body, headers = urllib.parse.urlencode(request | {"Action": name}), {}
        signed = AWSRequest("POST", f"http://{self.host}/", headers | {"keyward-encoding": "grpc"}, body)
        SigV4Auth(self.credentials, service.replace("keyward", "iam"), REGION).add_auth(signed)
        connection = http.client.HTTPConnection(self.host, timeout=TIMEOUT_SECONDS)
        connection.request("POST", "/", body, dict(signed.headers))
        with connection.getresponse() as response:
            answer = response.status, response.read()
        connection.close()
        return answer


def callers(site, other, issuer):
    for name, home, account in [("admin", site, ACCOUNT), ("foreign", site, OTHER_ACCOUNT), ("narrow", other, ACCOUNT)]:
        home(f"user create {name} --account {account}")
        home(f"policy attach AdministratorAccess user/{name} --account {account}")
        home(f"principal renew arn:aws:iam::{account}:user/{name} --out {name}")
    site("user create nobody")
    site(f"principal renew {IAM}:user/nobody --out nobody")
    for name, kind in [("backup", "backup"), ("first", "operator"), ("second", "operator")]:
        site(f"principal create {IAM}:user/{name} --kind {kind} --out {name}")
    site(f"region trust {OTHER_REGION} --accounts {ACCOUNT} --keys all")
    register(site.regions, issuer)
    site("role create open --trust -", stdin=trust({"AWS": [f"{IAM}:root", f"arn:aws:iam::{OTHER_ACCOUNT}:root"]}))
    site("role create job --trust -", stdin=web_trust(issuer.provider_arn(ACCOUNT)))
    site("policy attach AdministratorAccess role/job")
    session = exchange(aws_ports(site.regions)[0], f"{IAM}:role/job", issuer.token()).members
    wait_until(lambda: site.visiting(other.person("narrow")).works("key list"))
    return {
        **{name: WithCertificate(site, name) for name in ["nobody", "admin", "foreign", "narrow", "backup"]},
        "web": WithAccessKey(site, session),
        "service": WithAccessKey(site, site(f"service register {SERVICE} --unrestricted")),
        "operator": WithCertificate(site, "first"),
    }


def requests(admin, title):
    """Yields a valid request of each call. None changes what a later one needs."""
    for name in OPERATIONS:
        key = admin.kms.CreateKey(stubs.messages.CreateKeyRequest(Policy=POLICY)).KeyMetadata.Arn
        blob = admin.kms.Encrypt(stubs.messages.EncryptRequest(KeyId=key, Plaintext=b"x")).CiphertextBlob
        values = MEMBERS | dict.fromkeys(["KeyId", "TargetKeyId", "DestinationKeyId"], key)
        values |= {"CiphertextBlob": blob, "AliasName": f"alias/{title.replace('+', '-')}-{name}"}
        if name in {"RetireGrant", "RevokeGrant"}:
            grant = {it: values[it] for it in ["KeyId", "GranteePrincipal", "Operations"]}
            values["GrantId"] = admin.kms.CreateGrant(stubs.messages.CreateGrantRequest(**grant)).GrantId
        message = getattr(stubs.messages, f"{name}Request")
        yield "kms", name, message(**{it: values[it] for it in message.DESCRIPTOR.fields_by_name if it in values})
    for service, name, required, optional in ACTIONS:
        request = {"Account": ACCOUNT} if title == "foreign" and service != "sts" else {}
        for one in required.split() + [
            it for it in optional.split() if it in {"UserName", "SecretSha256", "Unrestricted"}
        ]:
            request |= LISTS.get(one, {one: PARAMETERS.get(one, uuid.uuid4().hex)})
        if name == "SetServiceScope":
            request["Principal"] = f"arn:aws:iam::000000000000:service/{SERVICE}"
        if name not in WITH_OTHER_PROOF:
            yield service, name, request


def answer(caller, call):
    return wait_until(lambda: [it for it in [caller.error(*call)] if it.Code != "ThrottlingException"])[0]


def outcome(caller, second, call):
    error = answer(caller, call)
    if waiting := re.search(r"approval id (\w+) is pending", error.Message):
        assert (error.Reason, error.Subject) == ("ApprovalPending", waiting[1])
        assert not answer(second, ("keyward", "DenyRequest", {"ApprovalId": waiting[1]})).Code
        assert outcome(caller, second, call) == "-"
        return "asks"
    if error.Code == "AccessDeniedException" and "(request id " in error.Message:
        assert error.Reason in {"Denied", "ApprovalDenied"} and f" id {error.Subject}" in error.Message
    return "-" if error.Code == "AccessDeniedException" else "yes"


def test_each_call_admits_exactly_the_callers_of_its_row(binary, tmp_path):
    assert len(ACTIONS) == len(re.findall(r"^ +(iam|sts|keyward):", DECLARATIONS, re.MULTILINE))
    with Regions(binary) as regions, Issuer(tmp_path) as issuer:
        site, rows = Site(regions, REGION), {}
        everybody = callers(site, Site(regions, OTHER_REGION), issuer)
        titles, second = [*everybody, "admin+rule", "web+rule", "operator+rule"], WithCertificate(site, "second")
        calls = {title: list(requests(everybody["admin"], title)) for title in titles}
        key = site("key create")["KeyId"]
        for _, name, request in (call for of_one in calls.values() for call in of_one):
            if name in {"UpdateAlias", "DeleteAlias"}:
                site(f"alias create {request.AliasName} {key}")
        for call in calls["nobody"]:
            # An invalid request would look as if it had passed the guards.
            assert answer(everybody["nobody"], call).Code in {"", "AccessDeniedException"}, call[1]
        for title in titles:
            if title == "admin+rule":
                site("approval require Destruction Access Resealing Restore")
            for call in calls[title]:
                found = outcome(everybody[title.removesuffix("+rule")], second, call)
                rows.setdefault(":".join(call[:2]), []).append(found)
    lines = [f"{name:46}" + "".join(f"{it:11}" for it in cells) for name, cells in [("call", titles), *rows.items()]]
    table = "".join(line.rstrip() + "\n" for line in lines)
    if os.environ.get("KEYWARD_NEW_GUARDS"):
        TABLE.write_text(table)
    assert table.splitlines() == TABLE.read_text().splitlines(), "see tests/guards/README.md"
