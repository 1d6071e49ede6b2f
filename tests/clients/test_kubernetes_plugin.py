"""`keyward kubernetes-plugin`, with a caller of our own on its socket (docs/develop/kubernetes-secrets.md)."""

import base64
import contextlib
import http.client
import json
import pathlib
import re
import shutil
import socket
import stat
import subprocess
import tempfile
import threading
import time
import uuid

import grpc
import pytest
import yaml
from backup_support import shifted_clock
from cryptography import x509
from kms_plugin import CHANNEL, Plugin, Proxy, messages, services, slow_disk
from kubernetes_support import ControlPlane
from support import ACCOUNT, OTHER_REGION, REGION, ROOT, TIMEOUT_SECONDS, Regions, run, wait_until

SEED = b"a seed of thirty-two ASCII bytes"
DEPLOY = ROOT / "deploy/kubernetes-plugin"
INVALID = "INVALID_ARGUMENT"


class Site:
    """Starts plugins and proxies for one test."""

    def __init__(self, regions, stack):
        self.regions, self.stack = regions, stack

    def __call__(self, *arguments, region=REGION):
        return json.loads(self.regions.keyward(*arguments, "--output=json", region=region))

    def directory(self):
        # The paths of pytest can be too long for a socket.
        return pathlib.Path(self.stack.enter_context(tempfile.TemporaryDirectory()))

    def key(self, *options):
        return self("key", "create", *options)["KeyId"]

    def replicated_key(self):
        key = self.key("--multi-region")
        self("key", "replicate", key, OTHER_REGION)
        self("key", "wait-for", self("key", "replication", key)["Change"], region=OTHER_REGION)
        return key

    def credentials(self, region=REGION):
        """Returns copies of the CA file, the certificate and the key of the user `dev`."""
        directory = self.directory()
        return [shutil.copy(self.regions.env[region][f"KEYWARD_{name}"], directory) for name in ["CA", "CERT", "KEY"]]

    def user(self, policy, region=REGION):
        """Returns a new user with only this policy, and its files."""
        user, directory = f"user/plugin-{uuid.uuid4()}", self.directory()
        self("user", "create", user.removeprefix("user/"), region=region)
        self.allow(user, policy, region)
        self("principal", "renew", f"arn:aws:iam::{ACCOUNT}:{user}", "--out", directory / "plugin", region=region)
        ca = shutil.copy(self.regions.env[region]["KEYWARD_CA"], directory / "ca.pem")
        return user, [ca, directory / "plugin.pem", directory / "plugin.key"]

    def allow(self, user, policy, region=REGION):
        path = self.directory() / "policy.json"
        path.write_text(policy)
        self("policy", "put", "plugin", user, path, region=region)

    def proxy(self, mode="up", region=REGION):
        proxy = Proxy(self.regions.env[region]["KEYWARD_ENDPOINTS"], mode)
        self.stack.callback(proxy.close)
        return proxy

    def fallback(self):
        return ["--fallback", self.regions.env[OTHER_REGION]["KEYWARD_ENDPOINTS"], *self.credentials(OTHER_REGION)]

    def prepare(self, key, *options, files=None, nodes=()):
        env = dict(zip(["KEYWARD_CA", "KEYWARD_CERT", "KEYWARD_KEY"], files or self.credentials(), strict=True))
        endpoints = ",".join(node.endpoint for node in nodes) or self.regions.env[REGION]["KEYWARD_ENDPOINTS"]
        env["KEYWARD_ENDPOINTS"] = endpoints
        return Plugin(self.regions.binary, self.directory(), env, ["--key-id", key, *options])

    def start(self, plugin):
        plugin.start()
        self.stack.callback(plugin.kill)
        return plugin

    def plugin(self, *arguments, **options):
        return self.start(self.prepare(*arguments, **options))

    def blob(self, key, *context):
        """Encrypts as another application."""
        options = [f"--context={pair}" for pair in context]
        command = [self.regions.binary, "key", "encrypt", key, *options]
        return base64.b64decode(run(*command, input=SEED.decode(), env=self.regions.env[REGION]))


@pytest.fixture(scope="module")
def regions(binary):
    with Regions(binary) as regions:
        yield regions


@pytest.fixture
def site(regions):
    with contextlib.ExitStack() as stack:
        yield Site(regions, stack)


def least_policy(key):
    return (DEPLOY / "policy.json").read_text().replace("KEY_ID", key)


def material(key_id):
    return key_id.split(":")[2:4]


def get(plugin, path):
    address = wait_until(lambda: re.search(r"address=(\S+)", plugin.log.read_text()))[1]
    with contextlib.closing(http.client.HTTPConnection(address, timeout=TIMEOUT_SECONDS)) as connection:
        connection.request("GET", path)
        response = connection.getresponse()
        return response.status, response.read().decode()


def refusal(plugin, *options):
    command = [part for part in plugin.command if part.split("=")[0] not in options] + list(map(str, options))
    result = subprocess.run(
        command, check=False, env=plugin.env, capture_output=True, text=True, timeout=TIMEOUT_SECONDS
    )
    assert result.returncode in (1, 2), result.stderr
    return result.stderr


def test_a_rotation_changes_the_key_id_and_hosts_agree_on_it(site):
    key = site.key()
    files = site.user(least_policy(key))[1]
    first, second = site.plugin(key, files=files), site.plugin(key, files=files)
    old = [first.encrypt(SEED), second.encrypt(SEED)]
    assert (old[0]["key_id"], len(old[0]["ciphertext"])) == (first.key_id(), 114)
    site("key", "rotate", key)
    # Encrypt notices the rotation before Status is asked.
    new = first.encrypt(SEED)
    assert new["key_id"] == first.key_id() == second.key_id(other_than=old[1]["key_id"])
    assert material(new["key_id"]) == [key, site("key", "show", key)["CurrentKeyMaterialId"]]
    assert [plugin.decrypt(stored) for plugin in [first, second] for stored in [*old, new]] == [SEED] * 6


def test_no_key_id_comes_back_with_an_alias_a_restart_or_a_lost_state(site):
    alias = f"alias/{uuid.uuid4()}"
    keys = [site.key("--alias", alias), site.key()]
    plugin = site.plugin(alias)
    stored = [plugin.encrypt(SEED)]
    for key in [keys[1], keys[0], keys[1], keys[0]]:
        site("alias", "update", alias, key)
        plugin.kill()
        plugin.start()
        stored.append(plugin.encrypt(SEED))
        assert material(stored[-1]["key_id"])[0] == key
    # The killed plugin leaves its socket behind.
    plugin.kill()
    plugin.start()
    assert plugin.key_id() == stored[-1]["key_id"]
    for lose in [plugin.state.unlink, lambda: plugin.state.write_text("")]:
        plugin.kill()
        lose()
        plugin.start()
        stored.append(plugin.encrypt(SEED))
    assert len({one["key_id"] for one in stored}) == 7
    assert [plugin.decrypt(one) for one in stored] == [SEED] * 7


@pytest.mark.parametrize("in_place", [True, False])
def test_no_key_id_comes_back_with_a_backup_of_the_state(site, in_place):
    alias = f"alias/{uuid.uuid4()}"
    first, second = site.key("--alias", alias), site.key()
    plugin = site.plugin(alias)
    stored = plugin.encrypt(SEED)
    backup = shutil.copy2(plugin.state, site.directory())
    # Not every file system dates its files. While this one is open, no other gets its inode.
    site.stack.enter_context(plugin.state.open())
    site("alias", "update", alias, second)
    plugin.key_id(other_than=stored["key_id"])
    plugin.kill()
    site("alias", "update", alias, first)
    if not in_place:
        plugin.state.unlink()
    shutil.copy2(backup, plugin.state)
    assert "belongs to the cluster kubernetes" in refusal(plugin, "--cluster", "other")
    plugin.start()
    after = plugin.key_id()
    assert material(after) == material(stored["key_id"]) and after != stored["key_id"]
    assert "the state file is a copy" in plugin.log.read_text()
    plugin.kill()
    plugin.start()
    assert (plugin.key_id(), plugin.decrypt(stored)) == (after, SEED)


def test_no_key_id_comes_back_with_a_snapshot(binary):
    with Regions(binary, names=[REGION]) as regions, contextlib.ExitStack() as stack:
        site = Site(regions, stack)
        key, snapshot, node = site.key(), site.directory() / "snapshot", regions.data / REGION / "node-1"
        plugin = site.plugin(key)
        before = plugin.encrypt(SEED)
        site("snapshot", "save", snapshot)
        site("key", "rotate", key)
        lost = plugin.encrypt(SEED)
        regions._stop()
        shutil.rmtree(node / "data")
        site("snapshot", "restore", snapshot, "--config", node / "keyward.toml")
        regions._start()
        after = plugin.key_id(other_than=lost["key_id"])
        assert material(after) == material(before["key_id"]) and after != before["key_id"]
        assert (plugin.decrypt(before), plugin.decrypt(lost)) == (SEED, INVALID)


def test_the_state_keeps_the_key_id_in_any_encoding_but_not_for_another_cluster(site):
    plugin = site.plugin(site.key())
    key_id, state = plugin.key_id(), plugin.state.read_text()
    for encoding in ["utf-8-sig", "utf-16"]:
        plugin.kill()
        plugin.state.write_text(state, encoding=encoding)
        plugin.start()
        assert plugin.key_id() == key_id
    plugin.kill()
    assert "belongs to the cluster kubernetes" in refusal(plugin, "--cluster", "other")


def test_errors_name_their_fix(site):
    key = site.key()
    other = site.plugin(key, "--cluster=other")
    assert "another --cluster than other" in other.call("Decrypt", **site.plugin(key).encrypt(SEED)).details()
    site.plugin(key, "--cluster=other", files=site.user(least_policy(key))[1]).wait_unhealthy("cluster = other")
    site.plugin(site.key("--spec=RSA_2048", "--usage=ENCRYPT_DECRYPT")).wait_unhealthy("needs a symmetric")
    assert "alias/NAME" in refusal(site.prepare("kubernetes"))
    unstarted = site.prepare(key)
    assert "the same file" in refusal(unstarted, "--state", unstarted.socket)


def test_a_fallback_that_could_not_serve_shows_before_an_outage(site):
    key, (missing, moved) = site.replicated_key(), (f"alias/{uuid.uuid4()}" for _ in range(2))
    for alias in [missing, moved]:
        site("alias", "create", alias, key)
    site("alias", "create", moved, site.replicated_key(), region=OTHER_REGION)
    for name, is_healthy, line in [
        (key, 1, "a fallback can serve"),
        (missing, 0, "is not found"),
        (moved, 0, "there: point it to"),
        (site.key(), 0, "omit --fallback"),
    ]:
        plugin = site.plugin(name, "--observe=127.0.0.1:0", *site.fallback())
        wait_until(lambda plugin=plugin, line=line: line in plugin.log.read_text())
        assert f'keyward_kubernetes_fallback_healthy{{fallback="1"}} {is_healthy}' in get(plugin, "/metrics")[1]
        assert plugin.decrypt(plugin.encrypt(SEED)) == SEED


def test_a_key_id_that_is_not_on_disk_is_not_issued(site):
    key = site.key()
    plugin = site.plugin(key)
    stored = plugin.encrypt(SEED)
    plugin.state.unlink()
    plugin.state.mkdir()
    site("key", "rotate", key)
    plugin.wait_unhealthy("cannot write")
    assert plugin.decrypt(stored) == SEED
    plugin.state.rmdir()
    assert material(plugin.key_id()) != material(stored["key_id"])


def test_a_slow_disk_delays_a_new_key_id_but_no_decrypt(site):
    key, disk = site.key(), site.directory()
    plugin = site.prepare(key)
    plugin.env["LD_PRELOAD"] = slow_disk(disk)
    stored = site.start(plugin).encrypt(SEED)
    (disk / "hold").touch()
    site("key", "rotate", key)

    def write_and_give_up():
        call = plugin.stub.Encrypt.future(messages.EncryptRequest(plaintext=SEED))
        wait_until(lambda: call.done() or (disk / "held").exists())
        return call.cancel()

    wait_until(write_and_give_up)
    assert plugin.decrypt(stored) == SEED
    (disk / "hold").unlink()
    new = plugin.key_id(other_than=stored["key_id"])
    assert new in plugin.state.read_text() and plugin.log.read_text().count("issued a new key_id") == 2


def test_the_log_explains_why_a_path_as_authority_is_rejected(site):
    plugin = site.plugin(site.key())
    assert plugin.decrypt(plugin.encrypt(SEED), key_id="") == INVALID
    assert ":authority" not in plugin.log.read_text()
    start = time.monotonic()
    with grpc.insecure_channel(f"unix://{plugin.socket}", [("grpc.default_authority", str(plugin.socket))]) as channel:
        for _ in range(50):
            with pytest.raises(grpc.RpcError, match="RST_STREAM"):
                services.KeyManagementServiceStub(channel).Status(messages.StatusRequest(), timeout=TIMEOUT_SECONDS)
    lines = wait_until(lambda: plugin.log.read_text().count(":authority: use Kubernetes 1.32 or later"))
    assert lines <= time.monotonic() - start + 2


def test_foreign_and_oversized_input_is_rejected(site):
    key, other_key = site.key(), site.key()
    plugin = site.plugin(key)
    stored, of_other_key = plugin.encrypt(SEED), site.plugin(other_key).encrypt(SEED)
    key_id, ciphertext = stored["key_id"], stored["ciphertext"]
    changes = [
        *({"key_id": one} for one in ["", key, "x" * 2000, key_id.upper(), key_id + "1", of_other_key["key_id"]]),
        *({"ciphertext": one} for one in [b"", b"1", ciphertext[:50], ciphertext[:-1], ciphertext + bytes(1000)]),
        {"ciphertext": ciphertext[:-16] + bytes(16)},
        {"ciphertext": of_other_key["ciphertext"]},
        {"ciphertext": site.plugin(key, "--cluster=other").encrypt(SEED)["ciphertext"]},
        {"ciphertext": site.blob(key)},
        {"ciphertext": site.blob(key, "kubernetes:cluster=kubernetes")},
        {"ciphertext": site.blob(other_key, "kubernetes:cluster=kubernetes", f"kubernetes:key-id={key_id}")},
        {"ciphertext": b"1" + site.blob(key), "key_id": key},
        {"annotations": {"other.example.com": bytes(32_000)}},
    ]
    assert [plugin.decrypt(stored, **change) for change in changes] == [INVALID] * len(changes)
    assert plugin.decrypt(stored, ciphertext=bytes(1 << 20)) == "OUT_OF_RANGE"
    assert [plugin.call("Encrypt", plaintext=bytes(size)).code().name for size in [0, 943]] == [INVALID] * 2
    assert len(plugin.encrypt(bytes(942))["ciphertext"]) == 1024
    assert (plugin.decrypt(stored), plugin.key_id()) == (SEED, key_id)


def test_data_of_the_plugin_of_aws_decrypts_with_its_key_and_context_only(site):
    alias = f"alias/{uuid.uuid4()}"
    key, former, foreign = site.key("--alias", alias), site.key(), site.key()
    options = ["--aws-key-id", alias, "--aws-key-id", f"{alias}={former}"]
    plain, with_context = site.plugin(key, *options), site.plugin(key, *options, "--aws-encryption-context=a=b,c=d")

    def written(*arguments):
        return {"key_id": alias, "ciphertext": b"1" + site.blob(*arguments)}

    assert [plain.decrypt(written(one)) for one in [key, former, foreign]] == [SEED, SEED, INVALID]
    assert [one.decrypt(written(key, "a=b", "c=d")) for one in [with_context, plain]] == [SEED, INVALID]
    assert with_context.decrypt(written(key)) == INVALID
    assert [plain.decrypt(written(key), ciphertext=prefix + site.blob(key)) for prefix in [b"", b"2"]] == [INVALID] * 2
    assert "--aws-key-id" in plain.call("Decrypt", **written(key) | {"key_id": key}).details()


def test_status_shows_a_disabled_key_and_a_missing_permission(site):
    key = site.key()

    def only(*actions):
        statement = {"Effect": "Allow", "Action": actions, "Resource": "*"}
        return json.dumps({"Version": "2012-10-17", "Statement": [statement]})

    user, files = site.user(only("kms:Encrypt", "kms:Decrypt"))
    plugin = site.plugin(key, files=files)
    stored = plugin.encrypt(SEED)
    site("key", "disable", key, "--this-region")
    assert plugin.decrypt(stored) == plugin.call("Encrypt", plaintext=SEED).code().name == "FAILED_PRECONDITION"
    plugin.wait_unhealthy("DisabledException")
    site("key", "enable", key)
    site.allow(user, only("kms:Encrypt"))
    assert plugin.decrypt(stored) == "PERMISSION_DENIED"
    plugin.wait_unhealthy("kms:Decrypt")
    site.allow(user, only("kms:Encrypt", "kms:Decrypt"))
    assert plugin.key_id() == stored["key_id"]


def test_status_tests_the_key_at_most_once_a_second(site):
    key, start = site.key(), time.monotonic()
    plugin = site.plugin(key)
    assert len({plugin.key_id() for _ in range(300)}) == 1
    plugin.kill()
    seconds = time.monotonic() - start
    # A test that times out is repeated once.
    assert 1 <= wait_until(lambda: site.regions.kms_calls(key)) <= 4 * (seconds + 3)


def test_it_starts_and_lives_while_keyward_is_down(site):
    node = site.proxy("down")
    plugin = site.plugin(site.key(), "--observe=127.0.0.1:0", nodes=[node])
    plugin.wait_unhealthy(node.endpoint)
    assert plugin.attempt("Encrypt", plaintext=SEED).code().name == "UNAVAILABLE"
    assert [get(plugin, path)[0] for path in ["/livez", "/readyz", "/other"]] == [200, 503, 404]
    metrics = get(plugin, "/metrics")[1].splitlines()
    assert "keyward_kubernetes_healthy 0" in metrics
    assert 'keyward_kubernetes_calls_total{method="Encrypt",code="Unavailable"} 1' in metrics
    node.mode = "up"
    wait_until(lambda: get(plugin, "/readyz")[0] == 200 and "_healthy 1" in get(plugin, "/metrics")[1])


def test_frozen_nodes_and_a_frozen_region_fit_into_the_timeout_of_the_api_server(site):
    key, nodes = site.replicated_key(), [site.proxy() for _ in range(3)]
    arn = f"arn:aws:kms:{REGION}:{ACCOUNT}:key/{key}"
    plugin = site.plugin(arn, *site.fallback(), nodes=nodes)
    stored = plugin.encrypt(SEED)
    for node in nodes:
        node.mode = "frozen"
    # A timeout at each node in turn would take longer, however often the call is repeated.
    wait_until(lambda: getattr(plugin.attempt("Decrypt", timeout=3, **stored), "plaintext", None) == SEED)
    there = plugin.encrypt(SEED)
    assert there["key_id"] == stored["key_id"]
    # Only the last node of the first Region can serve now.
    site("key", "disable", key, "--this-region", region=OTHER_REGION)
    nodes[0].mode, nodes[2].mode = "down", "up"
    assert plugin.decrypt(there) == SEED


def test_a_fallback_overrules_no_disabled_key_and_serves_no_key_of_its_own(site):
    key, alias, node = site.replicated_key(), f"alias/{uuid.uuid4()}", site.proxy()
    site("alias", "create", alias, key)
    site("key", "create", "--alias", alias, region=OTHER_REGION)
    plugin = site.plugin(alias, *site.fallback(), nodes=[node])
    stored = plugin.encrypt(SEED)
    site("key", "disable", key, "--this-region")
    # On a busy machine, the fallback can be faster.
    wait_until(lambda: plugin.decrypt(stored) == "FAILED_PRECONDITION")
    node.mode = "down"
    plugin.wait_unhealthy("is not a multi-Region key")


def test_a_replica_that_is_behind_does_not_take_the_key_id_back(site):
    key, alias, node = site.replicated_key(), f"alias/{uuid.uuid4()}", site.proxy()
    newer = site.replicated_key()
    site("alias", "create", alias, key, region=OTHER_REGION)
    site("alias", "create", alias, newer)
    plugin = site.plugin(alias, *site.fallback(), nodes=[node])
    wait_until(lambda: newer in plugin.key_id())
    stored = plugin.encrypt(SEED)
    node.mode = "down"
    wait_until(lambda: "does not encrypt with the key material" in plugin.attempt("Encrypt", plaintext=SEED).details())
    assert (plugin.key_id(), plugin.decrypt(stored)) == (stored["key_id"], SEED)
    site("alias", "update", alias, newer, region=OTHER_REGION)
    assert plugin.encrypt(SEED)["key_id"] == stored["key_id"]


def test_it_renews_the_certificate_of_each_region_and_calls_with_the_new_one(site):
    key, endpoints = site.key(), {name: env["KEYWARD_ENDPOINTS"] for name, env in site.regions.env.items()}
    files = {region: site.user(least_policy(key), region)[1] for region in endpoints}
    for region, (ca, certificate, private_key) in files.items():
        options = ["--endpoint", endpoints[region], "--ca", ca, "--cert", certificate, "--key", private_key]
        run(site.regions.binary, "certificate", "renew", "--force", "--valid=3600", *options, env={})

    def serials():
        return [x509.load_pem_x509_certificate(one[1].read_bytes()).serial_number for one in files.values()]

    old = serials()
    plugin = site.prepare(key, "--fallback", endpoints[OTHER_REGION], *files[OTHER_REGION], files=files[REGION])
    plugin.env["LD_PRELOAD"] = shifted_clock(site.directory(), minutes=45)
    site.start(plugin)
    wait_until(lambda: not set(old) & set(serials()))

    def used():
        assert plugin.decrypt(plugin.encrypt(SEED)) == SEED
        records = site.regions.keyward("audit", "query", "--key-id", key, "--event=Decrypt", "--output=json")
        return {int(serial, 16) for serial in re.findall(r'"certificateSerial": ?"(\w+)"', records)}

    wait_until(lambda: serials()[0] in used())


def test_a_fallback_can_share_the_certificate_that_the_first_region_renews(site):
    key, node = site.replicated_key(), site.proxy()
    files = site.user(least_policy(key))[1]
    plugin = site.prepare(key, *site.fallback()[:3], *files[1:], files=files, nodes=[node])
    run(site.regions.binary, "certificate", "renew", "--force", "--valid=3600", env=plugin.env)
    plugin.env["LD_PRELOAD"] = shifted_clock(site.directory(), minutes=45)
    site.start(plugin)
    wait_until(lambda: "renewed the certificate fallback=0" in plugin.log.read_text())
    stored = plugin.encrypt(SEED)
    node.mode = "down"
    wait_until(lambda: plugin.decrypt(stored) == SEED)
    assert "renew it where it was issued" not in plugin.log.read_text()


def test_it_waits_for_a_valid_certificate(site):
    key = site.key()
    files = site.user(least_policy(key))[1]
    valid, plugin = files[1].read_bytes(), site.prepare(key, "--no-renew", files=files)
    run(site.regions.binary, "certificate", "renew", "--force", "--valid=20", env=plugin.env)
    plugin.env["LD_PRELOAD"] = shifted_clock(site.directory(), minutes=5)
    site.start(plugin).wait_unhealthy("keyward principal renew")
    files[1].write_bytes(valid)
    assert key in plugin.key_id()


def test_the_uid_reaches_the_audit_trail_and_the_seed_no_log(site):
    key = site.key()
    plugin = site.plugin(key)
    stored = plugin.encrypt(SEED)
    assert plugin.decrypt(stored, uid='1234-abcd\n"é' + "x" * 9000) == SEED
    assert plugin.decrypt(stored, uid="bad\nuid", key_id="") == INVALID
    agent = "uid/1234-abcd___" + "x" * 52 + " "
    wait_until(lambda: agent in site.regions.keyward("audit", "query", "--key-id", key, "--output=json"))
    wait_until(lambda: plugin.decrypt(stored, uid="bad\nuid", key_id="") and "bad_uid" in plugin.log.read_text())
    written = plugin.log.read_text() + plugin.state.read_text()
    assert not any(text in written for text in [SEED.decode(), SEED.hex(), base64.b64encode(SEED).decode()])


def test_the_socket_is_private_and_replaces_nothing_that_is_in_use(site):
    key = site.key()
    plugin, second = site.plugin(key), site.prepare(key)
    assert stat.S_IMODE(plugin.socket.stat().st_mode) == 0o600
    assert "another plugin uses" in refusal(second, "--socket", plugin.socket)
    assert "another plugin uses" in refusal(second, "--state", plugin.state)
    with socket.socket(socket.AF_UNIX) as other:
        other.bind(str(second.socket))
        other.listen()
        assert "another program listens" in refusal(second)
    file, link = second.socket.with_name("file"), second.socket.with_name("link")
    file.write_text("precious")
    link.symlink_to(second.socket)
    for path in [file, link]:
        assert "is not a socket" in refusal(second, "--socket", path)
    assert "is not a state file" in refusal(second, "--state", file)
    assert file.read_text() == "precious" and link.is_symlink()
    assert "at most 107" in refusal(second, "--socket", second.socket.with_name("x" * 108))
    assert "give only the path" in refusal(second, "--socket", f"unix://{second.socket}")
    assert "a directory that the plugin may write to" in refusal(second, "--socket", second.socket / "missing")
    files = [second.env[f"KEYWARD_{name}"] for name in ["CA", "CERT", "KEY"]]
    assert "its own CA file" in refusal(second, "--fallback", "localhost:1", *files)
    assert "not an endpoint" in refusal(second, "--fallback", "", *site.credentials())
    assert key in plugin.key_id()


def test_connections_and_calls_are_limited_and_a_stop_finishes_calls(site):
    plugin = site.plugin(site.key())
    stored, proceed = plugin.encrypt(SEED), threading.Event()
    site.stack.callback(proceed.set)
    with contextlib.ExitStack() as stack:
        greetings = []
        for _ in range(32):
            connection = stack.enter_context(socket.socket(socket.AF_UNIX))
            connection.connect(str(plugin.socket))
            greetings.append(bool(connection.recv(1)))
        assert greetings == [True] * 31 + [False]

    def late_request():
        proceed.wait()
        yield messages.DecryptRequest(**stored).SerializeToString()

    channels = [site.stack.enter_context(grpc.insecure_channel(f"unix://{plugin.socket}", CHANNEL)) for _ in range(3)]
    methods = [channel.stream_unary("/v2.KeyManagementService/Decrypt") for channel in channels]
    calls = [method.future(late_request(), wait_for_ready=True) for method in methods for _ in range(86)]
    wait_until(lambda: any(call.done() and call.code().name == "RESOURCE_EXHAUSTED" for call in calls))
    plugin.process.terminate()
    wait_until(lambda: not plugin.socket.exists())
    proceed.set()
    assert any(call.exception() is None and SEED in call.result() for call in calls)
    assert plugin.process.wait(TIMEOUT_SECONDS) == 0


def test_the_static_pod_serves_the_socket_of_the_encryption_configuration(site):
    pod, configuration = (yaml.safe_load((DEPLOY / name).read_text()) for name in ["pod.yaml", "encryption.yaml"])
    container = pod["spec"]["containers"][0]
    command, *arguments = container["args"]
    options, mount = dict(one.split("=") for one in arguments), container["volumeMounts"][0]["mountPath"]
    assert container["image"] == "keyward:" + run(site.regions.binary, "--version").split()[1]
    assert configuration["resources"][0]["providers"][0]["kms"]["endpoint"] == f"unix://{options['--socket']}"
    unit = (ROOT / "deploy/keyward-kubernetes-plugin.service").read_text()
    assert all(f"={options[name]}\n" in unit for name in ["--socket", "--state", "--ca", "--cert", "--key"])

    key = site.key("--alias", options["--key-id"])
    directory = site.user(least_policy(key))[1][1].parent
    (directory / "socket").mkdir()
    changes = {"--endpoint": site.regions.env[REGION]["KEYWARD_ENDPOINTS"], "--observe": "127.0.0.1:0"}
    plugin = Plugin(site.regions.binary, directory, {}, [])
    plugin.command[1:] = [command, *(f"{k}={v.replace(mount, str(directory))}" for k, v in (options | changes).items())]
    plugin.socket = options["--socket"].replace(mount, str(directory))
    assert site.start(plugin).decrypt(plugin.encrypt(SEED)) == SEED
    for probe in (container[kind]["httpGet"] for kind in ["livenessProbe", "readinessProbe"]):
        assert f"{probe['host']}:{probe['port']}" == options["--observe"]
        wait_until(lambda path=probe["path"]: get(plugin, path)[0] == 200)


@pytest.mark.integration
def test_kubernetes_accepts_the_static_pod(tmp_path):
    with contextlib.ExitStack() as stack:
        plane, pod = ControlPlane(tmp_path, stack, controllers=None), yaml.safe_load((DEPLOY / "pod.yaml").read_text())
        plane.call("api/v1/namespaces/kube-system/serviceaccounts", {"metadata": {"name": "default"}})
        status, body = plane.call("api/v1/namespaces/kube-system/pods?fieldValidation=Strict&dryRun=All", pod)
        assert status == 201, body
