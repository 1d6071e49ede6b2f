"""The files of docs/reference/input-files.md, as editors, shells and mail programs save them."""

import base64
import datetime
import hashlib
import hmac
import json
import os
import pathlib
import re
import shlex
import subprocess

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from cryptography.hazmat.primitives.serialization import pkcs12
from support import ACCOUNT, OTHER_REGION, PATIENT, REGION, TIMEOUT_SECONDS, Regions

FAILED, USAGE, REJECTED = 1, 2, 3
KEY = hashlib.sha256(b"key material").digest()
POLICY = (
    json.dumps(
        {
            "Version": "2012-10-17",
            "Statement": [
                {
                    "Sid": "Zoë",
                    "Effect": "Allow",
                    "Principal": {"AWS": f"arn:aws:iam::{ACCOUNT}:root"},
                    "Action": "kms:*",
                    "Resource": "*",
                }
            ],
        },
        indent=2,
        ensure_ascii=False,
    )
    + "\n"
)


def powershell(text):
    return ("\ufeff" + text.replace("\n", "\r\n")).encode("utf-16-le")


def notepad(text):
    return ("\ufeff" + text.replace("\n", "\r\n")).encode()


def mailed(text):
    lines = [line[at : at + 50] for line in text.splitlines() for at in range(0, len(line), 50)]
    return "\r\n".join(["Zoë wrote:", *(f"> {line}" for line in lines), "", "Thanks", ""]).encode("cp1252")


SAVED = [powershell, notepad, lambda text: text.replace("\n", "\r").encode("utf-16-be")]


@pytest.fixture(scope="module")
def regions(binary):
    with Regions(binary, "--s3") as regions:
        yield regions


class Shell:
    """Runs the command line. Each argument that is `bytes` becomes a file."""

    def __init__(self, regions, directory):
        self.regions, self.directory, self.files = regions, directory, 0

    def file(self, content):
        self.files += 1
        path = self.directory / f"file-{self.files}"
        path.write_bytes(content)
        path.chmod(0o600)
        return path

    def __call__(self, words, *arguments, stdin=b"", status=0, region=REGION):
        arguments = [self.file(one) if isinstance(one, bytes) else one for one in arguments]
        result = subprocess.run(
            [self.regions.binary, *shlex.split(words), *arguments],
            input=stdin,
            cwd=self.directory,
            env={**PATIENT, **os.environ, **self.regions.env[region]},
            capture_output=True,
            timeout=TIMEOUT_SECONDS,
            check=False,
        )
        assert result.returncode == status, result
        return (result.stderr if status else result.stdout).decode()

    def json(self, words, *arguments, **options):
        return json.loads(self(f"--output json {words}", *arguments, **options))

    def key(self, options=""):
        return self.json(f"key create {options}")["KeyId"]

    def pem(self, variable, region=REGION):
        return pathlib.Path(self.regions.env[region][f"KEYWARD_{variable}"]).read_text()


@pytest.fixture
def k(regions, tmp_path):
    return Shell(regions, tmp_path)


def private_pem(key, form=serialization.PrivateFormat.PKCS8):
    return key.private_bytes(serialization.Encoding.PEM, form, serialization.NoEncryption())


@pytest.mark.parametrize("save", SAVED)
def test_policies(k, save):
    key = k.key()
    k(f"key policy put {key} -", stdin=save(POLICY))
    assert k(f"key policy show {key}") == POLICY
    error = k(f"key policy put {key}", save(POLICY.replace('"Allow"', "Allow")), status=REJECTED)
    assert "file-1" in error and "line 6, column 17" in error
    error = k(f"key policy put {key}", save(POLICY.replace('"Allow"', "“Allow”")), status=USAGE)
    assert "file-2: line 6, column 17: a policy cannot have the character U+201C" in error


@pytest.mark.parametrize("save", [*SAVED, mailed])
def test_credentials_ciphertexts_and_bundles(k, save):
    ca, cert, key = (save(k.pem(name)) for name in ["CA", "CERT", "KEY"])
    ciphertext = k(f"key encrypt {k.key()}", stdin=notepad("exact\n"))
    assert k("key decrypt --ca", ca, "--cert", cert, "--key", key, stdin=save(ciphertext)) == "\ufeffexact\r\n"
    bundle = k.json("region peer-bundle", region=OTHER_REGION)
    assert k.json("region add", save(bundle["Card"] + "\n"))["Fingerprint"] == bundle["Fingerprint"]


def test_the_order_of_blocks_does_not_matter(k):
    ca, other, cert, key = k.pem("CA"), k.pem("CA", OTHER_REGION), k.pem("CERT"), k.pem("KEY")
    k("snapshot save backup")
    for blocks, authorities in [(key + ca + cert, other + ca), (cert + ca + key, ca + other)]:
        both = k.file(blocks.encode())
        k(f"key list --cert {both} --key {both} --ca", authorities.encode())
        k("snapshot show backup --ca", authorities.encode())
    assert "several certificates" in k("key list --cert", (cert + k.pem("OPERATOR_CERT")).encode(), status=FAILED)


def test_a_renewal_keeps_a_private_key_in_the_same_file(k):
    k("user create ada")
    k(f"principal renew arn:aws:iam::{ACCOUNT}:user/ada --out ada")
    certificate, key = ((k.directory / f"ada.{name}").read_text() for name in ["pem", "key"])
    both = k.file((certificate + key).encode())
    k(f"certificate renew --force --cert {both} --key {both} --operator-cert {both} --operator-key {both}")
    assert key in both.read_text() and certificate not in both.read_text()


def test_errors_name_the_file_the_position_and_the_cause_but_no_secret(k):
    key = k.pem("KEY")
    lines = key.splitlines(keepends=True)
    for words, content, cause in [
        ("key list --ca", b"", "it is empty"),
        ("key list --ca", key.encode(), "line 1, column 1: the file holds no certificate"),
        ("key list --key", "".join(lines[:-1]).encode(), "line 1, column 1: this PRIVATE KEY block is cut off"),
        ("key list --key", (key + k.pem("OPERATOR_KEY")).encode(), "several private keys, at lines 1 and"),
        ("key decrypt", b"AAAA\nAA*A", "line 2, column 3: this character is not base64"),
        ("server --config", lines[1].encode(), "line 1, column"),
        ("drill check", b"name = 'Zo\xeb'", "line 1, column 11: this byte is not UTF-8"),
    ]:
        error = k(words, content, status=FAILED)
        assert f"file-{k.files}: " in error and cause in error and lines[1][40:60] not in error
    error = k("key list --ca", k.pem("CA", OTHER_REGION).encode(), status=FAILED)
    assert "not issued by the given CA" in error and "::" not in error


@pytest.mark.parametrize(
    "words",
    [
        "key list --ca",
        "key list --cert",
        "key list --key",
        "key decrypt",
        "key encrypt alias/a",
        "key import a",
        "key create --policy",
        "region add",
        "cluster join",
        "server --config",
        "drill check",
        "authority add",
        "break-glass open --reason test",
        "key derive-shared-secret alias/a",
        "audit verify --export . --public-key",
    ],
)
def test_every_kind_has_a_limit(k, words):
    status = USAGE if re.match("key (decrypt|encrypt|import|create)", words) else FAILED
    assert "/dev/zero: it is longer than" in k(words, "/dev/zero", status=status)
    assert "Is a directory" in k(words, k.directory, status=FAILED)


@pytest.mark.parametrize(
    "content, cause, encoding, meant",
    [
        (base64.b64encode(KEY) + b"\n", "base64 and a line feed", "base64", KEY),
        (base64.b64encode(KEY), "holds base64", "raw", base64.b64encode(KEY)),
        (powershell(KEY.hex() + "\n"), "hex digits", "hex", KEY),
        (
            b"a secret of a webhook, in plain words!\n",
            "text and a line feed",
            "text",
            b"a secret of a webhook, in plain words!",
        ),
        (KEY + b"\n", "a line feed follows", "raw", KEY + b"\n"),
    ],
    ids=["base64", "raw", "hex", "text", "line-feed"],
)
def test_ambiguous_key_material_needs_an_encoding(k, content, cause, encoding, meant):
    key = k.key("--external --spec HMAC_256")
    error = k(f"key import {key}", content, status=USAGE)
    assert "file-1" in error and cause in error and f"--encoding {encoding}" in error
    k(f"key import {key} --encoding {encoding}", content)
    assert base64.b64decode(k(f"key mac {key}", stdin=b"message")) == hmac.digest(meant, b"message", "sha256")


def test_a_private_key_does_not_become_an_hmac_key(k):
    pem = powershell(private_pem(ed25519.Ed25519PrivateKey.generate()).decode())
    assert "is an HMAC key" in k(f"key import {k.key('--external --spec HMAC_256')}", pem, status=USAGE)
    k(f"key import {k.key('--external --spec ECC_NIST_EDWARDS25519')}", pem)


def add_root(k, params, passphrase, **options):
    return k("--timeout 60 --output json root add 1 passphrase --params", params, "--credential", passphrase, **options)


def open_root(k, params, passphrase):
    root = json.loads(add_root(k, params, passphrase))["RootId"]
    k(f"root remove 1 {root}")
    return root


def cheap_params(check):
    return (
        f"version = 1\nkdf = argon2id\nmemory_kib = 19456\npasses = 2\nlanes = 1\nsalt = {'0' * 32}\ncheck = {check}\n"
    )


def test_a_passphrase_is_the_same_in_every_spelling(k):
    params = k.directory / "params"
    assert open_root(k, params, b"correct horse\r\n") == open_root(k, params, b"correct horse\n")
    params = cheap_params("503ca2128574e09ca2c729f0cae38c3a").encode()
    assert open_root(k, params, powershell("correct horse\n\n")) == "passphrase:bf63b586a7d65f6b92501e072cf21f03"
    error = add_root(k, params, b"correct horse \n", status=REJECTED)
    assert "wrong passphrase" in error and f"file-{k.files}: line 1, column 14: this blank" in error


def test_a_new_root_refuses_a_passphrase_in_a_code_page(k):
    params = k.directory / "params"
    error = add_root(k, params, "pässword of mine\r\n".encode("cp1252"), status=REJECTED)
    assert "file-1: line 1, column 2: this byte is not UTF-8" in error and not params.exists()
    open_root(k, params, KEY)


def test_a_narrow_ciphertext_in_a_letter(k):
    digits = k(f"key encrypt {k.key()}", stdin=b"hello").strip()
    body = "".join(digits[at : at + 30] + "\n" for at in range(0, len(digits), 30))
    assert k("key decrypt", f"Hi Bob,\n\n{body}\nBest regards,\nAlice\n".encode()) == "hello"


def test_errors_about_binary_files_name_the_file(k):
    for words in ["snapshot show", "file decrypt -o out", "file show"]:
        for path in [k.file(b""), k.file(b"something else"), k.directory]:
            assert f"{path}: " in k(words, path, status=FAILED)
    key = rsa.generate_private_key(65537, 2048)
    public = key.public_key().public_bytes(serialization.Encoding.PEM, serialization.PublicFormat.SubjectPublicKeyInfo)
    heads = k.file(b"{}")
    assert f"{heads}.sig: " in k("audit verify --directory . --heads", heads, "--public-key", public, status=FAILED)
    archive = pkcs12.serialize_key_and_certificates(b"a", key, None, None, serialization.NoEncryption())
    for option in ["--cert", "--key", "--ca"]:
        assert "openssl pkcs12" in k(f"key list {option}", archive, status=FAILED)


# An earlier release opens these roots with the first file only.
@pytest.mark.parametrize(
    "passphrase, cleaned, check, root",
    [
        (b"7 bytes\r\n", b"7 bytes\n", "5f006b5936a8490ffbd229a4e2729052", "05b66f9efe662192f31c4243e6fb2d64"),
        (
            powershell("correct horse\n"),
            b"correct horse",
            "420c9e25cb29edee9b3c0d06f952a054",
            "3cd0705ef848298257a84b2556302e27",
        ),
    ],
    ids=["carriage-return", "utf-16"],
)
def test_roots_that_an_earlier_release_created_still_open(k, passphrase, cleaned, check, root):
    assert open_root(k, cheap_params(check).encode(), passphrase) == f"passphrase:{root}"
    assert open_root(k, notepad(cheap_params(check)), cleaned) == f"passphrase:{root}"


def test_break_glass_shares(k):
    k("break-glass seal --shares 2 --threshold 2 --out shares")
    first, second = (path.read_text() for path in sorted((k.directory / "shares").iterdir()))
    assert "another share" in k("break-glass open --reason test", (first + second).encode(), status=FAILED)
    assert "AccessKeyId" in k("break-glass open --reason test", powershell(first), mailed(second))


def test_a_chain_is_sent_in_the_order_of_tls(k):
    keys = [ec.generate_private_key(ec.SECP256R1()) for _ in range(4)]
    names = [x509.Name.from_rfc4514_string(f"CN={name}") for name in ["root", "upper", "lower", "eve"]]
    now, day = datetime.datetime.now(datetime.UTC), datetime.timedelta(days=1)
    eve = x509.SubjectAlternativeName([x509.UniformResourceIdentifier(f"arn:aws:iam::{ACCOUNT}:user/eve")])

    def issue(at, by):
        builder = x509.CertificateBuilder(names[by], names[at], keys[at].public_key(), at + 1, now - day, now + day)
        builder = builder.add_extension(eve if at == 3 else x509.BasicConstraints(True, None), False)
        return builder.sign(keys[by], hashes.SHA256()).public_bytes(serialization.Encoding.PEM)

    root, upper, lower, leaf = issue(0, 0), issue(1, 0), issue(2, 1), issue(3, 2)
    k("authority add", powershell(root.decode()))
    key = private_pem(keys[3], serialization.PrivateFormat.TraditionalOpenSSL)
    errors = [
        k("key list --cert", chain, "--key", key, status=REJECTED)
        for chain in [leaf + lower + upper, root + upper + lower + leaf, upper + leaf + lower]
    ]
    assert all("user/eve" in error for error in errors)


def test_an_invitation_and_the_files_of_the_servers(k, regions):
    invitation = k("cluster invite --valid 60")
    # The invitation is read before the address is checked.
    error = k("cluster join --config new.toml --data new", mailed(invitation), status=USAGE)
    assert "--address" in error
    node = regions.data / REGION / "node-1"
    config = node / "keyward.toml"
    shown = k("config check --config", config)
    copy = node / "copy.toml"
    copy.write_bytes(powershell(config.read_text()))
    assert k("config check --config", copy) == shown
    authority = k.pem("CA").encode()
    (node / "node.pem").write_bytes(mailed((authority + (node / "node.pem").read_bytes()).decode()))
    s3 = regions.data / "s3"
    for path in [node / "node.key", s3 / "server.pem", s3 / "server.key", *(s3 / REGION).glob("*.toml")]:
        path.write_bytes(powershell(path.read_text()))
    regions.restart()
    k("key list")
    assert regions.is_s3_listening()
