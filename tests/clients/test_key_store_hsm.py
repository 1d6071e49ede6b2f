"""A custom key store in SoftHSM, on three nodes that share the token. The tests share one store, and leave it working."""

import concurrent.futures
import contextlib
import hashlib
import json
import pathlib
import uuid

import boto3
import botocore.config
import pytest
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, padding
from hsm_support import CLUSTER, PIN, Fault, Token, connect, create_key, create_store, describe
from parity.access import allow, deny, key_policy
from s3_support import DATA, User, fails, sse, succeeds
from support import REGION, TIMEOUT_SECONDS, Regions, wait_until
from tokens import SoftHsm
from web_identity_support import aws_ports

MESSAGE = b"a message"
CONTEXT = {"purpose": "test"}
DEVICES = ("cloudhsm", "luna", "nshield", "nethsm")
# The errors of a call whose token is gone, hangs or answers wrongly.
UNAVAILABLE = {"KeyUnavailableException", "DependencyTimeoutException"}


class Hsm:
    """A Region with a connected store, and a key in it."""

    def __init__(self, regions, token, devices):
        self.regions, self.token, self.devices, self.dev = regions, token, devices, User(regions)
        self.nodes = self.clients(self.dev)
        self.kms = self.nodes[0]
        regions.keyward(*token.registration())
        self.store = create_store(self.kms)
        assert connect(self.kms, self.store)["ConnectionState"] == "CONNECTED"
        self.key = self.create()
        self.wait_working()

    def clients(self, user):
        """Returns a client of each node that never retries."""
        config = botocore.config.Config(retries={"total_max_attempts": 1}, proxies={}, read_timeout=TIMEOUT_SECONDS)
        session = boto3.Session(user.credentials["AccessKeyId"], user.credentials["SecretAccessKey"], None, REGION)
        urls = [f"http://127.0.0.1:{port}" for port in aws_ports(self.regions)]
        return [session.client("kms", endpoint_url=url, config=config) for url in urls]

    def create(self, spec="SYMMETRIC_DEFAULT", **members):
        return create_key(self.kms, self.store, spec, **members)

    def wait_working(self, key=None):
        for kms in self.nodes:
            wait_until(lambda kms=kms: succeeds(encrypt, kms, key or self.key))

    def disconnect(self):
        self.kms.disconnect_custom_key_store(CustomKeyStoreId=self.store)

    def reconnect(self):
        assert connect(self.kms, self.store)["ConnectionState"] == "CONNECTED"
        self.wait_working()

    def trouble(self, kms):
        """Returns the explanation, a member that boto3 does not know and leaves out."""
        bodies = []

        def keep(http_response, **_):
            bodies.append(json.loads(http_response.content))

        kms.meta.events.register("after-call.kms.DescribeCustomKeyStores", keep)
        describe(kms, self.store)
        kms.meta.events.unregister("after-call.kms.DescribeCustomKeyStores", keep)
        return bodies[0]["CustomKeyStores"][0].get("ConnectionErrorMessage", "")

    def pid(self, node):
        configuration = bytes(self.regions.data / REGION / f"node-{node}" / "keyward.toml")
        for path in pathlib.Path("/proc").glob("[0-9]*/cmdline"):
            with contextlib.suppress(OSError):
                if configuration in path.read_bytes():
                    return int(path.parent.name)
        pytest.fail(f"node {node} does not run")

    def store_threads(self, node):
        names = []
        for path in pathlib.Path(f"/proc/{self.pid(node)}/task").glob("*/comm"):
            with contextlib.suppress(OSError):
                names.append(path.read_text())
        return names.count("keyward-store\n")

    def restart(self, how, node):
        """Waits until a new process serves."""
        before = self.pid(node)
        self.regions.fault(how, f"{REGION}/{node}")
        wait_until(lambda: not pathlib.Path(f"/proc/{before}").exists())
        wait_until(lambda: succeeds(self.nodes[node - 1].list_keys))

    def add_root(self, node):
        """Gives a node a root in another token of the store's module."""
        pin = self.regions.data.with_name("pin")
        pin.write_text(PIN)
        pin.chmod(0o600)
        token = ["--module", self.token.module, "--token-label", "root", "--key-label", uuid.uuid4().hex]
        self.regions.keyward("--timeout", "60", "root", "add", str(node), "pkcs11", *token, "--pin-file", pin)

    @contextlib.contextmanager
    def other_store(self, label, module=None):
        """Registers a token under another cluster id, and yields a new store in it."""
        cluster = f"cluster-{label:x<11}"
        self.regions.keyward(*self.token.registration(cluster, label, module))
        store = create_store(self.kms, label, cluster)
        try:
            yield store
        finally:
            self.kms.disconnect_custom_key_store(CustomKeyStoreId=store)


def encrypt(kms, key):
    return kms.encrypt(KeyId=key, Plaintext=MESSAGE, EncryptionContext=CONTEXT)["CiphertextBlob"]


def decrypt(kms, blob):
    return kms.decrypt(CiphertextBlob=blob, EncryptionContext=CONTEXT)["Plaintext"]


def sign(kms, key, algorithm="ECDSA_SHA_256"):
    return kms.sign(KeyId=key, Message=MESSAGE, SigningAlgorithm=algorithm)["Signature"]


def error_of(call, *arguments, **request):
    with pytest.raises(botocore.exceptions.ClientError) as failure:
        call(*arguments, **request)
    return failure.value.response["Error"]["Code"]


def connection(description):
    return description["ConnectionState"], description.get("ConnectionErrorCode")


@pytest.fixture(scope="module")
def hsm(binary, module_directory):
    token = Token(module_directory("token"))
    for label in ("root", "neighbour", *DEVICES):
        token.add_token(label)
    imitations = SoftHsm(module_directory("imitations"))
    devices = {name: imitations.module(name) for name in DEVICES}
    modules = ",".join(map(str, [token.module, *devices.values()]))
    options = ["--nodes", "3", "--s3", "--allow-hsm-modules", modules]
    with pytest.MonkeyPatch.context() as patch:
        for name, value in (imitations.env | token.variables).items():
            patch.setenv(name, value)
        with Regions(binary, *options, names=(REGION,)) as regions:
            yield Hsm(regions, token, devices)


def test_a_key_of_one_node_works_on_all_and_each_use_reaches_the_token(hsm):
    key, control = create_key(hsm.nodes[1], hsm.store), hsm.token.control
    metadata = hsm.kms.describe_key(KeyId=key)["KeyMetadata"]
    assert (metadata["Origin"], metadata["CloudHsmClusterId"]) == ("AWS_CLOUDHSM", CLUSTER)
    before = control.encryptions, control.decryptions, control.random_bytes
    blobs = [encrypt(kms, key) for kms in hsm.nodes]
    assert [decrypt(kms, blob) for kms in hsm.nodes for blob in blobs] == [MESSAGE] * 9
    data_key = hsm.kms.generate_data_key(KeyId=key, KeySpec="AES_256", EncryptionContext=CONTEXT)
    assert decrypt(hsm.nodes[2], data_key["CiphertextBlob"]) == data_key["Plaintext"]
    assert (control.encryptions - before[0], control.decryptions - before[1]) == (4, 10)
    assert len(hsm.kms.generate_random(NumberOfBytes=1024, CustomKeyStoreId=hsm.store)["Plaintext"]) == 1024
    assert control.random_bytes - before[2] >= 1024


def test_an_altered_ciphertext_is_rejected(hsm):
    blob = encrypt(hsm.kms, hsm.key)
    for at in (52, 70, 90, len(blob) - 1):
        fails("InvalidCiphertextException", decrypt, hsm.kms, blob[:at] + bytes([blob[at] ^ 1]) + blob[at + 1 :])
    fails("InvalidCiphertextException", hsm.kms.decrypt, CiphertextBlob=blob)
    assert not hsm.trouble(hsm.kms)


def test_concurrent_calls_get_their_own_results_while_keys_are_created(hsm):
    def use(number):
        kms, plaintext = hsm.nodes[number % 3], str(number).encode()
        key = create_key(kms, hsm.store) if number % 16 == 0 else hsm.key
        blob = hsm.nodes[(number + 1) % 3].encrypt(KeyId=key, Plaintext=plaintext)["CiphertextBlob"]
        return kms.decrypt(CiphertextBlob=blob)["Plaintext"] == plaintext

    with concurrent.futures.ThreadPoolExecutor(16) as pool:
        assert all(pool.map(use, range(96)))


def test_keys_that_nodes_create_at_once_work_on_all_of_them(hsm):
    with concurrent.futures.ThreadPoolExecutor(3) as pool:
        for _ in range(20):
            for key in list(pool.map(lambda kms: create_key(kms, hsm.store), hsm.nodes)):
                blob = encrypt(hsm.kms, key)
                assert [decrypt(kms, blob) for kms in hsm.nodes] == [MESSAGE] * 3


def test_keys_cannot_be_extracted(hsm, tmp_path):
    [secret] = hsm.token.objects(hsm.key)
    [private] = [text for text in hsm.token.objects(hsm.create("ECC_NIST_P256")) if text.startswith("Private")]
    assert "AES length 32" in secret and "Usage:      encrypt, decrypt\n" in secret
    assert "Usage:      sign\n" in private
    for text in (secret, private):
        assert "Access:     sensitive, always sensitive, never extractable, local" in text
    with pytest.raises(AssertionError, match="CKR_ATTRIBUTE_SENSITIVE"):
        hsm.token.tool("--read-object", "--type", "secrkey", "--label", hsm.key, "--output-file", tmp_path / "key")


@pytest.mark.parametrize(
    "spec",
    [
        "RSA_2048",
        pytest.param("RSA_3072", marks=pytest.mark.integration),
        pytest.param("RSA_4096", marks=pytest.mark.integration),
        *("ECC_NIST_P256", "ECC_NIST_P384", "ECC_NIST_P521", "ECC_SECG_P256K1"),
    ],
)
def test_an_independent_library_verifies_the_signatures(hsm, spec):
    key = hsm.create(spec)
    described = hsm.nodes[1].get_public_key(KeyId=key)
    public = serialization.load_der_public_key(described["PublicKey"])
    assert str(public.key_size) in spec and len(described["SigningAlgorithms"]) == (6 if "RSA" in spec else 1)
    for algorithm in described["SigningAlgorithms"]:
        digest = getattr(hashes, "SHA" + algorithm[-3:])()
        if "ECDSA" in algorithm:
            scheme = [ec.ECDSA(digest)]
        elif "PSS" in algorithm:
            scheme = [padding.PSS(padding.MGF1(digest), digest.digest_size), digest]
        else:
            scheme = [padding.PKCS1v15(), digest]
        before, request = hsm.token.control.signatures, {"KeyId": key, "SigningAlgorithm": algorithm}
        hashed = hashlib.new(digest.name, MESSAGE).digest()
        of_digest = hsm.nodes[1].sign(Message=hashed, MessageType="DIGEST", **request)["Signature"]
        for signature in (sign(hsm.nodes[2], key, algorithm), of_digest):
            public.verify(signature, MESSAGE, *scheme)
            assert hsm.kms.verify(Message=MESSAGE, Signature=signature, **request)["SignatureValid"]
        assert hsm.token.control.signatures == before + 2


@pytest.mark.parametrize(
    ("fault", "spec"),
    [
        (Fault.EXTRACTABLE_KEYS, "SYMMETRIC_DEFAULT"),
        (Fault.EXTRACTABLE_KEYS, "ECC_NIST_P256"),
        (Fault.NO_KEY_PAIRS, "RSA_2048"),
    ],
)
def test_a_failed_generation_leaves_nothing(hsm, fault, spec):
    before = hsm.token.labels(), hsm.kms.list_keys(Limit=1000)["Keys"]
    with hsm.token.fault(fault):
        fails("UnsupportedOperationException", hsm.create, spec)
    assert (hsm.token.labels(), hsm.kms.list_keys(Limit=1000)["Keys"]) == before


def test_a_key_that_was_deleted_in_the_token_fails_alone(hsm):
    key = hsm.create()
    blob, *_ = [encrypt(kms, key) for kms in hsm.nodes]
    hsm.token.delete(key)
    for kms in hsm.nodes:
        fails("KMSInvalidStateException", encrypt, kms, key)
        fails("KMSInvalidStateException", decrypt, kms, blob)
        assert decrypt(kms, encrypt(kms, hsm.key)) == MESSAGE
    assert describe(hsm.kms, hsm.store)["ConnectionState"] == "CONNECTED"
    wait_until(lambda: key.split("/")[1] in hsm.trouble(hsm.kms))


@pytest.mark.parametrize(("spec", "kind"), [("SYMMETRIC_DEFAULT", "secrkey"), ("ECC_NIST_P256", "privkey")])
def test_a_reused_handle_never_yields_the_result_of_another_key(hsm, spec, kind):
    deleted, other, use = hsm.create(spec), hsm.create(spec), encrypt if kind == "secrkey" else sign
    use(hsm.kms, deleted)
    hsm.token.delete(deleted, kind)
    with hsm.token.fault(Fault.REUSED_HANDLES):
        use(hsm.kms, other)
        signatures = hsm.token.control.signatures
        fails("KMSInvalidStateException", use, hsm.kms, deleted)
        assert hsm.token.control.signatures == signatures


def test_one_error_of_the_device_does_not_make_a_ciphertext_invalid(hsm):
    blob = encrypt(hsm.kms, hsm.key)
    with hsm.token.fault(Fault.ONE_DEVICE_ERROR):
        assert decrypt(hsm.kms, blob) == MESSAGE
        assert hsm.token.control.fault == Fault.NONE


def test_errors_of_the_device_in_a_row_do_not_make_a_ciphertext_invalid(hsm):
    blob = hsm.kms.encrypt(KeyId=hsm.key, Plaintext=bytes(2000))["CiphertextBlob"]
    with hsm.token.fault(Fault.LONG_DECRYPTS_FAIL):
        assert error_of(lambda: hsm.kms.decrypt(CiphertextBlob=blob)) in UNAVAILABLE
        forged = blob[:-1] + bytes([blob[-1] ^ 1])
        assert error_of(lambda: hsm.kms.decrypt(CiphertextBlob=forged)) == "InvalidCiphertextException"
    assert hsm.kms.decrypt(CiphertextBlob=blob)["Plaintext"] == bytes(2000)


def test_a_token_that_has_just_rejected_a_good_ciphertext_calls_none_invalid(hsm):
    blob = encrypt(hsm.kms, hsm.key)
    with hsm.token.fault(Fault.ONE_GENERAL_ERROR):
        assert decrypt(hsm.kms, blob) == MESSAGE
    assert error_of(decrypt, hsm.kms, blob[:-1] + bytes([blob[-1] ^ 1])) in UNAVAILABLE
    hsm.disconnect()
    hsm.reconnect()


def test_a_token_that_fails_some_requests_serves_the_others(hsm):
    control, served = hsm.token.control, []
    logins, checks = control.logins, control.random_bytes
    with hsm.token.fault(Fault.SOME_DEVICE_ERRORS):
        while len(served) < 100 or control.random_bytes < checks + 8:
            served.append(bool(succeeds(encrypt, hsm.kms, hsm.key)))
    assert 0 < served.count(False) <= len(served) / 5
    assert control.logins == logins


def test_a_token_that_ends_some_sessions_keeps_its_login(hsm):
    logins = hsm.token.control.logins
    with hsm.token.fault(Fault.SOME_SESSIONS_END):
        served = [bool(succeeds(encrypt, hsm.kms, hsm.key)) for _ in range(200)]
    assert served.count(False) == 20
    assert hsm.token.control.logins == logins


def test_wrong_answers_of_the_token_are_never_returned(hsm):
    blob, signing = encrypt(hsm.kms, hsm.key), hsm.create("ECC_NIST_P256")
    with hsm.token.fault(Fault.WRONG_ANSWERS):
        assert error_of(decrypt, hsm.kms, blob) in UNAVAILABLE | {"InvalidCiphertextException"}
        assert error_of(sign, hsm.kms, signing) in UNAVAILABLE
    hsm.wait_working()
    assert decrypt(hsm.kms, blob) == MESSAGE


@pytest.mark.parametrize("device", ["cloudhsm", "luna"])
def test_tokens_that_make_the_iv_themselves(hsm, device):
    with hsm.other_store(device, hsm.devices[device]) as store:
        assert connection(connect(hsm.kms, store)) == ("CONNECTED", None)
        key = create_key(hsm.kms, store)
        hsm.wait_working(key)
        blobs = [encrypt(kms, key) for kms in hsm.nodes]
        assert [decrypt(kms, blob) for kms in hsm.nodes for blob in blobs] == [MESSAGE] * 9
        # The length of the IV, and its start.
        assert {blob[66] for blob in blobs} == {16 if device == "luna" else 12}
        assert len({blob[68:80] for blob in blobs}) == 3


def test_a_token_whose_public_keys_cannot_be_private_holds_signing_keys(hsm):
    with hsm.other_store("nshield", hsm.devices["nshield"]) as store:
        assert connection(connect(hsm.kms, store)) == ("CONNECTED", None)
        key = create_key(hsm.kms, store, "ECC_NIST_P256")
        public = serialization.load_der_public_key(hsm.kms.get_public_key(KeyId=key)["PublicKey"])
        public.verify(sign(hsm.kms, key), MESSAGE, ec.ECDSA(hashes.SHA256()))


def test_a_token_that_changes_the_label_holds_no_keys(hsm):
    with hsm.other_store("nethsm", hsm.devices["nethsm"]) as store:
        assert connection(connect(hsm.kms, store)) == ("CONNECTED", None)
        with pytest.raises(hsm.kms.exceptions.UnsupportedOperationException, match="No key was created"):
            create_key(hsm.kms, store, "ECC_NIST_P256")


def test_policies_and_grants_apply_and_calls_are_recorded(hsm):
    user, key = hsm.dev.user(), hsm.create()
    kms, encryptions = hsm.clients(user)[1], hsm.token.control.encryptions
    fails("AccessDeniedException", encrypt, kms, key)
    assert hsm.token.control.encryptions == encryptions
    grant = hsm.kms.create_grant(KeyId=key, GranteePrincipal=user.arn, Operations=["Encrypt"])["GrantId"]
    blob = encrypt(kms, key)
    fails("AccessDeniedException", decrypt, kms, blob)
    hsm.kms.revoke_grant(KeyId=key, GrantId=grant)
    fails("AccessDeniedException", encrypt, kms, key)
    in_hsm = {"StringEquals": {"kms:KeyOrigin": "AWS_CLOUDHSM"}}
    statements = allow("kms:*crypt", to=user.arn, **in_hsm), deny("kms:Encrypt", to=user.arn, **in_hsm)
    hsm.kms.put_key_policy(KeyId=key, Policy=key_policy(*statements))
    assert decrypt(kms, blob) == MESSAGE
    fails("AccessDeniedException", encrypt, kms, key)

    lines = hsm.regions.keyward("audit", "query", "--output", "json")
    records = [record for record in map(json.loads, lines.splitlines()) if key in json.dumps(record)]
    outcomes = [record.get("errorCode") for record in records if record["eventName"] == "Encrypt"]
    assert (len(outcomes), outcomes.count(None)) == (4, 1)
    assert PIN not in lines
    wait_until(lambda: hsm.regions.kms_calls(key) >= 2)


def test_disable_key_and_disconnect_act_on_every_node(hsm):
    blob, control = encrypt(hsm.kms, hsm.key), hsm.token.control
    decryptions = control.decryptions
    hsm.kms.disable_key(KeyId=hsm.key)
    for kms in hsm.nodes:
        fails("DisabledException", decrypt, kms, blob)
    hsm.kms.enable_key(KeyId=hsm.key)
    hsm.disconnect()
    for kms in hsm.nodes:
        fails("KMSInvalidStateException", decrypt, kms, blob)
        assert kms.describe_key(KeyId=hsm.key)["KeyMetadata"]["KeyState"] == "Unavailable"
    assert control.decryptions == decryptions
    fails("CustomKeyStoreInvalidStateException", hsm.create)
    fails("CustomKeyStoreHasCMKsException", hsm.kms.delete_custom_key_store, CustomKeyStoreId=hsm.store)
    wait_until(lambda: not any(map(hsm.store_threads, (1, 2, 3))))
    logins = control.logins
    hsm.reconnect()
    assert control.logins == logins + 3
    assert [decrypt(kms, blob) for kms in hsm.nodes] == [MESSAGE] * 3


def test_the_s3_server_uses_such_a_key(hsm):
    key, bucket = hsm.create(), hsm.dev.bucket()
    hsm.dev.put(bucket, **sse(key))
    assert hsm.dev.get(bucket) == DATA
    hsm.token.delete(key)
    fails("KMS.KMSInvalidStateException", hsm.dev.get, bucket)


def test_a_token_is_pulled_and_returns(hsm):
    blob = encrypt(hsm.kms, hsm.key)
    with hsm.other_store("neighbour") as neighbour:
        connect(hsm.kms, neighbour)
        other = create_key(hsm.kms, neighbour)
        hsm.wait_working(other)
        initializations = hsm.token.control.initializations
        with hsm.token.fault(Fault.PULLED):
            for kms in hsm.nodes:
                assert error_of(decrypt, kms, blob) in UNAVAILABLE
                wait_until(lambda kms=kms: "not present" in hsm.trouble(kms))
                assert decrypt(kms, encrypt(kms, other)) == MESSAGE
            assert describe(hsm.kms, hsm.store)["ConnectionState"] == "CONNECTED"
        hsm.wait_working()
        # A restart of the module would have ended the neighbour's login.
        assert hsm.token.control.initializations == initializations
    assert [decrypt(kms, blob) for kms in hsm.nodes] == [MESSAGE] * 3
    wait_until(lambda: "not present" not in hsm.trouble(hsm.kms))


def test_a_wrong_pin_is_tried_once_in_the_region(hsm):
    control = hsm.token.control
    hsm.disconnect()
    hsm.kms.update_custom_key_store(CustomKeyStoreId=hsm.store, KeyStorePassword="a-wrong-pin")
    logins = control.logins
    for kms in hsm.nodes:
        assert connection(connect(kms, hsm.store)) == ("FAILED", "INVALID_CREDENTIALS")
        assert "has rejected the KeyStorePassword" in hsm.trouble(kms)
        hsm.disconnect()
    hsm.regions.restart()
    assert connection(connect(hsm.kms, hsm.store)) == ("FAILED", "INVALID_CREDENTIALS")
    hsm.disconnect()
    assert control.logins == logins + 1

    hsm.kms.update_custom_key_store(CustomKeyStoreId=hsm.store, KeyStorePassword=PIN)
    with hsm.token.fault(Fault.LOCKED):
        assert connection(connect(hsm.kms, hsm.store)) == ("FAILED", "USER_LOCKED_OUT")
    hsm.disconnect()
    hsm.kms.update_custom_key_store(CustomKeyStoreId=hsm.store, KeyStorePassword=PIN)
    hsm.reconnect()
    assert control.logins == logins + 2 + 3
    for path in hsm.regions.data.rglob("*"):
        with contextlib.suppress(OSError):
            assert PIN.encode() not in path.read_bytes(), path


def test_a_token_that_hangs_delays_neither_ordinary_keys_nor_a_stop(hsm):
    ordinary, control = hsm.dev.key(), hsm.token.control
    hsm.add_root(1)
    with hsm.token.fault(Fault.HANGS), concurrent.futures.ThreadPoolExecutor(30) as pool:
        calls = [pool.submit(error_of, encrypt, kms, hsm.key) for kms in hsm.nodes * 10]
        wait_until(lambda: control.hanging >= 3)
        for kms in hsm.nodes:
            assert decrypt(kms, encrypt(kms, ordinary)) == MESSAGE
        assert {call.result() for call in calls} <= UNAVAILABLE
        wait_until(lambda: "did not respond" in hsm.trouble(hsm.kms))
        assert all(hsm.store_threads(node) <= 32 for node in (1, 2, 3))
        hsm.restart("restart", 3)
        assert decrypt(hsm.nodes[2], encrypt(hsm.kms, ordinary)) == MESSAGE
        assert "failing" not in hsm.regions.keyward("root", "list")
    hsm.wait_working()


def test_a_call_that_never_returns_does_not_keep_the_login(hsm):
    with hsm.token.fault(Fault.HANGS_FOREVER), concurrent.futures.ThreadPoolExecutor(3) as pool:
        assert set(pool.map(lambda kms: error_of(encrypt, kms, hsm.key), hsm.nodes)) <= UNAVAILABLE
    hsm.wait_working()
    hsm.disconnect()
    hsm.kms.update_custom_key_store(CustomKeyStoreId=hsm.store, KeyStorePassword="a-wrong-pin")
    assert connection(connect(hsm.kms, hsm.store)) == ("FAILED", "INVALID_CREDENTIALS")
    hsm.disconnect()
    hsm.kms.update_custom_key_store(CustomKeyStoreId=hsm.store, KeyStorePassword=PIN)
    hsm.reconnect()


def test_deleted_keys_and_what_a_crash_has_left_are_destroyed_and_orphans_reported(hsm):
    doomed = [hsm.create(), hsm.create("ECC_NIST_P256")]
    for key in doomed:
        hsm.kms.schedule_key_deletion(KeyId=key, PendingWindowInDays=7)
    stranger = uuid.uuid4()
    orphan = f"{hsm.key.split('/')[0]}/{stranger}"
    hsm.token.tool("--keygen", "--key-type", "aes:32", "--id", stranger.hex, "--label", orphan)
    before = hsm.token.labels()
    assert [before.count(key) for key in doomed] == [1, 2]

    hanging = hsm.token.control.hanging
    with hsm.token.fault(Fault.HANGS_AFTER_GENERATE), concurrent.futures.ThreadPoolExecutor(1) as pool:
        created = pool.submit(succeeds, create_key, hsm.nodes[1], hsm.store)
        wait_until(lambda: hsm.token.control.hanging > hanging)
        hsm.restart("kill", 2)
        assert not created.result()
    [left] = set(hsm.token.labels()) - set(before)
    fails("NotFoundException", hsm.kms.describe_key, KeyId=left)

    hsm.regions.advance_clock(days=8)
    wait_until(lambda: not any(succeeds(hsm.kms.describe_key, KeyId=key) for key in doomed))
    wait_until(lambda: hsm.token.labels() == [label for label in before if label not in doomed])
    wait_until(lambda: f"{orphan} is in the token" in hsm.regions.keyward("hsm", "list", "--output", "table"))
    assert orphan in hsm.token.labels()


def test_a_store_never_shares_the_login_of_a_root(hsm):
    for node in (1, 2, 3):
        hsm.add_root(node)
    with hsm.other_store("root") as store:
        assert connection(connect(hsm.kms, store)) == ("FAILED", "USER_LOGGED_IN")
    assert "failing" not in hsm.regions.keyward("root", "list")
