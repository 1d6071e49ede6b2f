"""Where Keyward finds AWS credentials (docs/reference/aws-credentials.md). botocore is the oracle."""

import contextlib
import datetime
import hashlib
import http.server
import json
import os
import random
import re
import subprocess
import threading
import urllib.parse
from unittest import mock

import botocore.exceptions
import botocore.session
import pytest
from backup_support import Job
from mock_s3 import element, mock_s3
from parity.access import allow, policy, trust
from support import ACCOUNT, REGION, wait_until

ROLE = f"arn:aws:iam::{ACCOUNT}:role/"
SECRET = "hunter2hunter2"


class Handler(http.server.BaseHTTPRequestHandler):
    """STS, whose keys are named after all that it was asked, and a store that only notes who calls."""

    def signer(self):
        found = re.search(r"Credential=([^/]*)/", self.headers.get("Authorization", ""))
        return found and (found[1], self.headers.get("X-Amz-Security-Token"))

    def respond(self, status, body):
        self.send_response(status)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body.encode())

    def do_POST(self):
        form = dict(urllib.parse.parse_qsl(self.rfile.read(int(self.headers["Content-Length"])).decode()))
        name = form["RoleSessionName"] if form["RoleSessionName"].startswith("named") else None
        asked = [self.signer(), form.get("WebIdentityToken"), form["RoleArn"], form.get("ExternalId"), name]
        key = "ASIA" + hashlib.sha256(repr(asked).encode()).hexdigest()[:16].upper()
        end = datetime.datetime.now(datetime.UTC) + datetime.timedelta(seconds=self.server.seconds)
        self.server.ends[key] = end.timestamp()
        keys = element(
            "Credentials", AccessKeyId=key, SecretAccessKey=SECRET, SessionToken="t", Expiration=end.isoformat()
        )
        self.respond(200, "<{0}Response><{0}Result>{1}</{0}Result></{0}Response>".format(form["Action"], keys))

    def do_GET(self):
        self.server.signers.append(self.signer())
        self.respond(403, element("Error", Code="AccessDenied"))

    do_HEAD = do_GET

    def log_message(self, *_):
        pass


@pytest.fixture
def service():
    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        server.signers, server.ends, server.seconds = [], {}, 3600
        server.url = f"http://127.0.0.1:{server.server_port}"
        threading.Thread(target=server.serve_forever, args=(0.02,), daemon=True).start()
        yield server
        server.shutdown()


def by_keyward(binary, service, env, *options):
    """Returns the key that signs, or None, and the error."""
    service.signers.clear()
    command = [binary, "backup", "list", "--from=s3://bucket", f"--s3-endpoint={service.url}", *options]
    result = subprocess.run(command, env=env, capture_output=True, text=True, check=False)
    assert result.returncode in (1, 2) and SECRET not in result.stderr, result.stderr
    return service.signers[0] if service.signers else None, result.stderr


def by_botocore(env):
    with mock.patch.dict(os.environ, env, clear=True), contextlib.suppress(botocore.exceptions.BotoCoreError):
        if found := botocore.session.Session().get_credentials():
            keys = found.get_frozen_credentials()
            return keys.access_key, keys.token
    return None


def generate(rng, home):
    """Writes AWS's two files, and returns the variables."""
    names, numbers = ["default", "a", "b c"], iter(range(1000))

    def token_file():
        (path := home / f"token{next(numbers)}").write_text(f"eyJ{next(numbers)}.b.c")
        return path

    def key():
        token = [("aws_session_token", f"token{next(numbers)}")] * rng.randrange(2)
        return [("aws_access_key_id", f"AKID{next(numbers)}"), ("aws_secret_access_key", SECRET), *token]

    def process():
        (path := home / f"keys {next(numbers)}").write_text(
            json.dumps({"Version": rng.choice([1, 1, 1, 2]), "AccessKeyId": path.name[5:], "SecretAccessKey": SECRET})
        )
        return [("credential_process", f'/bin/cat "{path}"')]

    def role():
        return [("role_arn", f"{ROLE}r{next(numbers)}")]

    kinds = [
        key,
        key,
        process,
        process,
        lambda: [*role(), ("source_profile", rng.choice([*names, "absent"]))],
        lambda: [*role(), ("source_profile", rng.choice(names)), ("external_id", "outside")],
        lambda: [*role(), ("web_identity_token_file", token_file())],
        lambda: [*role(), ("credential_source", "Environment")],
        lambda: key()[:1],
        lambda: [("role_session_name", f"named{next(numbers)}")],
        lambda: [("region", "eu-west-1"), ("s3", "\n    aws_access_key_id = nested\n    role_arn = nested")],
    ]
    (home / ".aws").mkdir()
    for file, prefix in [("credentials", ""), ("config", "profile ")]:
        text = "# role_arn = a comment\n"
        for name in rng.sample(names, rng.randint(1, 3)):
            quoted = f'"{name}"' if prefix and " " in name else name
            text += "[default]\n" if name == "default" and rng.random() < 0.8 else f"[{prefix}{quoted}]\n"
            settings = dict(pair for kind in rng.sample(kinds, rng.choice([0, 1, 1, 2])) for pair in kind())
            for setting, value in settings.items():
                text += f"{rng.choice([setting, setting.upper()])}{rng.choice(['=', ' = ', ': '])}{value}\n"
        (home / ".aws" / file).write_text(text, newline=rng.choice(["\n", "\r\n"]))
    env = {"HOME": str(home), "AWS_EC2_METADATA_DISABLED": "true", "AWS_DEFAULT_REGION": REGION}
    for chance, more in [
        (0.6, {"AWS_PROFILE": rng.choice(names)}),
        (0.1, {"AWS_DEFAULT_PROFILE": rng.choice(names)}),
        (0.15, {"AWS_WEB_IDENTITY_TOKEN_FILE": str(token_file())}),
        (0.2, {"AWS_ROLE_ARN": ROLE + "of-the-environment"}),
        (0.1, {"AWS_SHARED_CREDENTIALS_FILE": str(home / "absent")}),
    ]:
        env |= more if rng.random() < chance else {}
    if rng.random() < 0.1:
        # With a key in the environment, Keyward reads no file, so it misses no profile.
        env = {name: value for name, value in env.items() if "PROFILE" not in name}
        env |= {name.upper(): value for name, value in key()}
    return env


@pytest.mark.parametrize("seed", range(4))
def test_the_same_key_signs_as_in_botocore(binary, service, tmp_path, seed):
    rng, kinds = random.Random(seed), set()
    for number in range(60):
        (home := tmp_path / str(number)).mkdir()
        env = generate(rng, home) | {"AWS_ENDPOINT_URL_STS": service.url}
        expected, (found, error) = by_botocore(env), by_keyward(binary, service, env)
        files = [path.read_text() for path in sorted(home.glob(".aws/*"))]
        assert found == expected, "\n".join([error, repr(env), *files])
        kinds.add(found and (found[0][:4] if found[0][0] == "A" else "process"))
    assert kinds == {None, "AKID", "ASIA", "process"}


@pytest.mark.parametrize(
    ("line", "words"),
    [
        ("sso_session = company", "sso_session is not supported"),
        ("login_session = someone", "login_session is not supported"),
        (f"mfa_serial = {SECRET}\nrole_arn = {ROLE}r\nsource_profile = default", "mfa_serial is not supported"),
        (f"credential_source = Ec2InstanceMetadata\nrole_arn = {ROLE}r", "no metadata service"),
        (f"credential_process = /bin/sh -c 'echo {SECRET}; echo {SECRET} >&2; exit 3'", "exit status: 3"),
        ("credential_process = /usr/bin/yes", "more than 65536 bytes"),
        ("credential_process\u200b = /bin/true", "U+200B (zero-width space)"),
    ],
)
def test_a_setting_that_cannot_be_followed_is_named_with_its_line(binary, service, tmp_path, line, words):
    (tmp_path / "config").write_text(f"[profile other]\nsso_session = x\n[default]\n{line}\n")
    found, error = by_keyward(binary, service, {"AWS_CONFIG_FILE": str(tmp_path / "config"), "HOME": str(tmp_path)})
    assert found is None and "config: line 4" in error and words in error, error


def test_the_continuous_backup_needs_only_a_web_identity(s3_regions, service, tmp_path):
    job, token, service.seconds = Job(s3_regions, tmp_path), tmp_path / "token", 6
    token.write_text("eyJ0.b.c")
    with mock_s3() as store:
        job.env |= {
            "KEYWARD_BACKUP_STORE": "s3://bucket/eu",
            "KEYWARD_BACKUP_S3_ENDPOINT": f"http://127.0.0.1:{store.server_port}",
            "AWS_ENDPOINT_URL_STS": service.url,
            "AWS_ROLE_ARN": ROLE + "backup",
            "AWS_WEB_IDENTITY_TOKEN_FILE": str(token),
            "HOME": str(tmp_path),
        }

        def store_a_change():
            parts = len(store.objects)
            s3_regions.keyward("key", "create")
            wait_until(lambda: len(store.objects) > parts)
            return re.search("Credential=([^/]*)/", store.headers[-1]["authorization"])[1]

        with job.following() as process:
            used = {store_a_change()}
            for number in range(1, 4):
                # The platform replaces the token.
                (tmp_path / "next").write_text(f"eyJ{number}.b.c")
                (tmp_path / "next").replace(token)
                wait_until(lambda number=number: used.add(store_a_change()) or len(used) > number)
            assert process.poll() is None and used <= set(service.ends)
        assert SECRET not in job.log.read_text()


def test_commands_and_the_bench_assume_the_role_of_a_profile(regions, tmp_path):
    trusted, access = tmp_path / "trust", tmp_path / "access"
    trusted.write_text(trust(f"arn:aws:iam::{ACCOUNT}:user/dev"))
    access.write_text(policy(allow("kms:*")))
    regions.keyward("role", "create", "of-a-profile", "--trust", trusted, "--account", ACCOUNT)
    regions.keyward("policy", "put", "all", "role/of-a-profile", access, "--account", ACCOUNT)
    own = regions.env[REGION]
    (tmp_path / "config").write_text(
        f"[default]\nregion = {REGION}\nrole_arn = {ROLE}of-a-profile\nsource_profile = user\n[profile user]\n"
        f"aws_access_key_id = {own['AWS_ACCESS_KEY_ID']}\naws_secret_access_key = {own['AWS_SECRET_ACCESS_KEY']}\n"
    )
    env = {"HOME": str(tmp_path), "AWS_CONFIG_FILE": "~/config", "AWS_ENDPOINT_URL": own["AWS_ENDPOINT_URL_KMS"]}
    for line in ["key random --aws-credentials", "bench --protocol=aws --mix=encrypt --rate=20 --duration=1s"]:
        result = subprocess.run([regions.binary, *line.split()], env=env, capture_output=True, text=True, check=False)
        assert result.returncode == 0, result.stderr
    for event in ["GenerateRandom", "Encrypt"]:
        assert "assumed-role/of-a-profile/keyward" in regions.keyward(
            "audit", "query", "--event", event, "--output=json"
        )
    (tmp_path / "config").write_text((tmp_path / "config").read_text().replace("of-a-profile", "absent"))
    command = [regions.binary, "key", "random", "--aws-credentials"]
    refused = subprocess.run(command, env=env, capture_output=True, text=True, check=False)
    assert refused.returncode == 1 and "trust policy" in refused.stderr and "endpoints" not in refused.stderr
