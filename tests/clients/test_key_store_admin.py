"""Operators register tokens, accounts manage their stores, and a restore keeps both safe."""

import base64
import itertools
import json
import re
import uuid

import pytest
from botocore.exceptions import ClientError
from hsm_support import PIN, Token, connect, create_key, create_store, describe
from support import ACCOUNT, REGION, Regions, reserve_ports, wait_until
from test_access_commands import FAILED, IAM, USAGE, Person
from test_recovery_key import Site
from xks_proxy import Authority, XksProxy, dev_options

OTHER_ACCOUNT = "444455556666"
CLUSTERS = ("cluster-" + letter * 11 for letter in "abcdefghijklmnopqrstuvwxyz")
NUMBERS = itertools.count()


@pytest.fixture(scope="module")
def token(module_directory):
    token = Token(module_directory("token"))
    token.add_token("restored")
    token.add_token("doomed")
    with pytest.MonkeyPatch.context() as patch:
        for name, value in token.variables.items():
            patch.setenv(name, value)
        yield token


@pytest.fixture(scope="module")
def regions(binary, token):
    with Regions(binary, "--allow-hsm-modules", token.module, *dev_options(), names=[REGION]) as regions:
        yield regions


@pytest.fixture(scope="module")
def dev(regions):
    return Person(regions, regions.env[REGION])


def new_administrator(dev, account):
    arn = f"arn:aws:iam::{account}:user/admin-{next(NUMBERS)}"
    dev(f"principal create {arn} --kind administrator --kind user --out {arn.split('/')[1]}")
    return dev.aws("kms", dev(f"access-key create {arn}"))


@pytest.fixture(scope="module")
def kms(dev):
    return new_administrator(dev, ACCOUNT)


@pytest.fixture(scope="module")
def theirs(dev):
    return new_administrator(dev, OTHER_ACCOUNT)


@pytest.fixture
def proxy():
    with XksProxy() as proxy:
        yield proxy


@pytest.fixture(autouse=True)
def empty_stores_are_deleted(dev, kms):
    """An account can have only ten stores."""
    yield
    for store in dev("hsm list")["KeyStores"]:
        if (store["Account"], store["Keys"], store["ConnectionState"]) == (ACCOUNT, 0, "DISCONNECTED"):
            kms.delete_custom_key_store(CustomKeyStoreId=store["CustomKeyStoreId"])


def register(dev, token, *options, label=None):
    """Registers a token, which need not exist, and returns its cluster id."""
    cluster = next(CLUSTERS)
    dev("", *token.registration(cluster, label or cluster), *options)
    return cluster


def listed(operator, cluster):
    """Returns what `hsm list` says about a token and about its store."""
    both = operator("hsm list")
    [hsm] = [one for one in both["Hsms"] if one["ClusterId"] == cluster]
    return hsm, next((one for one in both["KeyStores"] if one["Target"] == cluster), None)


def error_of(call, *arguments, **members):
    with pytest.raises(ClientError) as failure:
        call(*arguments, **members)
    return failure.value.response["Error"]["Code"]


def external_store(kms, proxy):
    created = kms.create_custom_key_store(CustomKeyStoreName=f"xks-{next(NUMBERS)}", **proxy.store_parameters())
    return created["CustomKeyStoreId"]


def files_with(directory, text):
    def contains(path):
        try:
            return text in path.read_bytes()
        except (FileNotFoundError, IsADirectoryError):
            return False

    return [path for path in directory.rglob("*") if path.is_file() and contains(path)]


def test_a_registration_is_checked_changed_and_removed(dev, kms, token):
    cluster = register(dev, token, "--serial", "1234")
    new = f"hsm register cluster-zzzzzzzzzzzz --account {ACCOUNT}"
    for words, cause in [
        (f"hsm register cluster-1 --account {ACCOUNT} --module /a.so --label a", "11 to 16 letters"),
        (f"hsm register {cluster} --account {ACCOUNT} --module /a.so --label a", "registered already"),
        (f"{new} --module {token.module} --label {cluster}", "has this module and label already"),
        (f"{new} --module a.so --label a", "must be absolute"),
        (f"{new} --module /a.so --label {'a' * 33}", "1 to 32 bytes"),
        (f"{new} --module /a.so --label a --account 12", "12 digits"),
        (f"hsm update {cluster} --remove-account {OTHER_ACCOUNT}", "not among the accounts"),
        ("hsm remove cluster-zzzzzzzzzzzz", "no token is registered"),
    ]:
        assert cause in dev.fails(words)
    dev.fails(f"hsm update {cluster}", status=USAGE)
    dev.fails(f"hsm update {cluster} --trust-anchor absent.pem", status=FAILED)
    dev(f"principal create {IAM}:user/tenant --kind administrator --out tenant")
    for words in ["hsm list", f"hsm remove {cluster}"]:
        assert "AccessDenied" in dev.person("tenant").fails(words)

    dev(f"hsm update {cluster} --label renamed --no-serial --add-account {OTHER_ACCOUNT}")
    dev.records("UpdateHsm", cluster, OTHER_ACCOUNT)
    store = create_store(kms, "registered", cluster)
    hsm, _ = listed(dev, cluster)
    assert (hsm["Label"], hsm["Serial"], hsm["Accounts"]) == ("renamed", None, [ACCOUNT, OTHER_ACCOUNT])
    assert hsm["CustomKeyStoreId"] == store
    for words in [f"hsm update {cluster} --module /b.so", f"hsm remove {cluster}"]:
        assert store in dev.fails(words)

    assert connect(kms, store)["ConnectionState"] == "FAILED"
    assert "renamed" in wait_until(lambda: listed(dev, cluster)[1]["Troubles"])[0]["Detail"]
    assert "renamed" in dev.run("hsm list").stdout.split("Finding")[1]
    assert str(token.module) not in dev.run(f"key-store show {store}").stdout
    kms.disconnect_custom_key_store(CustomKeyStoreId=store)
    kms.delete_custom_key_store(CustomKeyStoreId=store)
    dev(f"hsm remove {cluster}")
    assert error_of(create_store, kms, "registered", cluster) == "CloudHsmClusterNotFoundException"


def test_a_registered_trust_anchor_must_be_given(dev, kms, token):
    right, wrong = Authority(), Authority()
    cluster = register(dev, token, "--trust-anchor", right.file)
    members = {"CustomKeyStoreName": "anchored", "CloudHsmClusterId": cluster, "KeyStorePassword": PIN}
    for anchor in [{}, *({"TrustAnchorCertificate": text} for text in [wrong.file.read_text(), "junk"])]:
        assert error_of(kms.create_custom_key_store, **members, **anchor) == "IncorrectTrustAnchorException"
    text = right.file.read_text().replace("\n", "\r\n")
    store = kms.create_custom_key_store(**members, TrustAnchorCertificate=text)["CustomKeyStoreId"]
    assert describe(kms, store)["TrustAnchorCertificate"] == text


def test_only_listed_accounts_see_a_token_and_only_its_owner_a_store(dev, kms, theirs, token):
    cluster = register(dev, token, label=token.label)
    store = create_store(kms, "shared-name", cluster)
    assert error_of(create_store, theirs, "shared-name", cluster) == "CloudHsmClusterNotFoundException"
    for operation in ["connect", "disconnect", "update", "delete"]:
        call = getattr(theirs, f"{operation}_custom_key_store")
        assert error_of(call, CustomKeyStoreId=store) == "CustomKeyStoreNotFoundException"
    assert error_of(describe, theirs, store) == "CustomKeyStoreNotFoundException"
    assert theirs.describe_custom_key_stores()["CustomKeyStores"] == []

    assert connect(kms, store)["ConnectionState"] == "CONNECTED"
    key = create_key(kms, store)
    assert error_of(create_key, theirs, store) == "CustomKeyStoreNotFoundException"
    blob = kms.encrypt(KeyId=key, Plaintext=b"secret")["CiphertextBlob"]
    dev(f"hsm update {cluster} --add-account {OTHER_ACCOUNT} --remove-account {ACCOUNT}")
    assert error_of(kms.decrypt, CiphertextBlob=blob) == "KMSInvalidStateException"
    assert kms.describe_key(KeyId=key)["KeyMetadata"]["KeyState"] == "Unavailable"
    assert f"--add-account {ACCOUNT}" in listed(dev, cluster)[1]["Troubles"][0]["Detail"]
    assert error_of(create_store, theirs, "shared-name", cluster) == "CloudHsmClusterInUseException"
    kms.disconnect_custom_key_store(CustomKeyStoreId=store)
    assert connect(kms, store)["ConnectionErrorCode"] == "CLUSTER_NOT_FOUND"

    dev(f"hsm update {cluster} --add-account {ACCOUNT}")
    kms.disconnect_custom_key_store(CustomKeyStoreId=store)
    assert connect(kms, store)["ConnectionState"] == "CONNECTED"
    assert kms.decrypt(CiphertextBlob=blob)["Plaintext"] == b"secret"

    # A key that is deleted while its store is disconnected is destroyed by the token's next store.
    kms.schedule_key_deletion(KeyId=key, PendingWindowInDays=7)
    kms.disconnect_custom_key_store(CustomKeyStoreId=store)
    assert error_of(kms.delete_custom_key_store, CustomKeyStoreId=store) == "CustomKeyStoreHasCMKsException"
    dev.regions.advance_clock(days=8)
    assert wait_until(lambda: listed(dev, cluster)[0]["KeysToDestroy"])[0]["KeyArn"] == key
    kms.delete_custom_key_store(CustomKeyStoreId=store)
    assert "--abandon-keys" in dev.fails(f"hsm remove {cluster}")
    assert key in dev.run("hsm list").stdout and token.objects(key)
    assert connect(theirs, create_store(theirs, "shared-name", cluster))["ConnectionState"] == "CONNECTED"
    wait_until(lambda: listed(dev, cluster)[0]["KeysToDestroyCount"] == 0)
    assert not token.objects(key)


def test_members_must_fit_the_type_and_stores_are_listed_in_pages(dev, kms, token, proxy):
    hsm = {"CloudHsmClusterId": register(dev, token), "KeyStorePassword": PIN}
    xks = proxy.store_parameters()
    incomplete = [
        {name: value for name, value in members.items() if name != absent}
        for members in [hsm, xks]
        for absent in members
    ]
    mixed = [hsm | {"XksProxyUriPath": proxy.path}, xks | {"KeyStorePassword": PIN}]
    ports = [xks | {"XksProxyUriEndpoint": f"https://127.0.0.1:{port}"} for port in [0, 65536]]
    for members in incomplete + mixed + ports:
        assert error_of(kms.create_custom_key_store, CustomKeyStoreName="bad", **members) == "ValidationException"
    assert proxy.requests == []

    stores = [create_store(kms, "paged", hsm["CloudHsmClusterId"]), external_store(kms, proxy)]
    for store, members in zip(stores, [{"XksProxyUriPath": proxy.path}, {"KeyStorePassword": PIN}], strict=True):
        assert error_of(kms.update_custom_key_store, CustomKeyStoreId=store, **members) == "ValidationException"
    pages = list(kms.get_paginator("describe_custom_key_stores").paginate(PaginationConfig={"PageSize": 1}))
    assert [[one["CustomKeyStoreId"] for one in page["CustomKeyStores"]] for page in pages] == [
        [store] for store in sorted(stores)
    ]


def test_a_retried_change_is_made_once(dev, proxy):
    kms, invocation = new_administrator(dev, "777788889999"), str(uuid.uuid4())
    kms.meta.events.register(
        "before-send", lambda request, **_: request.headers.update({"amz-sdk-invocation-id": invocation})
    )
    members = {"CustomKeyStoreName": "retried", **proxy.store_parameters()}
    [store] = {kms.create_custom_key_store(**members)["CustomKeyStoreId"] for _ in range(2)}
    assert len(proxy.calls("health")) == 1
    kms.connect_custom_key_store(CustomKeyStoreId=store)
    for _ in range(2):
        kms.disconnect_custom_key_store(CustomKeyStoreId=store)
        kms.connect_custom_key_store(CustomKeyStoreId=store)
        assert describe(kms, store)["ConnectionState"] == "DISCONNECTED"
    for _ in range(2):
        kms.delete_custom_key_store(CustomKeyStoreId=store)


def test_a_new_endpoint_is_checked_and_does_not_learn_the_secret(dev, kms, proxy):
    store, secret = external_store(kms, proxy), proxy.credential["RawSecretAccessKey"]
    assert connect(kms, store)["ConnectionState"] == "CONNECTED"
    # The secret stays sealed under the domain key of its time.
    dev("cluster rotate-domain-key")
    dev.regions.restart()
    with XksProxy() as other:
        move = {"CustomKeyStoreId": store, "XksProxyUriEndpoint": other.endpoint}
        assert error_of(kms.update_custom_key_store, **move) == "CustomKeyStoreInvalidStateException"
        assert other.requests == []
        kms.disconnect_custom_key_store(CustomKeyStoreId=store)
        assert error_of(kms.update_custom_key_store, **move) == "XksProxyIncorrectAuthenticationCredentialException"
        assert other.requests and secret not in repr(other.requests)
        assert describe(kms, store)["XksProxyConfiguration"]["UriEndpoint"] == proxy.endpoint
        other.credentials = proxy.credentials
        kms.update_custom_key_store(**move)
        assert connect(kms, store)["ConnectionState"] == "CONNECTED"
        kms.disconnect_custom_key_store(CustomKeyStoreId=store)


def test_a_replaced_or_deleted_credential_is_purged_even_in_its_sealed_form(binary, token):
    # In a new Region, no purge moves the files before the test has read them.
    with Regions(binary, names=[REGION]) as regions:
        dev, sealed = Person(regions, regions.env[REGION]), {}
        kms = new_administrator(dev, ACCOUNT)
        for name in ["replaced", "deleted"]:
            cluster = register(dev, token)
            store = create_store(kms, name, cluster)
            # In the log entry, the cluster id precedes two absent trust anchors, a length and the sealed PIN.
            entry = re.compile(cluster.encode() + rb"\0\0[\x30-\x7f].{18}(.{32})", re.DOTALL)
            files = [path.read_bytes() for path in files_with(regions.data, cluster.encode())]
            [sealed[store]] = {found for content in files for found in entry.findall(content)}

        replaced, deleted = sealed
        kms.update_custom_key_store(CustomKeyStoreId=replaced, KeyStorePassword=PIN)
        wait_until(lambda: not files_with(regions.data, sealed[replaced]))
        wait_until(lambda: files_with(regions.data, sealed[deleted]))
        kms.delete_custom_key_store(CustomKeyStoreId=deleted)
        wait_until(lambda: not files_with(regions.data, sealed[deleted]))


def test_the_two_person_rule_guards_offers_and_not_revocations_and_shows_no_credential(dev, kms, token, proxy):
    cluster = register(dev, token)
    stores, credential = [create_store(kms, "guarded", cluster), external_store(kms, proxy)], proxy.add_credential()
    doomed = create_store(kms, "doomed", register(dev, token, label="doomed"))
    dev(f"principal create {IAM}:user/second --kind operator --out second")
    second = dev.person("second")
    dev("approval require --allow-gaps Access Destruction")
    try:
        new = next(CLUSTERS)
        for words in [
            " ".join(token.registration(new, new)),
            f"hsm update {new} --add-account {OTHER_ACCOUNT} --remove-account {ACCOUNT}",
            f"hsm remove {new}",
        ]:
            second("approval approve", dev.asks(words))
            dev(words)
        dev(f"hsm update {cluster} --remove-account {ACCOUNT}")

        changes = [{"KeyStorePassword": "another-pin"}, {"XksProxyAuthenticationCredential": credential}]
        for store, change in zip(stores, changes, strict=True):
            assert error_of(kms.update_custom_key_store, CustomKeyStoreId=store, **change) == "AccessDeniedException"
        shown = second("approval list")
        for approval in shown["Approvals"]:
            second("approval approve", approval["ApprovalId"])
        for store, change in zip(stores, changes, strict=True):
            kms.update_custom_key_store(CustomKeyStoreId=store, **change)

        assert connect(kms, doomed)["ConnectionState"] == "CONNECTED"
        for call, state in [
            (kms.disconnect_custom_key_store, "CONNECTED"),
            (kms.delete_custom_key_store, "DISCONNECTED"),
        ]:
            assert error_of(call, CustomKeyStoreId=doomed) == "AccessDeniedException"
            assert describe(kms, doomed)["ConnectionState"] == state
            [approval] = second("approval list")["Approvals"]
            second("approval approve", approval["ApprovalId"])
            call(CustomKeyStoreId=doomed)
        assert doomed not in str(dev("hsm list"))
    finally:
        second("approval approve", dev.asks("approval off"))
        dev("approval off")

    dev.records("UpdateCustomKeyStore", stores[1])
    output = json.dumps([shown, dev("hsm list"), kms.describe_custom_key_stores()], default=str).encode()
    for secret in [PIN, "another-pin", *proxy.credentials.values()]:
        for form in [secret.encode(), secret.encode().hex().encode(), base64.b64encode(secret.encode()).rstrip(b"=")]:
            assert form not in output and files_with(dev.regions.data.parent, form) == []


def test_a_restore_disconnects_and_destroys_only_keys_that_are_known_to_be_deleted(binary, dev, kms, token):
    cluster = register(dev, token, label="restored")
    dev("recovery-key create recovery.key")
    dev("recovery-key set recovery.key.pub")
    dev("snapshot save without-store.snapshot")
    store = create_store(kms, "restored", cluster)
    assert connect(kms, store)["ConnectionState"] == "CONNECTED"
    kept, spared, deleted = (create_key(kms, store) for _ in range(3))
    signing = create_key(kms, store, "ECC_NIST_P256")
    blobs = [dev(f"key encrypt {key}", stdin="secret")["CiphertextBlob"] for key in [kept, spared]]
    kms.schedule_key_deletion(KeyId=spared, PendingWindowInDays=7)
    dev("cluster rotate-domain-key")
    dev("snapshot save early.snapshot")

    merged = create_key(kms, store)
    blobs.append(dev(f"key encrypt {merged}", stdin="secret")["CiphertextBlob"])
    kms.cancel_key_deletion(KeyId=spared)
    kms.schedule_key_deletion(KeyId=deleted, PendingWindowInDays=7)
    kms.disconnect_custom_key_store(CustomKeyStoreId=store)
    dev.regions.advance_clock(days=8)
    wait_until(lambda: listed(dev, cluster)[0]["KeysToDestroy"])
    dev("snapshot save late.snapshot")

    with reserve_ports() as ports:
        site = Site(binary, dev.regions.data, ports.getsockname()[1] + 1)
        assert site.nobody("snapshot verify early.snapshot --recovery-key recovery.key")["KeysThatNeedTheirStore"] == 4
        options = f"--recovery-key recovery.key --tombstones late.snapshot {site.first_machine('restored')}"
        plan = site.nobody(f"snapshot restore without-store.snapshot --allow-running-region --dry-run {options}")
        assert store in plan["KeyStoresDisconnected"] and (len(plan["KeysMerged"]), plan["KeysLost"]) == (4, [])
        restored = site.nobody(f"snapshot restore early.snapshot --allow-running-region {options}")
        assert store in restored["KeyStoresDisconnected"]
        assert restored["KeyDeletionsCancelled"] == [spared.split("/")[1]]
        config = site.data / "restored/keyward.toml"
        config.write_text(token.allow(config.read_text()))
        with site.running("restored") as operator:
            admin = operator.person(dev.env["KEYWARD_CERT"].removesuffix(".pem"))
            hsm, status = listed(operator, cluster)
            assert (status["ConnectionState"], hsm["KeysToDestroy"][0]["KeyArn"]) == ("DISCONNECTED", deleted)
            assert "is unavailable" in admin.fails("key decrypt", stdin=blobs[0])

            admin(f"key-store connect {store}")
            wait_until(lambda: listed(operator, cluster)[0]["KeysToDestroyCount"] == 0)
            admin(f"key enable {spared}")
            assert [admin.run("key decrypt", stdin=blob).stdout for blob in blobs] == ["secret"] * 3
            assert connect(kms, store)["ConnectionState"] == "CONNECTED"
            unknown = create_key(kms, store)
            assert wait_until(lambda: listed(operator, cluster)[1]["Orphans"]) == [unknown]
    present = token.tool("--token-label", "restored", "--list-objects")
    assert [key in present for key in [kept, spared, signing, unknown, deleted]] == [True] * 4 + [False]
