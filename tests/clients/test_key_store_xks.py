"""External key stores, against the proxy of `xks_proxy.py` (docs/operate/key-stores.md)."""

import base64
import contextlib
import json
import os
import secrets
import signal
import subprocess
import tomllib
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import boto3
import pytest
from botocore.config import Config
from hsm_support import Token, connect, create_store
from parity.access import DEV, Caller, allow
from parity.table import Evidence
from s3_support import fails, succeeds
from support import REGION, Regions, run, wait_until
from test_kubernetes_plugin import SEED, Site
from xks_proxy import Authority, ExternalKey, XksProxy, authority, dev_options, encode

PLAINTEXT = b"a plaintext that no proxy may see"
CONTEXT = {"department": "a context that no proxy may see"}
UNUSABLE = "KMSInvalidStateException"
STORE_STATE = "CustomKeyStoreInvalidStateException"
UNREACHABLE = "XksProxyUriUnreachableException"
INVALID_RESPONSE = "XksProxyInvalidResponseException"
KEY_CONFIGURATION = "XksKeyInvalidConfigurationException"
WRONG_CREDENTIAL = "XksProxyIncorrectAuthenticationCredentialException"


class Node:
    """The one node of a Region, and a client that does not retry."""

    def __init__(self, regions):
        self.regions, self.responses, env = regions, [], regions.env[REGION]
        (self.config,) = regions.data.glob("**/keyward.toml")
        self.kms = boto3.client(
            "kms",
            REGION,
            endpoint_url=env["AWS_ENDPOINT_URL_KMS"],
            aws_access_key_id=env["AWS_ACCESS_KEY_ID"],
            aws_secret_access_key=env["AWS_SECRET_ACCESS_KEY"],
            config=Config(retries={"total_max_attempts": 1}, max_pool_connections=32),
        )
        self.kms.meta.events.register("after-call.kms", self._record)

    def _record(self, http_response, **_):
        self.responses.append(http_response.text)

    def pid(self):
        return int(run("pgrep", "-f", str(self.config.resolve())))

    def log(self):
        return self.config.with_name("node.log").read_text()

    def reload(self, text, outcome="were reloaded"):
        before = self.log().count(outcome)
        self.config.write_text(text)
        os.kill(self.pid(), signal.SIGHUP)
        wait_until(lambda: self.log().count(outcome) > before)

    def config_with(self, **changes):
        """Returns the node's file with other settings in `[key_stores]`. None removes one."""
        text = self.config.read_text()
        section = tomllib.loads(text).get("key_stores", {}) | changes
        lines = "".join(f"{key} = {json.dumps(value, default=str)}\n" for key, value in section.items() if value)
        before, _, rest = text.partition("[key_stores]\n")
        after = rest[rest.index("\n[") :] if "\n[" in rest else ""
        return f"{before}[key_stores]\n{lines}{after}"

    @contextlib.contextmanager
    def settings(self, **changes):
        usual = self.config.read_text()
        self.reload(self.config_with(**changes))
        try:
            yield
        finally:
            self.reload(usual)

    def create_store(self, proxy, **changes):
        parameters = {"CustomKeyStoreName": secrets.token_hex(8)} | proxy.store_parameters() | changes
        return self.kms.create_custom_key_store(**parameters)["CustomKeyStoreId"]


class Store:
    def __init__(self, node, proxy, **changes):
        self.node, self.kms, self.proxy = node, node.kms, proxy
        self.id = node.create_store(proxy, **changes)

    def describe(self):
        """boto3 drops the members that AWS lacks, so this reads the response itself."""
        self.kms.describe_custom_key_stores(CustomKeyStoreId=self.id)
        return json.loads(self.node.responses[-1])["CustomKeyStores"][0]

    def trouble(self):
        return self.describe().get("ConnectionErrorMessage")

    def connect(self):
        self.kms.connect_custom_key_store(CustomKeyStoreId=self.id)
        wait_until(lambda: self.describe()["ConnectionState"] != "CONNECTING")
        return self.describe()

    def disconnect(self):
        self.kms.disconnect_custom_key_store(CustomKeyStoreId=self.id)
        wait_until(lambda: self.describe()["ConnectionState"] == "DISCONNECTED")

    def create_key(self, external):
        created = self.kms.create_key(Origin="EXTERNAL_KEY_STORE", CustomKeyStoreId=self.id, XksKeyId=external)
        return created["KeyMetadata"]["Arn"]

    def with_key(self):
        assert self.connect()["ConnectionState"] == "CONNECTED"
        self.external = self.proxy.add_key()
        self.key = self.create_key(self.external)
        self.blob = self.encrypt()
        return self

    def encrypt(self, plaintext=PLAINTEXT):
        return self.kms.encrypt(KeyId=self.key, Plaintext=plaintext, EncryptionContext=CONTEXT)["CiphertextBlob"]

    def decrypt(self, blob=None, context=CONTEXT):
        return self.kms.decrypt(CiphertextBlob=blob or self.blob, EncryptionContext=context)["Plaintext"]

    def recovers(self):
        """Heals the proxy, and waits until the key works again without any change of the store."""
        self.proxy.heal()
        wait_until(lambda: succeeds(self.encrypt) and succeeds(self.decrypt) and not self.trouble())
        assert self.decrypt() == PLAINTEXT

    def is_explained(self):
        """A store in trouble stays connected. Its owner learns no path and no setting's value."""
        assert str(self.node.regions.data) not in wait_until(self.trouble)
        return self.describe()["ConnectionState"] == "CONNECTED"

    def is_down(self):
        """Waits until a health check has failed too."""
        return wait_until(lambda: "keeps trying" in (self.trouble() or "")) and self.is_explained()


@pytest.fixture(scope="module")
def node(binary):
    with Regions(binary, *dev_options(), names=[REGION]) as regions:
        yield Node(regions)


@pytest.fixture(scope="module")
def shared(node):
    with XksProxy("/tenant-1/kms/xks/v1") as proxy:
        yield Store(node, proxy).with_key()


@pytest.fixture
def store(shared):
    """A connected store with a key. After each test, it must recover by itself."""
    shared.proxy.requests.clear()
    yield shared
    shared.recovers()


@pytest.fixture
def proxy():
    """A proxy that no store uses yet."""
    with XksProxy() as proxy:
        yield proxy


@pytest.fixture
def empty(node, proxy):
    """A disconnected store without keys."""
    store = Store(node, proxy)
    yield store
    if store.describe()["ConnectionState"] != "DISCONNECTED":
        store.disconnect()
    node.kms.delete_custom_key_store(CustomKeyStoreId=store.id)


def flipped(name):
    """Returns a change of one bit in a member of a response."""

    def change(response):
        value = base64.b64decode(response[name])
        return response | {name: encode(value[:-1] + bytes([value[-1] ^ 1]))}

    return change


def test_life_cycle(node, proxy):
    kms, store = node.kms, Store(node, proxy)
    assert store.describe()["ConnectionState"] == "DISCONNECTED"
    assert store.describe()["XksProxyConfiguration"] == {
        "Connectivity": "PUBLIC_ENDPOINT",
        "AccessKeyId": proxy.credential["AccessKeyId"],
        "UriEndpoint": proxy.endpoint,
        "UriPath": proxy.path,
    }
    fails(STORE_STATE, store.create_key, proxy.add_key())
    fails("XksProxyUriInUseException", node.create_store, proxy)

    key = kms.describe_key(KeyId=store.with_key().key)["KeyMetadata"]
    assert (key["Origin"], key["CustomKeyStoreId"]) == ("EXTERNAL_KEY_STORE", store.id)
    assert key["XksKeyConfiguration"] == {"Id": store.external}
    fails("XksKeyAlreadyInUseException", store.create_key, store.external)
    fails("UnsupportedOperationException", kms.generate_random, NumberOfBytes=16, CustomKeyStoreId=store.id)

    store.disconnect()
    seen = len(proxy.calls("decrypt"))
    assert kms.describe_key(KeyId=store.key)["KeyMetadata"]["KeyState"] == "Unavailable"
    fails(UNUSABLE, store.decrypt)
    assert len(proxy.calls("decrypt")) == seen
    fails("CustomKeyStoreHasCMKsException", kms.delete_custom_key_store, CustomKeyStoreId=store.id)

    with XksProxy("/moved/kms/xks/v1") as moved:
        moved.keys = proxy.keys
        parameters = moved.store_parameters()
        del parameters["CustomKeyStoreType"]
        kms.update_custom_key_store(CustomKeyStoreId=store.id, **parameters)
        assert store.connect()["ConnectionState"] == "CONNECTED"
        assert store.decrypt() == PLAINTEXT
        assert len(moved.calls("decrypt")) == 1
        store.disconnect()


def test_every_operation_goes_to_the_proxy_with_its_metadata(store):
    kms, key, ordinary = store.kms, store.key, store.kms.create_key()["KeyMetadata"]["Arn"]
    data_key = kms.generate_data_key(KeyId=key, NumberOfBytes=32)
    wrapped = kms.generate_data_key_without_plaintext(KeyId=key, NumberOfBytes=32)
    outside = kms.re_encrypt(CiphertextBlob=data_key["CiphertextBlob"], DestinationKeyId=ordinary)
    inside = kms.re_encrypt(CiphertextBlob=outside["CiphertextBlob"], DestinationKeyId=key)
    opened = kms.decrypt(CiphertextBlob=inside["CiphertextBlob"])
    assert opened["Plaintext"] == data_key["Plaintext"]
    expected = [
        ("encrypt", "GenerateDataKey", data_key),
        ("encrypt", "GenerateDataKeyWithoutPlaintext", wrapped),
        ("decrypt", "ReEncrypt", outside),
        ("encrypt", "ReEncrypt", inside),
        ("decrypt", "Decrypt", opened),
    ]
    requests = [request for request in store.proxy.requests if request.key]
    for request, (action, operation, response) in zip(requests, expected, strict=True):
        assert (request.path, request.region) == (f"{store.proxy.path}/keys/{store.external}/{action}", REGION)
        assert request.json["requestMetadata"] == {
            "awsPrincipalArn": DEV,
            "kmsKeyArn": key,
            "kmsOperation": operation,
            "kmsRequestId": response["ResponseMetadata"]["RequestId"],
        }
    store.create_key(store.proxy.add_key())
    metadata = store.proxy.calls("metadata")[-1].json["requestMetadata"]
    assert (metadata["kmsOperation"], metadata["awsPrincipalArn"]) == ("CreateKey", DEV)


def test_a_proxy_learns_which_service_calls_for_a_user(store):
    regions = store.node.regions
    dev = Caller("aws", regions, Evidence("key_store_xks", "aws", shown=set()))
    user, service = dev.user(allow("kms:GenerateDataKey")), dev.service()
    regions.keyward("service", "restrict", service.name, "--unrestricted")
    user.through(service).GenerateDataKey(KeyId=store.key, NumberOfBytes=32)
    metadata = store.proxy.calls("encrypt")[0].json["requestMetadata"]
    assert (metadata["awsPrincipalArn"], metadata["kmsViaService"]) == (user.arn, service.name)


def test_health_checks_name_their_operation(empty, proxy):
    empty.kms.update_custom_key_store(
        CustomKeyStoreId=empty.id, XksProxyAuthenticationCredential=proxy.add_credential()
    )
    empty.connect()
    checks = [request.json["requestMetadata"] for request in proxy.calls("health")]
    assert [check["kmsOperation"] for check in checks[:3]] == [
        f"{verb}CustomKeyStore" for verb in ["Create", "Update", "Connect"]
    ]
    assert all(set(check) == {"kmsOperation", "kmsRequestId"} for check in checks)


def test_neither_side_alone_can_decrypt(store):
    blob = store.encrypt()
    assert store.decrypt(blob) == PLAINTEXT
    for request in store.proxy.calls("encrypt") + store.proxy.calls("decrypt"):
        binary = {"plaintext", "ciphertext", "additionalAuthenticatedData"} & set(request.json)
        seen = request.body + b"".join(base64.b64decode(request.json[name]) for name in binary)
        assert b"no proxy may see" not in seen and b"department" not in seen
    inner = base64.b64decode(store.proxy.calls("encrypt")[0].json["plaintext"])
    assert not any(inner[at : at + 8] in blob for at in range(len(inner) - 7))

    own, store.proxy.keys[store.external] = store.proxy.keys[store.external], ExternalKey()
    try:
        fails(UNUSABLE, store.decrypt, blob)
    finally:
        store.proxy.keys[store.external] = own
    fails("InvalidCiphertextException", store.decrypt, blob, context={"department": "another"})


@pytest.mark.parametrize(("iv_bytes", "metadata"), [(12, b""), (16, b"m" * 20)])
def test_the_largest_plaintext_fits_with_any_iv_and_metadata(store, monkeypatch, iv_bytes, metadata):
    monkeypatch.setattr(store.proxy, "iv_bytes", iv_bytes)
    monkeypatch.setattr(store.proxy, "metadata", metadata)
    for plaintext in [b"1", os.urandom(4096)]:
        assert store.decrypt(store.encrypt(plaintext)) == plaintext


def test_no_altered_ciphertext_decrypts(store):
    for at in range(len(store.blob)):
        altered = store.blob[:at] + bytes([store.blob[at] ^ 1]) + store.blob[at + 1 :]
        assert not succeeds(store.decrypt, altered), at
    assert not store.trouble()


# The errors of CreateCustomKeyStore, of a failed connection, and of CreateKey. None: the API does not have this case.
ERRORS = {
    "ValidationException": (INVALID_RESPONSE, "XKS_PROXY_INVALID_RESPONSE", STORE_STATE),
    "InvalidCiphertextException": (None, None, None),
    "InvalidKeyUsageException": (None, None, KEY_CONFIGURATION),
    "InvalidStateException": (None, None, KEY_CONFIGURATION),
    "AuthenticationFailedException": (WRONG_CREDENTIAL, "INVALID_CREDENTIALS", STORE_STATE),
    "AccessDeniedException": (None, "XKS_PROXY_ACCESS_DENIED", UNUSABLE),
    "KeyNotFoundException": (None, None, "XksKeyNotFoundException"),
    "InvalidUriPathException": (
        "XksProxyInvalidConfigurationException",
        "XKS_PROXY_INVALID_CONFIGURATION",
        STORE_STATE,
    ),
    "ThrottlingException": (UNREACHABLE, None, STORE_STATE),
    "InternalException": (INVALID_RESPONSE, None, STORE_STATE),
    "UnsupportedOperationException": (None, None, None),
    "DependencyTimeoutException": (UNREACHABLE, "XKS_PROXY_TIMED_OUT", STORE_STATE),
}


@pytest.mark.parametrize("name", ERRORS)
def test_each_error_of_a_proxy_becomes_awss(store, empty, proxy, name):
    of_store, of_connection, of_key = ERRORS[name]
    proxy.error = name
    if of_store:
        fails(of_store, empty.node.create_store, proxy, XksProxyUriPath=proxy.path.replace("/kms", "/other/kms"))
        update = {"CustomKeyStoreId": empty.id, "XksProxyAuthenticationCredential": proxy.add_credential()}
        fails(of_store, empty.kms.update_custom_key_store, **update)
    if of_connection:
        failed = empty.connect()
        assert (failed["ConnectionState"], failed["ConnectionErrorCode"]) == ("FAILED", of_connection)
        assert failed["ConnectionErrorMessage"]
    if of_key:
        store.proxy.only, store.proxy.error = "metadata", name
        fails(of_key, store.create_key, store.proxy.add_key())
    for action, call in [("encrypt", store.encrypt), ("decrypt", store.decrypt)]:
        store.proxy.only, store.proxy.error = action, name
        fails(UNUSABLE, call)
        assert len(store.proxy.calls(action)) == 1


def test_an_external_key_must_be_an_enabled_aes_key(store):
    fails("XksKeyNotFoundException", store.create_key, "unknown")
    for attributes in [{"spec": "AES_128"}, {"usage": ("ENCRYPT", "SIGN")}, {"status": "DISABLED"}]:
        fails(KEY_CONFIGURATION, store.create_key, store.proxy.add_key(**attributes))


def test_a_key_id_cannot_change_the_path(store):
    for external in [".", ".."]:
        fails("XksKeyNotFoundException", store.create_key, store.proxy.add_key(external))
    assert all(request.action == "health" for request in store.proxy.requests)
    store.create_key(store.proxy.add_key("..a_B-" + "9" * 122))


def test_a_wrong_credential_or_path_creates_no_store(node, proxy):
    wrong = proxy.credential | {"RawSecretAccessKey": "w" * 43}
    fails(WRONG_CREDENTIAL, node.create_store, proxy, XksProxyAuthenticationCredential=wrong)
    fails("XksProxyInvalidConfigurationException", node.create_store, proxy, XksProxyUriPath="/other/kms/xks/v1")
    assert proxy.endpoint + '"' not in json.dumps(node.kms.describe_custom_key_stores(), default=str)


def test_a_credential_is_rotated_while_calls_go_on(store):
    proxy, old = store.proxy, store.proxy.credential
    with ThreadPoolExecutor(4) as pool:
        calls = [pool.submit(store.decrypt) for _ in range(100)]
        proxy.credential = proxy.add_credential()
        store.kms.update_custom_key_store(CustomKeyStoreId=store.id, XksProxyAuthenticationCredential=proxy.credential)
        store.decrypt()
        assert {call.result() for call in calls} == {PLAINTEXT}
    del proxy.credentials[old["AccessKeyId"]]
    assert store.decrypt() == PLAINTEXT
    assert proxy.calls("decrypt")[-1].access_key_id == proxy.credential["AccessKeyId"]
    assert store.describe()["XksProxyConfiguration"]["AccessKeyId"] == proxy.credential["AccessKeyId"]


def test_connections_are_kept_and_a_closed_one_fails_no_call(store):
    before = store.proxy.connections
    for _ in range(20):
        store.decrypt()
    # A health check may need a connection at the same time.
    assert store.proxy.connections - before <= 2
    store.proxy.mode, before = "stale", store.proxy.connections
    assert [store.decrypt() for _ in range(5)] == [PLAINTEXT] * 5
    assert store.proxy.connections - before >= 5


@pytest.mark.parametrize("mode", ["html", "not_http", "truncated", "oversized", "endless", "redirect"])
def test_a_malformed_response(store, proxy, mode):
    with XksProxy() as elsewhere:
        proxy.redirect_to = store.proxy.redirect_to = elsewhere.endpoint
        proxy.mode = mode
        fails(INVALID_RESPONSE, store.node.create_store, proxy)
        store.proxy.only, store.proxy.mode = "decrypt", mode
        fails(UNUSABLE, store.decrypt)
        assert store.is_explained()
        cause = {"oversized": "more than 32768 bytes", "endless": "more than 32768 bytes"}.get(mode, "is invalid")
        assert cause in store.node.regions.keyward("hsm", "list")
        assert elsewhere.connections == 0


WRONG_CIPHERTEXTS = {
    "ciphertext": flipped("ciphertext"),
    "iv": flipped("initializationVector"),
    "tag": flipped("authenticationTag"),
    "metadata": flipped("ciphertextMetadata"),
    "integrity value": flipped("ciphertextDataIntegrityValue"),
    "no integrity value": lambda response: {name: it for name, it in response.items() if "Integrity" not in name},
}


@pytest.mark.parametrize("wrong", WRONG_CIPHERTEXTS)
def test_a_wrong_ciphertext_is_not_returned(store, wrong):
    store.proxy.only, store.proxy.change = "encrypt", WRONG_CIPHERTEXTS[wrong]
    fails(UNUSABLE, store.encrypt)
    fails(UNUSABLE, store.kms.generate_data_key, KeyId=store.key, NumberOfBytes=32)
    assert store.is_explained()


def test_a_wrong_plaintext_is_not_returned(store):
    # What the proxy has got for another ciphertext is authentic, and has the same context and length.
    store.encrypt(PLAINTEXT[::-1])
    other = store.proxy.calls("encrypt")[0].json["plaintext"]
    for change in [flipped("plaintext"), lambda _: {"plaintext": other}, lambda _: {"plaintext": encode(PLAINTEXT)}]:
        store.proxy.only, store.proxy.change = "decrypt", change
        fails(UNUSABLE, store.decrypt)
        assert store.is_explained()
        store.recovers()


def test_a_slow_proxy_hurts_only_its_own_keys(store, proxy):
    ordinary = store.kms.create_key()["KeyMetadata"]["Arn"]
    with store.node.settings(proxy_timeout_ms=None):
        for mode in ["slow", "drip"]:
            store.proxy.only, store.proxy.mode = "decrypt", mode
            fails(UNUSABLE, store.decrypt)
            assert store.is_explained()
        proxy.mode = "slow"
        fails(UNREACHABLE, store.node.create_store, proxy)
    store.recovers()

    store.proxy.only, store.proxy.mode = "decrypt", "slow"
    store.proxy.requests.clear()
    with ThreadPoolExecutor(16) as pool:
        waiting = [pool.submit(succeeds, store.decrypt) for _ in range(16)]
        wait_until(lambda: len(store.proxy.calls("decrypt")) == 16)
        store.kms.encrypt(KeyId=ordinary, Plaintext=PLAINTEXT)
        assert not any(call.done() for call in waiting)
        store.proxy.heal()


def test_the_kubernetes_plugin_uses_an_external_key(store):
    with contextlib.ExitStack() as stack:
        plugin = Site(store.node.regions, stack).plugin(store.key)
        assert plugin.decrypt(plugin.encrypt(SEED)) == SEED


@pytest.mark.parametrize("fault", [("error", "InternalException"), ("mode", "slow")])
def test_a_failing_health_check_alone_fails_no_call(store, fault):
    store.proxy.only = "health"
    setattr(store.proxy, *fault)
    assert store.is_down()
    assert store.decrypt(store.encrypt()) == PLAINTEXT
    assert store.create_key(store.proxy.add_key())
    assert store.is_down()


def test_a_proxy_that_is_gone(store, empty, proxy):
    proxy.mode = store.proxy.mode = "down"
    fails(UNREACHABLE, store.node.create_store, proxy, XksProxyUriPath="/other/kms/xks/v1")
    assert empty.connect()["ConnectionErrorCode"] == "XKS_PROXY_NOT_REACHABLE"
    fails(UNUSABLE, store.decrypt)
    fails(STORE_STATE, store.create_key, store.proxy.add_key())
    assert store.is_down()


@pytest.mark.parametrize(
    ("is_trusted", "address", "days"),
    [(False, "127.0.0.1", 30), (True, "127.0.0.2", 30), (True, "127.0.0.1", -1)],
    ids=["of another authority", "for another host", "expired"],
)
def test_a_proxy_with_a_wrong_certificate_gets_no_request(store, empty, proxy, is_trusted, address, days):
    issuer = authority() if is_trusted else Authority()
    for one in [proxy, store.proxy]:
        one.use_certificate(issuer.issue(address=address, days=days))
    try:
        proxy.requests.clear()
        fails(UNREACHABLE, store.node.create_store, proxy, XksProxyUriPath="/other/kms/xks/v1")
        assert empty.connect()["ConnectionErrorCode"] == "XKS_PROXY_INVALID_TLS_CONFIGURATION"
        assert "key_stores.ca_file" in empty.trouble()
        fails(UNUSABLE, store.decrypt)
        assert store.is_down() and "certificate" in store.trouble()
        assert proxy.requests == store.proxy.calls("decrypt") == []
    finally:
        store.proxy.use_certificate()


def test_a_proxy_can_require_the_nodes_client_certificate(node, proxy):
    clients = Authority()
    identity = clients.issue("keyward.example")
    proxy.use_certificate(clients_of=clients)
    fails(UNREACHABLE, node.create_store, proxy)
    assert proxy.requests == []
    with node.settings(client_certificate=identity, client_private_key=identity):
        node.kms.delete_custom_key_store(CustomKeyStoreId=node.create_store(proxy))
    assert [request.client_name for request in proxy.requests] == ["keyward.example"]


def test_only_allowed_addresses_are_contacted(store, proxy):
    node, by_name = store.node, {"XksProxyUriEndpoint": f"https://localhost:{proxy.port}"}
    with XksProxy(host="127.0.0.2") as other:
        assert "key_stores.allowed_addresses" in fails(UNREACHABLE, node.create_store, other)
        assert other.connections == 0

    for allowed in [None, ["public", f"127.0.0.2:{proxy.port}"], [f"127.0.0.1:{store.proxy.port}"]]:
        with node.settings(allowed_addresses=allowed):
            fails(UNREACHABLE, node.create_store, proxy)
            assert "127.0.0.1" not in fails(UNREACHABLE, node.create_store, proxy, **by_name)
    assert proxy.connections == 0
    node.kms.delete_custom_key_store(CustomKeyStoreId=node.create_store(proxy, **by_name))
    assert proxy.requests[0].headers["host"] == f"localhost:{proxy.port}"


def test_only_allowed_modules_are_loaded(node, tmp_path):
    token = Token(tmp_path)
    node.regions.keyward(*token.registration())
    store = create_store(node.kms)
    with node.settings(allowed_modules=[tmp_path, tmp_path / "other.so"]):
        assert connect(node.kms, store)["ConnectionErrorCode"] == "CLUSTER_NOT_FOUND"
    assert f"key_stores.allowed_modules does not list {token.module}" in node.log()
    assert str(token.module) not in Path(f"/proc/{node.pid()}/maps").read_text()


def test_a_reload_ends_the_use_of_open_connections(store):
    store.decrypt()
    with store.node.settings(allowed_addresses=None):
        fails(UNUSABLE, store.encrypt)
        assert store.is_down() and store.proxy.calls("encrypt") == []


def test_a_failed_reload_keeps_the_settings(store):
    node, usual = store.node, store.node.config.read_text()
    try:
        node.reload(node.config_with(allowed_addresses=None, ca_file="missing.pem"), outcome="the reload failed")
        assert store.decrypt() == PLAINTEXT
    finally:
        node.config.write_text(usual)


@pytest.mark.parametrize(
    ("settings", "is_valid", "said"),
    [
        ({"ALLOWED_MODULES": "/missing/module.so"}, True, "warning: key_stores.allowed_modules has /missing/module.so"),
        ({"ALLOWED_MODULES": "module.so"}, False, "absolute path"),
        ({"ALLOWED_ADDRESSES": "0.0.0.0/0"}, False, "its own host"),
        ({"CA_FILE": "missing.pem"}, False, "key_stores.ca_file"),
        ({"PROXY_TIMEOUT_MS": "0"}, False, "use 1 to 10000"),
        ({"CLIENT_CERTIFICATE": "node.pem"}, False, "or neither"),
        ({"CLIENT_CERTIFICATE": "../pki/ca.pem", "CLIENT_PRIVATE_KEY": "node.key"}, False, "use the key of"),
    ],
)
def test_config_check(node, settings, is_valid, said):
    command = [node.regions.binary, "config", "check", "--config", node.config]
    variables = {f"KEYWARD_KEY_STORES_{name}": value for name, value in settings.items()}
    result = subprocess.run(command, env=variables, capture_output=True, text=True, check=False)
    assert (result.returncode == 0) == is_valid and said in result.stderr, result.stderr


def test_a_restarted_node_reconnects_and_no_secret_has_left_it(store, proxy):
    node, proxies = store.node, [proxy, store.proxy]
    # The proxy's errors quote its secrets.
    proxy.error = store.proxy.error = "AuthenticationFailedException"
    fails(WRONG_CREDENTIAL, node.create_store, proxy)
    fails(UNUSABLE, store.decrypt)
    assert store.is_explained()
    store.proxy.heal()
    trail = node.regions.keyward("audit", "query", "--output=json", "--directory", node.config.parent / "data/audit")
    assert store.id in trail
    log = node.log()
    node.regions.restart()
    store.recovers()

    files = [file.read_bytes() for file in node.regions.data.rglob("*") if file.is_file()]
    requests = [repr(request) for one in proxies for request in one.requests]
    everything = b"".join(files) + "".join([trail, log, *node.responses, *requests]).encode()
    for secret in [secret for one in proxies for secret in one.credentials.values()]:
        assert secret.encode() not in everything
    assert "Signature=" not in "".join([trail, log, *node.responses])
