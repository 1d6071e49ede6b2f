"""The real kube-apiserver and etcd: secrets that Keyward encrypts, and service accounts that get sessions."""

import base64
import contextlib
import json
import os
import pathlib
import re
import secrets
import tempfile
import time

import boto3
import pytest
from botocore.exceptions import ClientError
from kubernetes_support import ControlPlane, Namespace
from processes import Process
from support import ACCOUNT, REGION, TIMEOUT_SECONDS, Regions, wait_until

pytestmark = pytest.mark.integration

SECRETS = "api/v1/namespaces/kube-system/secrets"
KMS_CHECK = "healthz/kms-providers"
AUDIENCE = "sts.amazonaws.com"


@pytest.fixture(scope="module")
def regions(binary):
    with Regions(binary, "--nodes", "3", "--allow-issuers", "127.0.0.1", names=[REGION]) as regions:
        yield regions


def policy(**statement):
    return json.dumps({"Version": "2012-10-17", "Statement": [{"Effect": "Allow", **statement}]})


class Cluster:
    """A control plane whose secrets a plugin encrypts. The plugin's user may only encrypt and decrypt."""

    def __init__(self, regions, key, directory, stack):
        user = f"kubernetes-{secrets.token_hex(4)}"
        arn, files = f"arn:aws:iam::{ACCOUNT}:user/{user}", directory / user
        regions.keyward("principal", "create", arn, "--kind", "user", "--out", files)
        boto3.client("kms").create_grant(KeyId=key, GranteePrincipal=arn, Operations=["Encrypt", "Decrypt"])
        # The path of a socket has at most 107 bytes.
        self.socket = pathlib.Path(stack.enter_context(tempfile.TemporaryDirectory(dir="/tmp"))) / "kms.sock"
        self.command = [
            *(regions.binary, "kubernetes-plugin", "--key-id", key),
            *("--socket", self.socket, "--state", directory / "state.json"),
            *("--endpoint", regions.env[REGION]["KEYWARD_ENDPOINTS"], "--ca", regions.env[REGION]["KEYWARD_CA"]),
            *("--cert", f"{files}.pem", "--key", f"{files}.key"),
        ]
        self.directory, self.stack, self.values = directory, stack, {}
        self.start_plugin()
        kms = {"apiVersion": "v2", "name": "keyward", "endpoint": f"unix://{self.socket}", "timeout": "10s"}
        config = {
            "apiVersion": "apiserver.config.k8s.io/v1",
            "kind": "EncryptionConfiguration",
            "resources": [{"resources": ["secrets"], "providers": [{"kms": kms}]}],
        }
        file = directory / "encryption.json"
        file.write_text(json.dumps(config))
        self.plane = ControlPlane(directory, stack, controllers=None, encryption_provider_config=file)

    def start_plugin(self):
        log = self.directory / "plugin.log"
        self.plugin = self.stack.enter_context(Process(self.command, log))
        wait_until(lambda: self.socket.exists() or self.plugin.poll() is not None)
        assert self.plugin.poll() is None, log.read_text()

    def write(self):
        """Creates a secret. Returns its name, or None if the API server cannot encrypt it."""
        name, value = f"secret-{secrets.token_hex(4)}", secrets.token_hex()
        status, body = self.plane.call(SECRETS, {"metadata": {"name": name}, "stringData": {"password": value}})
        assert status in (201, 500), body
        if status == 500:
            return None
        self.values[name] = value
        return name

    def can_read(self, name):
        status, body = self.plane.call(f"{SECRETS}/{name}")
        assert status in (200, 500), body
        if status == 200:
            assert base64.b64decode(json.loads(body)["data"]["password"]).decode() == self.values[name]
        return status == 200

    def stored(self, name):
        return self.plane.stored(f"/registry/secrets/kube-system/{name}")

    def key_id(self, name):
        """Returns the plugin's key_id, which etcd has beside the ciphertext."""
        return re.search(rb"keyward:v1:[\w-]+:[0-9a-f]+:\d+", self.stored(name))[0].decode()


@pytest.fixture
def cluster(regions, key, tmp_path, monkeypatch):
    # The plugin must get by with its own certificate.
    for name in [name for name in os.environ if name.startswith("KEYWARD_")]:
        monkeypatch.delenv(name)
    with contextlib.ExitStack() as stack:
        yield Cluster(regions, key, tmp_path, stack)


def test_a_secret_is_encrypted_in_etcd_and_readable_after_restarts(cluster, key):
    name = cluster.write()
    stored, value = cluster.stored(name), cluster.values[name].encode()
    assert stored.startswith(b"k8s:enc:kms:v2:keyward:")
    assert value not in stored and base64.b64encode(value) not in stored and b"password" not in stored
    assert key.rpartition("/")[2] in cluster.key_id(name)
    assert cluster.plane.passes(KMS_CHECK)

    cluster.plane.restart_api()
    assert cluster.can_read(name)

    # The killed plugin leaves its socket behind.
    cluster.plugin.kill()
    cluster.plugin.wait()
    cluster.start_plugin()
    cluster.plane.restart_api()
    assert cluster.can_read(name)
    assert cluster.key_id(cluster.write()) == cluster.key_id(name)


def test_a_rotation_reaches_kubernetes_without_a_restart(regions, cluster, key):
    old = cluster.write()
    old_id = cluster.key_id(old)
    regions.keyward("key", "rotate", key)

    def written_with_a_new_key():
        time.sleep(0.5)
        # The health check asks the plugin every 20 s. Without it, the API server asks once a minute.
        cluster.plane.passes(KMS_CHECK)
        name = cluster.write()
        assert name, "a rotation must not stop writes"
        return cluster.key_id(name) != old_id and name

    new = wait_until(written_with_a_new_key)
    assert cluster.can_read(old) and cluster.can_read(new)
    cluster.plane.restart_api()
    assert cluster.can_read(old) and cluster.can_read(new)
    assert cluster.key_id(old) == old_id
    assert cluster.key_id(cluster.write()) == cluster.key_id(new)


def test_secrets_are_readable_while_any_one_node_is_killed(regions, cluster, key):
    names, endpoints = [cluster.write()], regions.env[REGION]["KEYWARD_ENDPOINTS"].split(",")

    def serves(endpoint):
        with contextlib.suppress(AssertionError):
            return regions.keyward("key", "show", key, "--endpoint", endpoint)

    for node, endpoint in enumerate(endpoints, 1):
        regions.fault("down", f"{REGION}/{node}")
        try:
            wait_until(lambda node=node: not regions.is_listening(REGION, node))
            # A new API server has no cached seed, so it needs Decrypt to read, and Encrypt to write.
            cluster.plane.restart_api()
            names.append(cluster.write())
            assert all(map(cluster.can_read, names))
            assert not regions.is_listening(REGION, node)
        finally:
            regions.fault("heal")
        wait_until(lambda endpoint=endpoint: serves(endpoint))
    assert len(set(map(cluster.key_id, names))) == 1


def test_disabling_the_key_stops_writes_within_minutes_and_reads_only_after_a_restart(regions, cluster, key):
    plane, name = cluster.plane, cluster.write()
    regions.keyward("key", "disable", key)
    wait_until(lambda: not plane.passes(KMS_CHECK))
    assert not plane.passes("readyz") and plane.passes("livez")
    assert cluster.can_read(name) and cluster.write()

    # The API server writes with its seed for three minutes after the last good Status.
    deadline = time.monotonic() + 180 + TIMEOUT_SECONDS
    while cluster.write():
        assert time.monotonic() < deadline
        time.sleep(2)
    assert cluster.can_read(name)

    plane.restart_api("livez")
    assert not cluster.can_read(name) and not cluster.write()

    regions.keyward("key", "enable", key)
    wait_until(lambda: plane.passes("readyz"))
    assert all(map(cluster.can_read, cluster.values)) and cluster.write()


@pytest.fixture
def plane(tmp_path):
    with contextlib.ExitStack() as stack:
        yield ControlPlane(tmp_path, stack, controllers=None)


@pytest.mark.parametrize("keys", ["fetched", "pasted"])
def test_only_the_trusted_service_account_gets_a_session(regions, boto_kms, key, plane, keys, tmp_path, monkeypatch):
    namespace, issuer = Namespace(plane), plane.url.removeprefix("https://")
    if keys == "fetched":
        binding = ["--clusterrole=system:service-account-issuer-discovery", "--group=system:unauthenticated"]
        namespace.kubectl("create", "clusterrolebinding", "discovery", *binding)
        wait_until(lambda: plane.call("openid/v1/jwks", anonymous=True)[0] == 200)
        source = ["--ca-file", plane.authority]
    else:
        assert plane.call("openid/v1/jwks", anonymous=True)[0] == 403
        (tmp_path / "keys.json").write_text(namespace.kubectl("get", "--raw", "/openid/v1/jwks"))
        source = ["--keys-file", tmp_path / "keys.json"]
    regions.keyward("oidc-provider", "create", plane.url, "--client-id", AUDIENCE, *source)

    iam, name = boto3.client("iam"), f"orders-{keys}"
    trust = policy(
        Principal={"Federated": f"arn:aws:iam::{ACCOUNT}:oidc-provider/{issuer}"},
        Action="sts:AssumeRoleWithWebIdentity",
        Condition={
            "StringEquals": {
                f"{issuer}:sub": f"system:serviceaccount:{namespace.name}:orders",
                f"{issuer}:aud": AUDIENCE,
            }
        },
    )
    role = iam.create_role(RoleName=name, AssumeRolePolicyDocument=trust)["Role"]["Arn"]
    iam.put_role_policy(RoleName=name, PolicyName="decrypt", PolicyDocument=policy(Action="kms:Decrypt", Resource=key))
    ciphertext = boto_kms.encrypt(KeyId=key, Plaintext=b"order")["CiphertextBlob"]
    for account in ["orders", "reports"]:
        namespace.kubectl("create", "serviceaccount", account)

    def pod(account, audience=AUDIENCE):
        """Returns a client of boto3 that has only what a pod has."""
        file = tmp_path / f"{account}-{audience}.token"
        file.write_text(namespace.kubectl("create", "token", account, "--audience", audience))
        for variable in ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"]:
            monkeypatch.delenv(variable, raising=False)
        monkeypatch.setenv("AWS_ROLE_ARN", role)
        monkeypatch.setenv("AWS_WEB_IDENTITY_TOKEN_FILE", str(file))
        session = boto3.Session()
        assert session.get_credentials().method == "assume-role-with-web-identity"
        return session.client("kms")

    def refusal(call, **parameters):
        with pytest.raises(ClientError) as caught:
            call(**parameters)
        return caught.value.operation_name, caught.value.response["Error"]["Code"]

    try:
        orders = pod("orders")
        assert orders.decrypt(CiphertextBlob=ciphertext)["Plaintext"] == b"order"
        assert refusal(orders.encrypt, KeyId=key, Plaintext=b"x") == ("Encrypt", "AccessDeniedException")
        refused = refusal(pod("reports").decrypt, CiphertextBlob=ciphertext)
        assert refused == ("AssumeRoleWithWebIdentity", "AccessDenied")
        refused = refusal(pod("orders", "vault").decrypt, CiphertextBlob=ciphertext)
        assert refused == ("AssumeRoleWithWebIdentity", "InvalidIdentityToken")
    finally:
        # The next control plane can get the same port.
        iam.delete_open_id_connect_provider(OpenIDConnectProviderArn=f"arn:aws:iam::{ACCOUNT}:oidc-provider/{issuer}")
    with pytest.raises(ClientError):
        orders.decrypt(CiphertextBlob=ciphertext)
