"""A root with a key in another key service (docs/operate/roots.md#a-root-in-another-key-service). That service is a second Region."""

import base64
import contextlib
import http.server
import json
import shutil
import threading

import pytest
from botocore.exceptions import ClientError
from issuer import AUDIENCE, Issuer, certificates
from parity.access import allow, policy
from root_support import USER, open_site, value_in, write_secret
from support import ACCOUNT, OTHER_REGION, REGION, Regions, wait_until
from test_access_commands import Person
from web_identity_support import web_trust

KIND = "awskms:"
CYCLE = "this Region needs itself to start"
LAST_ROOT = "is the last root of node 1 that works without this Region"


@pytest.fixture(scope="module")
def site(binary, module_directory):
    with open_site(binary, module_directory("kms")) as site:
        yield site


@pytest.fixture(scope="module")
def service(site):
    return site.machine(region=OTHER_REGION).initialize()


@pytest.fixture(scope="module")
def shared_node(site):
    return site.machine().initialize()


@pytest.fixture
def node(shared_node):
    """A node with a root in a file. It loses the roots that a test adds."""
    yield shared_node
    for root in shared_node("root list")["Roots"]:
        if root["Root"].startswith(KIND):
            shared_node(f"root remove 1 {root['Root']}")


def profile(key):
    return f"[default]\naws_access_key_id = {key['AccessKeyId']}\naws_secret_access_key = {key['SecretAccessKey']}\n"


def options(service, path, **changes):
    """Returns the options of a root with a new key. An option that is None is left out."""
    found = {
        "path": path,
        "key_arn": service.new_key(),
        "kms_endpoint": service.url,
        "ca_file": service.ca,
        "credentials_file": write_secret(service.directory / "credentials", profile(service.access_key)),
    }
    return {name: value for name, value in (found | changes).items() if value is not None}


def flags(root):
    return "aws-kms " + " ".join(f"--{name.replace('_', '-')} {value}" for name, value in root.items())


def add(root):
    return f"root add 1 {flags(root)}"


def warning(node):
    result = node.run("root status")
    return result.stderr if "only root" in result.stderr else ""


def test_a_service_that_throttles_and_is_slow_is_a_healthy_root(binary, site, tmp_path):
    with Regions(binary, names=[OTHER_REGION]) as regions:
        env, node = regions.env[OTHER_REGION], site.machine().initialize()
        service, key = (
            Person(regions, env),
            {"AccessKeyId": env["AWS_ACCESS_KEY_ID"], "SecretAccessKey": env["AWS_SECRET_ACCESS_KEY"]},
        )
        root = {
            "path": tmp_path / "root",
            "key_arn": service("key create")["Arn"],
            "kms_endpoint": env["AWS_ENDPOINT_URL_KMS"],
            "credentials_file": write_secret(tmp_path / "credentials", profile(key)),
        }
        service("fault add --error ThrottlingException --count 2")
        node(add(root))
        service("fault add --delay 1100ms")
        node.restart()
        node.wait_for(KIND, "healthy")
        node.kill()


def test_a_region_starts_unattended_while_its_key_is_usable(site, service):
    root = {"provider": "aws-kms"} | options(service, "root.kms", credentials_file=None)
    node = site.machine(root, hsm={"root_grace_seconds": 1})
    assert "the environment has no credentials" in node.fails("cluster init --keys-may-be-lost --operator-out .")
    node.variables = {
        "AWS_ACCESS_KEY_ID": service.access_key["AccessKeyId"],
        "AWS_SECRET_ACCESS_KEY": service.access_key["SecretAccessKey"],
    }
    node.initialize().restart()
    assert node.decrypts() and not warning(node)

    service.kms.disable_key(KeyId=root["key_arn"])
    node.wait_for(KIND, "failing", "DisabledException: enable the key")
    wait_until(lambda: "this node uses no keys" in node.log.read_text())
    with pytest.raises(ClientError, match="KeyUnavailableException"):
        node.decrypts()
    service.kms.enable_key(KeyId=root["key_arn"])
    node.wait_for(KIND, "healthy")
    assert node.decrypts()

    service.kill()
    assert "no connection" in node.fails_to_start()
    service.start()
    node.start()
    assert node.decrypts()

    # Another node uses the same key, for a root of its own.
    second = site.machine(root)
    second.variables = node.variables
    second("cluster join", stdin=node("cluster invite")["Token"])
    assert value_in(second.directory / "root.kms", "root") != value_in(node.directory / "root.kms", "root")

    # A snapshot needs both the key and the root's file.
    node("snapshot save snapshot")
    node.kill()
    shutil.rmtree(node.directory / "data")
    service.kms.disable_key(KeyId=root["key_arn"])
    assert "DisabledException" in node.fails("snapshot restore snapshot")
    service.kms.enable_key(KeyId=root["key_arn"])
    kept = (node.directory / "root.kms").rename(node.directory / "kept")
    assert "root.kms does not exist" in node.fails("snapshot restore snapshot")
    kept.rename(node.directory / "root.kms")
    node("snapshot restore snapshot")
    node.start()
    assert node.decrypts()
    node.kill()


def test_a_root_whose_region_is_down_at_the_start_is_opened_later(node, service, tmp_path):
    node(add(options(service, tmp_path / "root")))
    service.kill()
    node.wait_for(KIND, "failing", "check the URL")
    node.restart()
    assert node.root(KIND)["Health"] == "absent" and node.decrypts()
    service.start()
    node.wait_for(KIND, "healthy")


def test_an_alias_that_moves_leaves_the_root_with_its_key(node, service, tmp_path):
    first, second = service.new_key(), service.new_key()
    service.kms.create_alias(AliasName="alias/root", TargetKeyId=first)
    root = options(service, tmp_path / "root", key_arn=f"arn:aws:kms:{OTHER_REGION}:{ACCOUNT}:alias/root")
    node(add(root))
    service.kms.update_alias(AliasName="alias/root", TargetKeyId=second)
    service.kms.disable_key(KeyId=second)
    service.kms.rotate_key_on_demand(KeyId=first)
    root["path"] = shutil.copy(root["path"], tmp_path / "copy")
    assert "already has root" in node.fails(add(root))
    assert f"belongs to the key {first}" in node.fails(add(root | {"key_arn": second}))
    service.kms.disable_key(KeyId=first)
    node.wait_for(KIND, "failing", "DisabledException")


def test_credentials_are_replaced_without_a_restart(node, service, tmp_path):
    old = service(f"access-key create {USER}")
    file = write_secret(tmp_path / "credentials", profile(old))
    node(add(options(service, tmp_path / "root", credentials_file=file)))
    service(f"access-key delete {old['AccessKeyId']}")
    node.wait_for(KIND, "failing", "check the credentials")
    write_secret(file, profile(service.access_key))
    node.wait_for(KIND, "healthy")
    stored = (node.log, node.directory / "data/roots.toml", tmp_path / "root")
    assert not [
        path for path in stored for key in (old, service.access_key) if key["SecretAccessKey"] in path.read_text()
    ]


def test_a_web_identity_needs_only_encrypt_and_decrypt_for_its_roots(node, service, tmp_path):
    with Issuer(tmp_path) as issuer:
        (tmp_path / "keys").write_text(issuer.jwks())
        (tmp_path / "trust").write_text(web_trust(issuer.provider_arn(ACCOUNT)))
        only_roots = {"kms:EncryptionContext:keyward:root": f"{KIND}*"}
        (tmp_path / "policy").write_text(policy(allow(["kms:Encrypt", "kms:Decrypt"], StringLike=only_roots)))
        service(
            f"oidc-provider create {issuer.url} --client-id {AUDIENCE} --keys-file {tmp_path}/keys --account {ACCOUNT}"
        )
        service(f"role create root --trust {tmp_path}/trust --account {ACCOUNT}")
        token, role = tmp_path / "token", f"arn:aws:iam::{ACCOUNT}:role/root"
        root = options(service, tmp_path / "root", credentials_file=None, assume_role=role, token_file=token)
        write_secret(token, "a password")
        assert "not a JSON Web Token" in node.fails(add(root))
        write_secret(token, issuer.token(aud="another"))
        assert "no session (400 InvalidIdentityToken)" in node.fails(add(root))
        write_secret(token, issuer.token())
        assert "allow the caller kms:Encrypt and kms:Decrypt" in node.fails(add(root))
        service(f"policy put root role/root {tmp_path}/policy --account {ACCOUNT}")
        node(add(root))
        node.wait_for(KIND, "healthy")


def test_bad_options_name_the_fix_and_leave_no_file(node, service, tmp_path):
    (tmp_path / "ca.pem").write_bytes(certificates("127.0.0.1")[0])
    wrong = write_secret(tmp_path / "wrong", profile(service.access_key | {"SecretAccessKey": "x" * 40}))
    exposed = write_secret(tmp_path / "exposed", profile(service.access_key))
    exposed.chmod(0o644)
    root = options(service, tmp_path / "root")
    for changes, words in [
        ({"ca_file": tmp_path / "ca.pem"}, "its certificate is not trusted"),
        ({"credentials_file": wrong}, "check the secret of the credentials"),
        ({"credentials_file": exposed}, "chmod 600"),
        ({"credentials_file": write_secret(tmp_path / "empty", "[other]\n")}, "profile with AWS_PROFILE"),
        ({"key_arn": f"arn:aws:kms:{REGION}:{ACCOUNT}:alias/root"}, "serves the Region in key_arn"),
        ({"credentials_file": write_secret(tmp_path / "run", "credential_process = /bin/true\n")}, "runs no program"),
        ({"key_arn": "alias/root"}, "must be the ARN of a key or an alias"),
        ({"key_arn": f"arn:aws:kms:{OTHER_REGION}:{ACCOUNT}:alias/missing"}, "check key_arn"),
        ({"key_arn": service.new_key(KeySpec="HMAC_256", KeyUsage="GENERATE_VERIFY_MAC")}, "choose a symmetric"),
        ({"kms_endpoint": service.url + "/path"}, "kms_endpoint must be https://HOST[:PORT]"),
    ]:
        assert words in node.fails(add(root | changes)), changes
    assert not root["path"].exists()


@contextlib.contextmanager
def faulty_service(respond):
    """Yields the URL of a server whose status and body come from `respond`. With None, it stays silent."""
    ended = threading.Event()

    class Handler(http.server.BaseHTTPRequestHandler):
        def do_POST(self):
            request = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
            if not (response := respond(request, self.headers)):
                ended.wait()
                return
            with contextlib.suppress(OSError):
                self.send_response(response[0])
                self.end_headers()
                self.wfile.write(json.dumps(response[1]).encode())

        def log_message(self, *_):
            pass

    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.02,), daemon=True).start()
        try:
            yield f"http://127.0.0.1:{server.server_port}"
        finally:
            ended.set()
            server.shutdown()


def test_a_service_that_responds_wrongly_gets_no_root(node, service, tmp_path):
    file = write_secret(tmp_path / "credentials", profile(service.access_key) + "aws_session_token = sesame\n")
    root, other = options(service, tmp_path / "root", credentials_file=file), base64.b64encode(b"other").decode()
    for respond, words in [
        (lambda call, _: (200, {"KeyId": call["KeyId"], "CiphertextBlob": other, "Plaintext": other}), "is faulty"),
        (lambda call, _: (200, {"KeyId": call["KeyId"] + "0", "CiphertextBlob": other}), "not that of a key service"),
        (lambda *_: (200, "x" * 40_000), "no valid response"),
        (lambda *_: (302, ""), "HTTP status 302"),
        (lambda _, headers: (400, {"__type": "a#Odd", "message": headers["x-amz-security-token"]}), "([secret])"),
    ]:
        with faulty_service(respond) as url:
            assert words in node.fails(add(root | {"kms_endpoint": url}))
    with faulty_service(lambda *_: None) as url:
        assert "no response within 1 s" in node.fails(add(root | {"kms_endpoint": url, "timeout_seconds": 1}))
    assert not root["path"].exists()


def test_regions_that_are_each_others_only_root_are_warned(site):
    west, east = (site.machine(region=region).initialize() for region in (REGION, OTHER_REGION))
    rotated = west.run(f"root rotate 1 {west.root('file:')['Root']} {flags(options(east, west.directory / 'kms'))}")
    assert (rotated.returncode, rotated.stderr) == (0, "")
    east(add(options(west, east.directory / "kms")))
    assert not warning(west) and not warning(east)

    assert LAST_ROOT in east.fails(f"root remove 1 {east.root('file:')['Root']}")
    key = east.directory / "root.key"
    away = key.rename(east.directory / "away")
    for node, other in [(west, east), (east, west)]:
        words = f"Regions {node.region} and {other.region} are each other's only root"
        wait_until(lambda node=node, words=words: words in warning(node) and CYCLE in node.log.read_text())
        assert words in node.run("diagnose").stdout
    west.restart()
    wait_until(lambda: CYCLE in west.log.read_text())

    away.rename(key)
    wait_until(lambda: not warning(west) and not warning(east))
    wait_until(lambda: "no longer needs itself" in west.log.read_text())
    west.kill()
    east.kill()


def test_the_last_root_that_works_without_the_region_stays(site):
    node = site.machine().initialize()
    file, own = node.root("file:")["Root"], options(node, node.directory / "kms")
    assert LAST_ROOT in node.fails(f"root rotate 1 {file} {flags(own)}")
    assert LAST_ROOT in node.fails(f"root remove 1 {file}")
    node.restart()
    assert node.decrypts()

    node(f"root rotate 1 {file} file --path {node.directory}/second.key")
    node(f"root remove 1 {node.root('awskms:')['Root']}")
    node.restart()
    assert node.decrypts()


def test_a_root_that_does_not_work_hides_no_cycle(site):
    node = site.machine().initialize()
    node(add(options(node, node.directory / "kms")))
    assert not warning(node)
    key = node.directory / "root.key"
    away = key.rename(node.directory / "away")
    node.wait_for("file:", "failing")
    assert f"Region {REGION} is its own only root" in warning(node)
    away.rename(key)
    wait_until(lambda: not warning(node))
    node.kill()


def test_a_region_is_its_own_root_only_if_no_majority_has_another(site):
    first = site.machine().initialize()
    root = options(first, first.directory / "kms")
    others = [site.machine() for _ in range(2)]
    for other in others:
        other("cluster join", stdin=first("cluster invite")["Token"])
        other.operator = first.directory
        other.start()
    wait_until(lambda: [node["Role"] for node in first("cluster status")["Nodes"]] == ["voter"] * 3)

    assert "belongs to node 1" in first.fails(f"root add 2 file --path {first.directory}/root.key")
    assert len(first("root list")["Roots"]) == 3

    def lose_file_root(number, machine):
        first(f"root add {number} {flags(root | {'path': machine.directory / 'kms'})}")
        (machine.directory / "root.key").unlink()
        wait_until(lambda: (number, "failing") in [(it["Node"], it["Health"]) for it in first("root list")["Roots"]])
        return warning(first)

    assert not lose_file_root(2, others[0])
    assert f"Region {REGION} is its own only root" in lose_file_root(3, others[1])
    wait_until(lambda: CYCLE in first.log.read_text())
