"""A retry is safe: boto3 calls through a proxy that loses the first response to each call."""

import concurrent.futures
import contextlib
import hashlib
import http.client
import http.server
import itertools
import json
import os
import re
import socket
import socketserver
import threading
import types
import urllib.parse
import uuid

import boto3
import grpc
import pytest
import stubs
from botocore.config import Config
from botocore.exceptions import ClientError
from parity import reference
from stubs import messages, services
from support import OTHER_REGION, REGION, TIMEOUT_SECONDS, Regions, wait_until
from test_access_commands import IAM, Person, policy, statement, trust

ID = "amz-sdk-invocation-id"
NUMBERS = itertools.count()
ALLOW_ALL = policy(statement("*"))


class Proxy(http.server.ThreadingHTTPServer):
    """Sends each attempt to another node. After the first attempt of a call, it runs `meanwhile` and hangs up."""

    def __init__(self, ports):
        super().__init__(("127.0.0.1", 0), Forward)
        self.ports, self.url = itertools.cycle(ports), f"http://127.0.0.1:{self.server_port}"
        self.responses, self.meanwhile = {}, None

    def last_responses(self):
        """Returns the statuses and bodies of the last call's attempts, without their request ids."""
        return [(status, re.sub(rb"<RequestId>.*?<", b"", body)) for status, body in [*self.responses.values()][-1]]


class Forward(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        node = http.client.HTTPConnection("127.0.0.1", next(self.server.ports), timeout=TIMEOUT_SECONDS)
        with contextlib.closing(node):
            node.request("POST", "/", self.rfile.read(int(self.headers["Content-Length"])), dict(self.headers))
            response = node.getresponse()
            body = response.read()
        earlier = self.server.responses.setdefault(self.headers[ID], [])
        if response.status != 503:
            earlier.append((response.status, body))
            if len(earlier) == 1:
                meanwhile, self.server.meanwhile = self.server.meanwhile, None
                return meanwhile and meanwhile()
        self.send_response_only(response.status)
        for header in response.getheaders():
            self.send_header(*header)
        self.end_headers()
        self.wfile.write(body)


@contextlib.contextmanager
def serving(server):
    with server:
        threading.Thread(target=server.serve_forever, args=[0.01], daemon=True).start()
        yield server
        server.shutdown()


@pytest.fixture(scope="module")
def regions(binary):
    with Regions(binary, "--nodes", "3", names=[REGION]) as regions:
        yield regions


@pytest.fixture
def ports(regions):
    first = urllib.parse.urlsplit(regions.env[REGION]["AWS_ENDPOINT_URL_KMS"]).port
    return range(first, first + len(regions.env[REGION]["KEYWARD_ENDPOINTS"].split(",")))


@pytest.fixture
def proxy(ports, monkeypatch):
    monkeypatch.setattr("botocore.endpoint.time", types.SimpleNamespace(sleep=lambda _: None))
    with serving(Proxy(ports)) as proxy:
        yield proxy


@pytest.fixture
def dev(regions):
    return Person(regions, regions.env[REGION])


@pytest.fixture
def aws(dev):
    """Returns a function that creates a client. With `invocation`, all of its calls have that invocation id."""
    own = {"AccessKeyId": dev.env["AWS_ACCESS_KEY_ID"], "SecretAccessKey": dev.env["AWS_SECRET_ACCESS_KEY"]}

    def client(service, url=dev.env["AWS_ENDPOINT_URL_KMS"], key=own, region=REGION, invocation=None, attempts=5):
        made = boto3.client(
            service,
            region,
            endpoint_url=url,
            aws_access_key_id=key["AccessKeyId"],
            aws_secret_access_key=key["SecretAccessKey"],
            aws_session_token=key.get("SessionToken"),
            config=Config(retries={"total_max_attempts": attempts}),
        )
        if invocation:
            made.meta.events.register("before-send", lambda request, **_: request.headers.update({ID: invocation}))
        return made

    return client


@pytest.fixture
def twice(aws, proxy):
    """Like `aws`, through the proxy. Each call checks that both attempts got the same response."""

    def client(service, **options):
        def check(**_):
            first, second = proxy.last_responses()
            assert first == second

        made = aws(service, proxy.url, **options)
        made.meta.events.register("after-call", check)
        return made

    return client


def new_name():
    return f"retried-{next(NUMBERS)}"


def new_user(iam, document=ALLOW_ALL):
    """Returns the access key of a new user."""
    name = new_name()
    iam.create_user(UserName=name)
    iam.put_user_policy(UserName=name, PolicyName="own", PolicyDocument=document)
    return iam.create_access_key(UserName=name)["AccessKey"]


def new_key(kms, **members):
    return kms.create_key(**members)["KeyMetadata"]["KeyId"]


def keys_described(kms, description):
    ids = [key["KeyId"] for key in kms.list_keys(Limit=1000)["Keys"]]
    return [key for key in ids if kms.describe_key(KeyId=key)["KeyMetadata"]["Description"] == description]


def state_of(kms, key):
    return kms.describe_key(KeyId=key)["KeyMetadata"]["KeyState"]


def error_of(call, **members):
    with pytest.raises(ClientError) as failure:
        call(**members)
    return failure.value.response["Error"]


def test_each_change_of_a_key_is_made_once(aws, twice, dev):
    kms, direct, name = twice("kms"), aws("kms"), new_name()
    created = kms.create_key(Description=name, Tags=[{"TagKey": "a", "TagValue": "1"}])
    key, alias = created["KeyMetadata"]["KeyId"], f"alias/{name}"
    assert keys_described(direct, name) == [key]
    [record] = dev.records("CreateKey", created["ResponseMetadata"]["RequestId"])
    assert key in json.dumps(dev.records("CreateKey", f'"requestID":"{record["additionalEventData"]["retryOf"]}"'))

    grant = {"KeyId": key, "GranteePrincipal": dev.arn, "RetiringPrincipal": dev.arn, "Operations": ["Encrypt"]}
    first, second = kms.create_grant(**grant), kms.create_grant(**grant)
    assert len(direct.list_grants(KeyId=key)["Grants"]) == 2
    kms.retire_grant(GrantToken=first["GrantToken"])
    kms.revoke_grant(KeyId=key, GrantId=second["GrantId"])
    kms.rotate_key_on_demand(KeyId=key)
    assert len(wait_until(lambda: direct.list_key_rotations(KeyId=key)["Rotations"])) == 1
    assert len(wait_until(lambda: dev.run(f"audit query --event RotateKey --key-id {key}").stdout.splitlines())) == 1
    kms.create_alias(AliasName=alias, TargetKeyId=key)
    kms.update_alias(AliasName=alias, TargetKeyId=key)
    kms.delete_alias(AliasName=alias)
    kms.put_key_policy(KeyId=key, Policy=direct.get_key_policy(KeyId=key)["Policy"])
    kms.update_key_description(KeyId=key, Description="")
    kms.tag_resource(KeyId=key, Tags=[{"TagKey": "b", "TagValue": "2"}])
    kms.untag_resource(KeyId=key, TagKeys=["a"])
    for change in [
        kms.enable_key_rotation,
        kms.disable_key_rotation,
        kms.disable_key,
        kms.enable_key,
        kms.schedule_key_deletion,
        kms.cancel_key_deletion,
    ]:
        change(KeyId=key)


def test_an_import_and_its_deletion_are_made_once(aws, twice, proxy):
    kms, direct, algorithm = twice("kms"), aws("kms"), "RSAES_OAEP_SHA_256"
    key = new_key(kms, Origin="EXTERNAL")
    parameters = direct.get_parameters_for_import(KeyId=key, WrappingAlgorithm=algorithm, WrappingKeySpec="RSA_2048")

    def request():
        return {
            "KeyId": key,
            "ImportToken": parameters["ImportToken"],
            "ImportType": "NEW_KEY_MATERIAL",
            "ExpirationModel": "KEY_MATERIAL_DOES_NOT_EXPIRE",
            "EncryptedKeyMaterial": reference.wrap(parameters["PublicKey"], algorithm, os.urandom(32)),
        }

    # The first attempt has nothing to delete. Its retry must not delete what was imported since.
    proxy.meanwhile = lambda: direct.import_key_material(**request())
    kms.delete_imported_key_material(KeyId=key)
    assert state_of(direct, key) == "Enabled"
    kms.import_key_material(**request())
    kms.rotate_key_on_demand(KeyId=key)
    assert kms.delete_imported_key_material(KeyId=key)["KeyMaterialId"]


def test_each_change_of_iam_is_made_once(aws, twice):
    # The caller's policy depends on the path of what it deletes, which only the deleted row has.
    limited = policy(statement("iam:*", Resource=f"{IAM}:*/team/*"))
    iam, direct, name = twice("iam", key=new_user(aws("iam"), limited)), aws("iam"), new_name()
    user, group, role = {"UserName": name}, {"GroupName": name}, {"RoleName": name}
    iam.create_user(**user, Path="/team/", Tags=[{"Key": "a", "Value": "1"}])
    iam.create_group(**group, Path="/team/")
    iam.create_role(**role, Path="/team/", AssumeRolePolicyDocument=trust(f"{IAM}:root"))
    iam.update_role_description(**role, Description="one")
    iam.update_role(**role, Description="two")
    managed = {
        "PolicyArn": iam.create_policy(PolicyName=name, Path="/team/", PolicyDocument=ALLOW_ALL)["Policy"]["Arn"]
    }
    assert iam.create_policy_version(**managed, PolicyDocument=ALLOW_ALL)["PolicyVersion"]["VersionId"] == "v2"
    assert len(direct.list_policy_versions(**managed)["Versions"]) == 2
    iam.delete_policy_version(**managed, VersionId="v2")
    key = iam.create_access_key(**user)["AccessKey"]
    assert len(direct.list_access_keys(**user)["AccessKeyMetadata"]) == 1
    assert aws("sts", key=key).get_caller_identity()["Arn"] == f"{IAM}:user/team/{name}"
    iam.delete_access_key(**user, AccessKeyId=key["AccessKeyId"])
    iam.add_user_to_group(**user, **group)
    iam.remove_user_from_group(**user, **group)
    iam.attach_role_policy(**role, **managed)
    iam.detach_role_policy(**role, **managed)
    iam.put_user_policy(**user, PolicyName="inline", PolicyDocument=ALLOW_ALL)
    iam.delete_user_policy(**user, PolicyName="inline")
    iam.delete_policy(**managed)
    iam.delete_role(**role)
    iam.delete_group(**group)
    iam.delete_user(**user)


def test_credentials_are_the_same_and_no_file_has_their_secrets(aws, twice, regions, dev):
    name = new_name()
    role = aws("iam").create_role(RoleName=name, AssumeRolePolicyDocument=trust(dev.arn))["Role"]["Arn"]
    aws("iam").create_user(UserName=name)
    secrets = []
    for issued in [
        twice("sts").assume_role(RoleArn=role, RoleSessionName="one")["Credentials"],
        twice("sts").get_session_token()["Credentials"],
        twice("iam").create_access_key(UserName=name)["AccessKey"],
    ]:
        assert aws("sts", key=issued).get_caller_identity()["Arn"]
        secrets += [issued[member].encode() for member in ["SecretAccessKey", "SessionToken"] if member in issued]
    for path in regions.data.rglob("*"):
        with contextlib.suppress(FileNotFoundError):
            content = path.read_bytes() if path.is_file() and path.stat().st_size < 100 << 20 else b""
            assert not any(secret in content for secret in secrets), path


def test_a_retry_does_not_undo_a_later_change(aws, twice, proxy):
    direct = aws("kms")
    key = new_key(direct)
    proxy.meanwhile = lambda: direct.disable_key(KeyId=key)
    twice("kms").enable_key(KeyId=key)
    assert state_of(direct, key) == "Disabled"


@pytest.mark.parametrize("operation", ["create_key", "delete_alias", "create_access_key"])
def test_a_retry_is_authorized_again(aws, proxy, operation):
    iam, kms, alias = aws("iam"), aws("kms"), f"alias/{new_name()}"
    key = new_user(iam)
    kms.create_alias(AliasName=alias, TargetKeyId=new_key(kms))
    proxy.meanwhile = lambda: iam.delete_user_policy(UserName=key["UserName"], PolicyName="own")
    client = aws("iam" if operation == "create_access_key" else "kms", proxy.url, key)
    members = {"AliasName": alias} if operation == "delete_alias" else {}
    assert error_of(getattr(client, operation), **members)["Code"].startswith("AccessDenied")
    assert proxy.last_responses()[0][0] == 200


def test_a_retry_does_not_return_revoked_credentials(aws, proxy):
    iam, user = aws("iam"), {"UserName": new_name()}
    iam.create_user(**user)

    def keys():
        return [key["AccessKeyId"] for key in iam.list_access_keys(**user)["AccessKeyMetadata"]]

    proxy.meanwhile = lambda: iam.update_access_key(**user, AccessKeyId=keys()[0], Status="Inactive")
    assert "no longer valid" in error_of(aws("iam", proxy.url).create_access_key, **user)["Message"]
    assert len(keys()) == 1


def test_only_the_same_caller_and_request_are_a_retry(aws):
    iam, same = aws("iam"), str(uuid.uuid4())
    one, other = new_user(iam), new_user(iam)
    renewed = iam.create_access_key(UserName=one["UserName"])["AccessKey"]
    key = new_key(aws("kms", key=one, invocation=same))
    assert new_key(aws("kms", key=renewed, invocation=same)) == key
    assert new_key(aws("kms", key=other, invocation=same)) != key
    assert new_key(aws("kms", key=one, invocation=same), Description="other") != key
    assert new_key(aws("kms", key=one)) != key
    # A session ends with the credential that began it, so another credential gets its own.
    sessions = [aws("sts", key=caller, invocation=same).get_session_token()["Credentials"] for caller in [one, renewed]]
    assert sessions[0]["AccessKeyId"] != sessions[1]["AccessKeyId"]


def test_a_retry_after_a_failure_is_a_new_attempt(aws):
    direct, retrying, alias = aws("kms"), aws("kms", invocation=str(uuid.uuid4())), f"alias/{new_name()}"
    request = {"AliasName": alias, "TargetKeyId": new_key(direct)}
    direct.create_alias(**request)
    assert error_of(retrying.create_alias, **request)["Code"] == "AlreadyExistsException"
    direct.delete_alias(AliasName=alias)
    retrying.create_alias(**request)
    assert state_of(direct, alias) == "Enabled"


def test_attempts_on_all_nodes_at_once_make_one_change(aws, ports):
    name, same = new_name(), str(uuid.uuid4())
    aws("iam").create_user(UserName=name)
    urls = [f"http://127.0.0.1:{port}" for port in ports] * 2
    kms, iam = ([aws(service, url, invocation=same) for url in urls] for service in ["kms", "iam"])
    with concurrent.futures.ThreadPoolExecutor(len(urls)) as pool:
        keys = set(pool.map(lambda client: new_key(client, Description=name), kms))
        secrets = set(pool.map(lambda one: one.create_access_key(UserName=name)["AccessKey"]["SecretAccessKey"], iam))
    assert [*keys] == keys_described(aws("kms"), name)
    assert len(secrets) == len(aws("iam").list_access_keys(UserName=name)["AccessKeyMetadata"]) == 1


def test_grpc_callers_send_the_id_as_metadata(dev):
    metadata = [(ID, str(uuid.uuid4()))]

    def create(channel):
        with contextlib.suppress(grpc.RpcError):
            return services.KeyServiceStub(channel).CreateKey(messages.CreateKeyRequest(), metadata=metadata)

    responses = [wait_until(lambda channel=channel: create(channel)) for channel in stubs.channels(dev.env)]
    assert len({response.KeyMetadata.KeyId for response in responses}) == 1


def test_break_glass_is_opened_and_closed_once(aws, dev):
    access_messages, access_services = grpc.protos_and_services("keyward/v1/access.proto")
    operator = ["KEYWARD_CA", "KEYWARD_OPERATOR_KEY", "KEYWARD_OPERATOR_CERT"]

    def call_twice(channel, action, **parameters):
        request = access_messages.CallActionRequest(Action=action, Parameters=parameters)
        call, metadata = access_services.AccessServiceStub(channel).CallAction, [(ID, str(uuid.uuid4()))]
        first, second = (json.loads(call(request, metadata=metadata, wait_for_ready=True).Json) for _ in range(2))
        assert first == second
        return first

    secret, user = os.urandom(32).hex(), stubs.channels(dev.env)[0]
    digest = hashlib.sha256(secret.encode()).hexdigest()
    call_twice(stubs.channels(dev.env, operator)[0], "SealBreakGlass", SecretSha256=digest)
    opened = call_twice(user, "OpenBreakGlass", Secret=secret, Reason="test")
    aws("iam", key=opened["Credentials"]).create_group(GroupName=new_name())
    assert [change["Operation"] for change in call_twice(user, "CloseBreakGlass")["Changes"]] == ["CreateGroup"]


def test_the_command_line_retries_after_a_broken_connection(aws, dev):
    iam, name, broken = aws("iam"), new_name(), []
    host, port = dev.env["KEYWARD_ENDPOINTS"].split(",")[0].split(":")

    class Relay(socketserver.BaseRequestHandler):
        """Hangs up once, when the user exists. The response cannot come before that."""

        def handle(self):
            with socket.create_connection((host, int(port))) as node, contextlib.suppress(OSError):
                threading.Thread(target=self.send_requests, args=[node], daemon=True).start()
                while data := node.recv(65536):
                    if not broken and name in str(iam.list_users()["Users"]):
                        return broken.append(True)
                    self.request.sendall(data)

        def send_requests(self, node):
            with contextlib.suppress(OSError):
                while data := self.request.recv(65536):
                    node.sendall(data)
                node.shutdown(socket.SHUT_RDWR)

    with serving(socketserver.ThreadingTCPServer(("127.0.0.1", 0), Relay)) as relay:
        dev.run(f"user create {name} --timeout 60 --endpoint {host}:{relay.server_address[1]}")
    assert broken


def test_a_retry_needs_no_second_approval(aws, twice, dev):
    direct, name = aws("kms"), new_name()
    key = new_key(direct)
    dev(f"principal create {IAM}:user/{name} --kind operator --out {name}")
    approver = dev.person(name)

    def approve(call):
        approval = re.search(r"approval approve (\w{16})", error_of(call, KeyId=key)["Message"])[1]
        approver("approval approve", approval)

    dev("approval require --allow-gaps DisableKey ScheduleKeyDeletion")
    try:
        approve(direct.disable_key)
        twice("kms").disable_key(KeyId=key)
        assert dev("approval list")["Approvals"] == []
        assert "second person" in error_of(direct.disable_key, KeyId=key)["Message"]
        # Attempts at the same time share the approval, and no other call gets it.
        approve(direct.schedule_key_deletion)
        clients = [aws("kms", invocation=name) for _ in range(4)]
        with concurrent.futures.ThreadPoolExecutor(len(clients)) as pool:
            assert len(set(pool.map(lambda kms: kms.schedule_key_deletion(KeyId=key)["DeletionDate"], clients))) == 1
        direct.cancel_key_deletion(KeyId=key)
        assert "second person" in error_of(direct.schedule_key_deletion, KeyId=key)["Message"]
    finally:
        approver("approval approve", dev.asks("approval off"))
        dev("approval off")


def test_a_retry_is_known_after_a_restart_and_for_15_minutes(aws, regions):
    kms = aws("kms", invocation=str(uuid.uuid4()))
    key = new_key(kms)
    regions.restart()
    regions.advance_clock(minutes=10)
    assert new_key(kms) == key
    regions.advance_clock(minutes=5)
    assert new_key(kms) != key


def test_a_node_that_cannot_serve_a_retry_warns_of_earlier_attempts(aws, regions):
    def message(attempt):
        kms = aws("kms", attempts=1)
        header = {"amz-sdk-request": f"attempt={attempt}; max=5"}
        kms.meta.events.register("before-send", lambda request, **_: request.headers.update(header))
        return error_of(kms.disable_key, KeyId=str(uuid.uuid4()))["Message"]

    regions.fault("isolate", f"{REGION}/1")
    try:
        assert "earlier attempt" not in wait_until(lambda: "lease" in (text := message(1)) and text)
        assert "an earlier attempt of it may have taken effect" in message(2)
    finally:
        regions.fault("heal")


class TestTwoRegions:
    @pytest.fixture
    def regions(self, binary):
        with Regions(binary) as regions:
            yield regions

    def test_changes_between_regions_are_made_once(self, aws, twice, proxy):
        # The proxy reaches only one Region, which forwards these calls to the other.
        there, name = twice("kms", region=OTHER_REGION), new_name()
        key = new_key(there, Description=name, MultiRegion=True)
        direct = aws("kms", region=OTHER_REGION)
        assert keys_described(direct, name) == [key]
        retrying = aws("kms", proxy.url, region=OTHER_REGION)
        replica = retrying.replicate_key(KeyId=key, ReplicaRegion=REGION)
        assert [status for status, _ in proxy.last_responses()] == [200, 200]
        assert replica["ReplicaKeyMetadata"]["Arn"].startswith(f"arn:aws:kms:{REGION}:")

        def moves():
            with contextlib.suppress(direct.exceptions.KMSInvalidStateException):
                return retrying.update_primary_region(KeyId=key, PrimaryRegion=REGION)

        wait_until(moves)
