"""Custom key stores, in SoftHSM and behind an XKS proxy. Each test has an account of its own."""

import base64
import itertools
import secrets

import pytest
import stubs
from hsm_support import PIN, SOFTHSM, Fault, Token
from support import REGION, Regions, run, wait_until
from xks_proxy import Authority, XksProxy, authority, dev_options

from . import each, model, samples, shows
from .access import allow, deny, key_policy
from .client import is_near
from .specs import MESSAGE
from .test_states import LABELS, READS

CREATE, UPDATE, DESCRIBE = "CreateCustomKeyStore", "UpdateCustomKeyStore", "DescribeCustomKeyStores"
CONNECT, DISCONNECT, DELETE = "ConnectCustomKeyStore", "DisconnectCustomKeyStore", "DeleteCustomKeyStore"
INVALID_STATE = "CustomKeyStoreInvalidState"
PROXY_MEMBERS = ["XksProxyUriEndpoint", "XksProxyUriPath", "XksProxyAuthenticationCredential", "XksProxyConnectivity"]
# Only one store at a time can be logged in to a token.
TOKEN_LABELS = [f"token-{number}" for number in range(8)]
ACCOUNTS = itertools.count(500_000_000_000)


@pytest.fixture(scope="module")
def token(module_directory):
    token = Token(module_directory("token"))
    for label in TOKEN_LABELS:
        token.add_token(label)
    token.unused_labels = iter(TOKEN_LABELS)
    with pytest.MonkeyPatch.context() as patch:
        for name, value in token.variables.items():
            patch.setenv(name, value)
        slot = token.add_token("no-user")
        # This initializes the token again, and sets no user PIN.
        options = ["--slot", str(slot), "--init-token", "--label", "no-user", "--so-pin", "31415926"]
        run("pkcs11-tool", "--module", SOFTHSM, *options)
        yield token


@pytest.fixture(scope="module")
def regions(binary, token):
    with Regions(binary, "--allow-hsm-modules", token.module, *dev_options(), names=[REGION]) as regions:
        yield regions


@pytest.fixture
def proxy():
    with XksProxy() as proxy:
        yield proxy


class Account:
    """A new account. `kms` is the client of its administrator."""

    def __init__(self, dev, regions, token):
        self.id, self.regions, self.token = str(next(ACCOUNTS)), regions, token
        self.arn = f"arn:aws:iam::{self.id}:user/owner"
        stubs.as_operator(regions, "CreatePrincipal", Arn=self.arn, Kinds=["administrator", "user"])
        self.kms = dev.client_of(self.arn)

    def register(self, label=None, *options, module=None):
        """Registers a token, by default one that nobody has used. Returns its cluster id."""
        cluster = "cluster-" + base64.b32encode(secrets.token_bytes(10)).decode()
        token = ["--module", module or self.token.module, "--label", label or next(self.token.unused_labels)]
        # A label can be registered again with another serial number, which only breaks ties between tokens.
        token += ["--serial", secrets.token_hex(8)]
        self.regions.keyward("hsm", "register", cluster, *token, "--account", self.id, *options)
        return cluster

    def create(self, **request):
        return self.kms.call(CREATE, **named(**request))["CustomKeyStoreId"]

    def in_token(self, label=None, pin=PIN, **options):
        return self.create(CloudHsmClusterId=self.register(label, **options), KeyStorePassword=pin)

    def describe(self, store):
        (found,) = self.kms.call(DESCRIBE, CustomKeyStoreId=store)["CustomKeyStores"]
        return found

    def settled(self, store):
        """Returns the state and the error code of a store, once it no longer connects."""
        found = wait_until(lambda: (now := self.describe(store))["ConnectionState"] != "CONNECTING" and now)
        return found["ConnectionState"], found.get("ConnectionErrorCode")

    def connect(self, store):
        assert self.kms.call(CONNECT, CustomKeyStoreId=store) == {}
        return self.settled(store)

    def connected(self, store):
        assert self.connect(store) == ("CONNECTED", None)
        return store

    def disconnect(self, store):
        assert self.kms.call(DISCONNECT, CustomKeyStoreId=store) == {}
        assert self.settled(store) == ("DISCONNECTED", None)


def named(**request):
    return {"CustomKeyStoreName": secrets.token_hex(8), **request}


def external_key(store, key_id):
    return {"Origin": "EXTERNAL_KEY_STORE", "CustomKeyStoreId": store, "XksKeyId": key_id}


@pytest.fixture
def account(kms, regions, token):
    return Account(kms, regions, token)


@shows(CREATE, UPDATE, DESCRIBE, CONNECT, DISCONNECT, DELETE, "CloudHsmClusterId", "KeyStorePassword")
@shows("TrustAnchorCertificate", "NewCustomKeyStoreName", "CustomKeyStoreId", "CustomKeyStoreName")
@shows("CustomKeyStoreType", "ConnectionStateType.CONNECTED", "ConnectionStateType.DISCONNECTED")
def test_life_cycle(account, regions):
    kms, anchor = account.kms, authority().file
    label = next(account.token.unused_labels)
    cluster, copy = (account.register(label, "--trust-anchor", anchor) for _ in range(2))
    request = {"CustomKeyStoreName": "a", "CloudHsmClusterId": cluster, "CustomKeyStoreType": "AWS_CLOUDHSM"}
    other = Authority()
    kms.fails(
        "IncorrectTrustAnchor", CREATE, **request, KeyStorePassword=PIN, TrustAnchorCertificate=other.file.read_text()
    )
    request["TrustAnchorCertificate"] = anchor.read_text()
    store = account.create(**request, KeyStorePassword="a wrong PIN")
    found = account.describe(store)
    assert is_near(found.pop("CreationDate"), regions.time_in())
    assert found == request | {"CustomKeyStoreId": store, "ConnectionState": "DISCONNECTED"}
    kms.fails(INVALID_STATE, DISCONNECT, CustomKeyStoreId=store)

    assert account.connect(store) == ("FAILED", "INVALID_CREDENTIALS")
    for operation, members in [(CONNECT, {}), (DELETE, {}), (UPDATE, {"KeyStorePassword": PIN})]:
        kms.fails(INVALID_STATE, operation, CustomKeyStoreId=store, **members)
    account.disconnect(store)
    assert kms.call(UPDATE, CustomKeyStoreId=store, KeyStorePassword=PIN, CloudHsmClusterId=copy) == {}
    account.connected(store)

    kms.call(UPDATE, CustomKeyStoreId=store, NewCustomKeyStoreName="b")
    (found,) = kms.call(DESCRIBE, CustomKeyStoreName="b")["CustomKeyStores"]
    assert (found["CustomKeyStoreId"], found["CloudHsmClusterId"]) == (store, copy)
    kms.fails("CustomKeyStoreNotFound", DESCRIBE, CustomKeyStoreName="a")
    account.disconnect(store)
    assert kms.call(DELETE, CustomKeyStoreId=store) == {}
    for operation in [DESCRIBE, *samples.ON_STORES]:
        kms.fails("CustomKeyStoreNotFound", operation, CustomKeyStoreId=store)


def test_a_cluster_has_one_store(account):
    kms, (used, unrelated) = account.kms, [account.register(label) for label in ["absent", "other"]]
    account.create(CustomKeyStoreName="first", CloudHsmClusterId=used, KeyStorePassword=PIN)
    store = account.in_token("absent")
    for cluster, of_create, of_update in [
        ("cluster-doesnotexist", "CloudHsmClusterNotFound", "CloudHsmClusterNotFound"),
        (used, "CloudHsmClusterInUse", "CloudHsmClusterInvalidConfiguration"),
    ]:
        kms.fails(of_create, CREATE, **named(CloudHsmClusterId=cluster, KeyStorePassword=PIN))
        kms.fails(of_update, UPDATE, CustomKeyStoreId=store, CloudHsmClusterId=cluster)
    kms.fails("CloudHsmClusterNotRelated", UPDATE, CustomKeyStoreId=store, CloudHsmClusterId=unrelated)
    in_use = "CustomKeyStoreNameInUse"
    kms.fails(in_use, CREATE, CustomKeyStoreName="first", CloudHsmClusterId=unrelated, KeyStorePassword=PIN)
    kms.fails(in_use, UPDATE, CustomKeyStoreId=store, NewCustomKeyStoreName="first")


@shows(CREATE, UPDATE, "CustomKeyStoreType", *PROXY_MEMBERS)
def test_proxy(account, proxy):
    kms = account.kms

    def configuration(of, credential):
        address = {"UriEndpoint": of.endpoint, "UriPath": of.path}
        return address | {"Connectivity": "PUBLIC_ENDPOINT", "AccessKeyId": credential["AccessKeyId"]}

    store = account.create(**proxy.store_parameters())
    found = account.describe(store)
    assert found["CustomKeyStoreType"] == "EXTERNAL_KEY_STORE" and proxy.calls("health")
    assert found["XksProxyConfiguration"] == configuration(proxy, proxy.credential)
    with XksProxy("/other/kms/xks/v1") as other:
        members = {name: other.store_parameters()[name] for name in PROXY_MEMBERS}
        kms.call(UPDATE, CustomKeyStoreId=store, **members)
        assert account.describe(store)["XksProxyConfiguration"] == configuration(other, other.credential)
        account.connected(store)
        assert {call.access_key_id for call in other.requests} == {other.credential["AccessKeyId"]}
        kms.fails(INVALID_STATE, UPDATE, CustomKeyStoreId=store, XksProxyUriEndpoint=proxy.endpoint)
        account.disconnect(store)


def test_a_wrong_proxy(account, proxy):
    kms, valid = account.kms, {name: proxy.store_parameters()[name] for name in PROXY_MEMBERS}
    with XksProxy() as other:
        store = account.create(**other.store_parameters())
    requests = {CREATE: named(CustomKeyStoreType="EXTERNAL_KEY_STORE"), UPDATE: {"CustomKeyStoreId": store}}

    def both_fail(error, **members):
        for operation, request in requests.items():
            kms.fails(error, operation, **(request | valid | members))

    wrong = proxy.credential | {"RawSecretAccessKey": "A" * 43}
    both_fail("XksProxyIncorrectAuthenticationCredential", XksProxyAuthenticationCredential=wrong)
    both_fail("XksProxyInvalidConfiguration", XksProxyUriPath="/wrong/kms/xks/v1")
    for proxy.mode, error in [("down", "XksProxyUriUnreachable"), ("html", "XksProxyInvalidResponse")]:
        both_fail(error)
    proxy.heal()
    service = {
        "XksProxyConnectivity": "VPC_ENDPOINT_SERVICE",
        "XksProxyVpcEndpointServiceName": "com.amazonaws.vpce.eu-west-1.vpce-svc-example",
        "XksProxyVpcEndpointServiceOwner": account.id,
    }
    for member, (operation, request) in itertools.product(service, requests.items()):
        kms.refuses(member, operation, "XksProxyVpcEndpointServiceNotFound", **(request | valid | service))
    account.create(**proxy.store_parameters())
    both_fail("XksProxyUriInUse")


@shows(DESCRIBE, "Limit", "Marker")
def test_an_account_has_ten_stores(account, proxy):
    kms, stores = account.kms, []
    for number in range(10):
        proxy.path = f"/{number}/kms/xks/v1"
        stores.append(account.create(**proxy.store_parameters()))
    proxy.path = "/kms/xks/v1"
    kms.fails("LimitExceeded", CREATE, **named(**proxy.store_parameters()))
    first = kms.call(DESCRIBE, Limit=6)
    second = kms.call(DESCRIBE, Limit=6, Marker=first["NextMarker"])
    assert [(len(page["CustomKeyStores"]), page["Truncated"]) for page in [first, second]] == [(6, True), (4, False)]
    listed = first["CustomKeyStores"] + second["CustomKeyStores"]
    assert sorted(store["CustomKeyStoreId"] for store in listed) == sorted(stores)
    kms.fails("InvalidMarker", DESCRIBE, Marker="invalid")


@shows("ConnectionStateType.CONNECTING", "ConnectionStateType.FAILED")
@shows(*(f"ConnectionErrorCodeType.{code}" for code in model.ENUMS["ConnectionErrorCodeType"]))
def test_failed_connections(clients, regions, token, proxy):
    account = Account(clients["grpc"], regions, token)
    aws = clients["aws"].client_of(account.arn)

    def assert_is(store, state, code=None):
        for kms in [account.kms, aws]:
            (found,) = kms.call(DESCRIBE, CustomKeyStoreId=store)["CustomKeyStores"]
            assert (found["ConnectionState"], found.get("ConnectionErrorCode")) == (state, code)

    def assert_has_failed(store, code):
        account.settled(store)
        assert_is(store, "FAILED", code)
        assert account.describe(store)["ConnectionErrorMessage"]
        account.disconnect(store)

    def assert_fails(store, code):
        account.kms.call(CONNECT, CustomKeyStoreId=store)
        assert_has_failed(store, code)

    external = account.create(**proxy.store_parameters())
    for proxy.error, code in [
        ("AuthenticationFailedException", "INVALID_CREDENTIALS"),
        ("AccessDeniedException", "XKS_PROXY_ACCESS_DENIED"),
        ("InvalidUriPathException", "XKS_PROXY_INVALID_CONFIGURATION"),
        ("InternalException", "XKS_PROXY_INVALID_RESPONSE"),
        ("ThrottlingException", "XKS_PROXY_NOT_REACHABLE"),
    ]:
        assert_fails(external, code)
    proxy.heal()
    proxy.use_certificate(authority().issue("another.example"))
    assert_fails(external, "XKS_PROXY_INVALID_TLS_CONFIGURATION")
    proxy.use_certificate()

    assert_fails(account.in_token("store", module="/not/allowed.so"), "CLUSTER_NOT_FOUND")
    assert_fails(account.in_token("no-user"), "USER_NOT_FOUND")
    shared = next(token.unused_labels)
    account.connected(account.in_token(shared))
    assert_fails(account.in_token(shared), "USER_LOGGED_IN")
    for fault, code in [
        (Fault.PULLED, "INSUFFICIENT_CLOUDHSM_HSMS"),
        (Fault.LOCKED, "USER_LOCKED_OUT"),
        (Fault.BROKEN_LOGIN, "INTERNAL_ERROR"),
    ]:
        with token.fault(fault):
            assert_fails(account.in_token("store"), code)

    # Both timeouts pass at the same time.
    slow, proxy.mode = {account.in_token("store"): "NETWORK_ERRORS", external: "XKS_PROXY_TIMED_OUT"}, "slow"
    with token.fault(Fault.HANGS):
        for store in slow:
            account.kms.call(CONNECT, CustomKeyStoreId=store)
        assert_is(external, "CONNECTING")
        for store, code in slow.items():
            assert_has_failed(store, code)


@shows("CreateKey", "GenerateRandom", "Origin", "CustomKeyStoreId", "XksKeyId")
def test_keys(account, token, proxy):
    kms, hsm, external = account.kms, account.in_token(), account.create(**proxy.store_parameters())
    in_hsm, key_id = {"Origin": "AWS_CLOUDHSM", "CustomKeyStoreId": hsm}, proxy.add_key()
    for store, error in [(hsm, INVALID_STATE), ("cks-" + "0" * 17, "CustomKeyStoreNotFound")]:
        kms.fails(error, "CreateKey", Origin="AWS_CLOUDHSM", CustomKeyStoreId=store)
        kms.fails(error, "GenerateRandom", NumberOfBytes=9, CustomKeyStoreId=store)
    account.connected(hsm)
    account.connected(external)

    cluster = account.describe(hsm)["CloudHsmClusterId"]
    for request, expected in [
        (in_hsm, {"CloudHsmClusterId": cluster}),
        (external_key(external, key_id), {"XksKeyConfiguration": {"Id": key_id}}),
    ]:
        key = kms.key(**request)
        expected |= {"Origin": request["Origin"], "CustomKeyStoreId": request["CustomKeyStoreId"]}
        names = {"Origin", "CustomKeyStoreId", "CloudHsmClusterId", "XksKeyConfiguration"}
        assert {name: value for name, value in kms.describe(key).items() if name in names} == expected
        assert kms.decrypt(kms.encrypt(key)) == MESSAGE
        for operation in ["EnableKeyRotation", "RotateKeyOnDemand", "GenerateDataKeyPair", "GetParametersForImport"]:
            kms.fails("UnsupportedOperation", operation, **samples.request_for(kms, operation, key))
        kms.fails("CustomKeyStoreHasCMKs", DELETE, CustomKeyStoreId=request["CustomKeyStoreId"])
        for origin in model.ENUMS["OriginType"]:
            forbidden = deny("kms:Encrypt", to="*", StringEquals={"kms:KeyOrigin": origin})
            kms.PutKeyPolicy(KeyId=key, Policy=key_policy(allow("kms:*", to=account.arn), forbidden))
            assert kms.can_encrypt(key) == (origin != request["Origin"])
    assert [call.key for call in proxy.calls("decrypt")] == [key_id]

    for wrong, error in [
        (key_id, "XksKeyAlreadyInUse"),
        ("absent", "XksKeyNotFound"),
        (proxy.add_key(status="DISABLED"), "XksKeyInvalidConfiguration"),
    ]:
        kms.fails(error, "CreateKey", **external_key(external, wrong))
    before = token.control.random_bytes
    assert len(kms.GenerateRandom(NumberOfBytes=999, CustomKeyStoreId=hsm)["Plaintext"]) == 999
    assert token.control.random_bytes >= before + 999
    kms.fails("UnsupportedOperation", "GenerateRandom", NumberOfBytes=9, CustomKeyStoreId=external)
    account.disconnect(external)


@each("origin", ["AWS_CLOUDHSM", "EXTERNAL_KEY_STORE"])
def test_a_policy_decides_on_the_origin_of_a_new_key(kms, origin):
    user = kms.user(allow("kms:CreateKey", StringEquals={"kms:KeyOrigin": origin}))
    absent = "cks-" + "0" * 17
    for request in [{"Origin": "AWS_CLOUDHSM", "CustomKeyStoreId": absent}, external_key(absent, "a"), {}]:
        user.fails(
            "CustomKeyStoreNotFound" if request.get("Origin") == origin else "AccessDenied", "CreateKey", **request
        )


@shows("KeyState.Unavailable")
def test_unavailable(account):
    kms, store = account.kms, account.connected(account.in_token())
    in_hsm = {"Origin": "AWS_CLOUDHSM", "CustomKeyStoreId": store}
    key, signing = kms.key(**in_hsm), kms.key("ECC_NIST_P256", "SIGN_VERIFY", **in_hsm)
    uses = ["Encrypt", "Decrypt", "ReEncrypt", "GenerateDataKey", "GenerateDataKeyWithoutPlaintext", "Sign", "Verify"]
    keys = {name: signing if name in samples.KEY_TYPES else key for name in uses}
    requests = {name: samples.request_for(kms, name, key) for name, key in keys.items()}
    public_key = kms.public_key(signing)
    account.disconnect(store)

    assert (kms.describe(key)["KeyState"], kms.describe(key)["Enabled"]) == ("Unavailable", False)
    for name, request in requests.items():
        assert kms.fails("KMSInvalidState", name, **request).message == f"{keys[name]} is unavailable."
    assert kms.public_key(signing) == public_key
    rotations = ["EnableKeyRotation", "DisableKeyRotation", "GetKeyRotationStatus", "RotateKeyOnDemand"]
    for name in sorted({*READS, *LABELS, "DeleteAlias", "CreateGrant", "RevokeGrant"} - set(rotations)):
        kms.call(name, **samples.request_for(kms, name, key))
    for name in [*rotations, "GetParametersForImport"]:
        kms.fails("UnsupportedOperation", name, **samples.request_for(kms, name, key))
    kms.fails("KMSInvalidState", "CancelKeyDeletion", KeyId=key)
    for name, state in [
        ("DisableKey", "Unavailable"),
        ("ScheduleKeyDeletion", "PendingDeletion"),
        ("CancelKeyDeletion", "Unavailable"),
        ("EnableKey", "Unavailable"),
    ]:
        kms.call(name, KeyId=key)
        assert kms.state(key) == state, name
    kms.DisableKey(KeyId=signing)

    account.connected(store)
    assert (kms.state(key), kms.state(signing)) == ("Enabled", "Disabled")
    assert kms.Decrypt(**requests["Decrypt"])["Plaintext"] == MESSAGE
