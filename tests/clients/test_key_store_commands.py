"""`keyward key-store`, and the quotas and audit records of custom key stores."""

import base64
import json
import os
import pty
import select
import subprocess
import termios
import time

import pytest
from hsm_support import CLUSTER, PIN, Token
from support import REGION, TIMEOUT_SECONDS, Regions, wait_until
from test_access_commands import FAILED, USAGE, Person
from xks_proxy import XksProxy, dev_options

UNKNOWN = 4


@pytest.fixture(scope="module")
def token(module_directory):
    token = Token(module_directory("token"))
    with pytest.MonkeyPatch.context() as patch:
        for name, value in token.variables.items():
            patch.setenv(name, value)
        yield token


@pytest.fixture(scope="module")
def dev(binary, token):
    with Regions(binary, "--allow-hsm-modules", token.module, *dev_options(), names=[REGION]) as regions:
        yield Person(regions, regions.env[REGION])


@pytest.fixture
def proxy():
    with XksProxy() as proxy:
        yield proxy


def create_external(dev, proxy, name):
    key_id, secret = proxy.credential.values()
    options = f"--xks-endpoint {proxy.endpoint} --access-key-id {key_id} --secret-file -"
    return dev(f"key-store create {name} {options}", stdin=f"{secret}\r\n")["CustomKeyStoreId"]


def type_at_prompt(dev, words, secret):
    """Runs a command at a terminal, answers its prompt, and returns what the terminal has shown."""
    ours, theirs = pty.openpty()
    command = ["setsid", "--ctty", "--wait", dev.regions.binary, *words.split()]
    with subprocess.Popen(command, env=dev.env | {"PATH": os.environ["PATH"]}, stdin=theirs, stdout=theirs) as process:
        shown = b""
        while b"PIN" not in shown:
            assert select.select([ours], [], [], TIMEOUT_SECONDS)[0], shown
            shown += os.read(ours, 4096)
        wait_until(lambda: not termios.tcgetattr(theirs)[3] & termios.ECHO)
        os.write(ours, f"{secret}\n".encode())
        assert process.wait(TIMEOUT_SECONDS) == 0
    shown += os.read(ours, 4096)
    os.close(ours)
    os.close(theirs)
    return shown.decode()


def diagnosis(dev):
    found = json.loads(dev.run("diagnose --output=json", status=None).stdout)["Findings"]
    return "\n".join(f"{one['Result']}: {one['Detail']}" for one in found if one["Check"] == "key-stores")


def test_a_store_in_an_hsm(dev, token):
    assert "key_stores.allowed_modules" in dev.run("", *token.registration()).stderr
    assert not diagnosis(dev)
    create = f"key-store create signing --hsm {CLUSTER}"
    assert "--pin-file" in dev.fails(create, status=USAGE)
    assert "pin-0" not in dev.fails(f"{create} --pin-file -", stdin="pin-0")
    created = dev.run(f"{create} --pin-file - --output=json", stdin=f"{PIN} \n")
    assert "this blank counts" in created.stderr
    store = json.loads(created.stdout)["CustomKeyStoreId"]

    failure = dev.fails("key-store connect signing", status=FAILED)
    assert "INVALID_CREDENTIALS" in failure and f"keyward key-store disconnect {store}" in failure
    assert f"update {store} --pin-file FILE`, and then `keyward key-store connect {store}" in failure
    assert diagnosis(dev) == f"warning: failed, without keys: {store} (INVALID_CREDENTIALS)"
    assert "creates it again" in dev.fails(f"hsm update {CLUSTER} --label other")
    [row] = [row for row in dev("key-store list")["CustomKeyStores"] if row["CustomKeyStoreId"] == store]
    assert row["ConnectionState"] == "FAILED" and "KeyStorePassword" in row["Problem"]
    dev("key-store disconnect signing")
    assert "nothing to change" in dev.fails("key-store update signing", status=USAGE)
    assert PIN not in type_at_prompt(dev, "key-store update signing --pin", PIN)
    assert dev("key-store connect signing")["ConnectionState"] == "CONNECTED"

    key = dev("key create --key-store signing --spec ECC_NIST_P256 --usage SIGN_VERIFY")
    assert (key["Origin"], key["CustomKeyStoreId"], key["CloudHsmClusterId"]) == ("AWS_CLOUDHSM", store, CLUSTER)
    assert dev("key sign", key["KeyId"])["Signature"]
    assert len(base64.b64decode(dev("key random 99 --key-store signing")["Plaintext"])) == 99
    assert token.control.random_bytes >= 99
    assert "CustomKeyStoreHasCMKsException" in dev.fails("key-store delete signing")

    [record] = dev.records("CreateCustomKeyStore", store)
    assert record["requestParameters"] == {"customKeyStoreName": "signing", "cloudHsmClusterId": CLUSTER}
    assert record["responseElements"] == {"customKeyStoreId": store}
    assert dev.records("UpdateCustomKeyStore", store)[0]["requestParameters"] == {"customKeyStoreId": store}
    assert dev.records("Sign", key["KeyId"])[0]["additionalEventData"]["customKeyStoreId"] == store

    assert diagnosis(dev).startswith("ok: 1 of 1")
    assert "omit --xks-key-id" in dev.fails("key create --key-store signing --xks-key-id k")
    dev("key-store disconnect signing")
    assert "keyward key-store connect STORE" in dev.fails("key sign", key["KeyId"])
    dev("key-store connect signing")

    # Without its directory, SoftHSM does not initialize.
    tokens = token.module.with_name("tokens")
    moved = tokens.rename(tokens.with_name("moved"))
    try:
        wait_until(lambda: "its module does not initialize" in dev.run("hsm list").stdout)
        failure = dev.run("key sign", key["KeyId"], status=None).stderr
        assert "not present" in failure and f"keyward key-store show {store}" in failure
        assert diagnosis(dev).startswith(f"problem: down, or missing keys: {store}")
    finally:
        moved.rename(tokens)
    wait_until(lambda: dev.run("key sign", key["KeyId"], status=None).returncode == 0)

    # The public key that stays does not hide the loss of the private key.
    other = dev("key create --key-store signing")
    token.delete(key["Arn"], "privkey")
    token.delete(other["Arn"])
    for words in ["hsm list", "key-store show signing"]:
        wait_until(lambda words=words: all(one["KeyId"] in dev.run(words).stdout for one in (key, other)))


def test_an_external_store(dev, proxy):
    store = create_external(dev, proxy, "vault")
    proxy.mode = "slow"
    assert "still connecting" in dev.fails("key-store connect vault --wait 1", status=UNKNOWN)
    dev("key-store disconnect vault")
    proxy.heal()
    assert dev(f"key-store connect {store}")["XksProxyConfiguration"]["UriEndpoint"] == proxy.endpoint
    assert "--xks-key-id ID" in dev.fails("key create --key-store vault")

    key_id, secret = proxy.add_credential().values()
    dev(f"key-store update vault --name safe --access-key-id {key_id} --secret-file -", stdin=secret)
    assert key_id in dev.run("key-store show safe").stdout
    assert "CustomKeyStoreNotFoundException" in dev.fails("key-store show vault")
    recorded = json.dumps(dev.records("CreateCustomKeyStore", store) + dev.records("UpdateCustomKeyStore", store))
    assert not [text for pair in proxy.credentials.items() for text in pair if text in recorded]
    dev("key-store disconnect safe")
    dev("key-store delete safe")
    assert store not in dev.run("key-store list").stdout


@pytest.mark.parametrize(
    "words",
    [
        "create a",
        "create a --xks-endpoint https://a.example",
        f"create a --hsm {CLUSTER} --pin-file - --xks-path /kms/xks/v1",
        "create a --xks-endpoint https://a.example --access-key-id A --secret-file - --pin-file -",
        "update a --secret-file -",
        "connect a --wait 3601",
    ],
)
def test_options_that_do_not_fit(dev, words):
    dev.fails(f"key-store {words}", status=USAGE)


def test_the_quota_of_a_store_counts_the_allowed_calls_of_all_callers(dev, proxy):
    with XksProxy() as other_proxy:
        stores, keys = [], []
        for name, behind in [("limited", proxy), ("other", other_proxy)]:
            stores.append(create_external(dev, behind, name))
            dev("key-store connect", name)
            key = dev(f"key create --key-store {name} --xks-key-id {behind.add_key('k')}")
            assert key["XksKeyConfiguration"] == {"Id": "k"}
            keys.append(key["Arn"])
        assert "does not exist" in dev.fails(f"quota set --key-store cks-{'0' * 17} --limit 1/s")
        assert "leave the pool out" in dev.fails("quota set --each-key-store --covers rsa-crypto --limit 1/s")
        # A new day must not begin during the test.
        dev.regions.advance_clock(seconds=86_400 - int(time.time()) % 86_400 + 60)
        dev("quota set --each-key-store --limit 1000/d")
        dev(f"quota set --key-store {stores[0]} --limit 2/d")

        user = dev.new_user()
        for _ in range(3):
            assert "AccessDeniedException" in user.fails("key encrypt", keys[0])
        dev(f"grant create {keys[0]} {user.arn} Encrypt")
        for caller in [dev, user]:
            caller("key encrypt", keys[0])
        for caller in [dev, user]:
            failure = caller.fails("key encrypt", keys[0])
            assert "ThrottlingException" in failure and f"key-store {stores[0]}" in failure
        assert len(proxy.calls("encrypt")) == 2
        dev("key show", keys[0])
        blob = dev("key encrypt", keys[1])["CiphertextBlob"]
        assert "ThrottlingException" in dev.fails("key re-encrypt", keys[0], stdin=blob)
        usage = {row["Holder"]: row["Admitted"] for row in dev("quota usage")["Usage"]}
        assert usage == {f"key store {stores[0]}": 2, f"key store {stores[1]}": 1}

        dev(f"quota delete --key-store {stores[0]}")
        dev("key encrypt", keys[0])
