"""Runs the commands of docs/develop/migrate.md: with a real Vault, and with a second Region in the place of AWS KMS."""

import base64
import json
import os
import re
import subprocess

import pytest
from programs import program
from support import AWS_CLI, OTHER_REGION, REGION, ROOT, accepts_connections, reserve_ports, run, wait_until

PAGE = ROOT / "docs/develop/migrate.md"
FROM_VAULT = "From Vault's transit engine"
MESSAGE = "version 1"
INPUT = f"input={base64.b64encode(MESSAGE.encode()).decode()}"


def blocks(heading):
    """Returns the `sh` blocks of a section."""
    section = PAGE.read_text().split(f"\n## {heading}\n")[1].split("\n## ")[0]
    return re.findall(r"```sh\n(.*?)```", section, re.DOTALL)


class Shell:
    """Runs scripts in one directory, with `aws` and `keyward` in PATH."""

    def __init__(self, directory, binary, variables):
        self.directory = directory
        self.link("aws", AWS_CLI)
        self.link("keyward", binary)
        self.env = os.environ | variables | {"HOME": str(directory), "PATH": f"{directory}:{os.environ['PATH']}"}
        (directory / "notes.txt").write_text(MESSAGE)

    def link(self, name, target):
        (self.directory / name).symlink_to(target)

    def __call__(self, script):
        return run("bash", "-euo", "pipefail", "-c", script, cwd=self.directory, env=self.env)

    def error_of(self, script):
        """Returns the error output of a script that must fail."""
        return self(f"if ({script}) 2>&1 >/dev/null; then exit 1; fi")


@pytest.fixture(scope="module")
def vault(module_directory):
    """The variables of a Vault with a transit engine."""
    home = module_directory("vault")
    with reserve_ports() as ports, (home / "log").open("w") as log:
        port = ports.getsockname()[1] + 1
        variables = {"VAULT_ADDR": f"http://127.0.0.1:{port}", "VAULT_TOKEN": "root", "CHECKPOINT_DISABLE": "1"}
        env = variables | {"HOME": str(home), "PATH": os.environ["PATH"]}
        options = [f"-dev-listen-address=127.0.0.1:{port}", "-dev-root-token-id=root", "-dev-no-store-token"]
        with subprocess.Popen(
            [program("vault"), "server", "-dev", *options], env=env, stdout=log, stderr=log
        ) as server:
            try:
                wait_until(lambda: server.poll() is not None or "Root Token" in (home / "log").read_text())
                assert accepts_connections(port), (home / "log").read_text()
                run(program("vault"), "secrets", "enable", "transit", env=env)
                yield variables
            finally:
                server.terminate()


@pytest.fixture
def shell(regions, vault, tmp_path):
    shell = Shell(tmp_path, regions.binary, regions.env[REGION] | vault)
    shell.link("vault", program("vault"))
    return shell


def move(shell, name, options, spec, usage):
    """Creates a key in Vault, and moves its second version with the function of the page."""
    shell(f"vault write transit/keys/{name} exportable=true {options}; vault write -f transit/keys/{name}/rotate")
    shell(f"{blocks(FROM_VAULT)[0]}move_key {name} 2 {spec} {usage}")
    return f"alias/{name}-v2"


def test_the_steps_from_aws(regions, tmp_path):
    aws = {name: value for name, value in regions.env[OTHER_REGION].items() if name.startswith("AWS_")}
    shell = Shell(tmp_path, regions.binary, regions.env[REGION] | aws)
    # Other tests share the Regions, and may have this alias.
    steps = "".join(blocks("From AWS KMS")).replace("alias/orders", "alias/moved-orders")
    key = shell("aws kms create-key --query KeyMetadata.KeyId --output text").strip()
    policy = json.loads(shell(f"aws kms get-key-policy --key-id {key} --query Policy --output text"))
    (tmp_path / "old.json").write_text(json.dumps(policy | {"Id": "from-aws"}))
    shell(f"""
        aws kms put-key-policy --key-id {key} --policy file://old.json
        aws kms create-alias --alias-name alias/moved-orders --target-key-id {key}
        aws kms encrypt --key-id {key} --plaintext fileb://notes.txt --encryption-context tenant=a \
            --query CiphertextBlob --output text | base64 -d > data-key.aws""")
    shell(steps)
    assert shell("base64 data-key.keyward | keyward key decrypt --context tenant=a") == MESSAGE
    new_key = json.loads(regions.keyward("key", "show", "alias/moved-orders", "--output", "json"))["KeyId"]
    assert new_key != key and "from-aws" in regions.keyward("key", "policy", "show", new_key)


@pytest.mark.integration
def test_the_steps_from_vault(shell):
    shell(f"""
        vault write transit/keys/releases type=ecdsa-p256
        vault write -field=signature transit/sign/releases {INPUT} > notes.vault-signature
        vault write -f transit/keys/customers
        vault write -field=ciphertext transit/encrypt/customers plaintext=$(base64 notes.txt) > record.vault""")
    shell("".join(blocks(FROM_VAULT)))
    assert shell("keyward key decrypt record.b64") == MESSAGE


@pytest.mark.integration
def test_an_ed25519_key_moves(shell):
    key = move(shell, "edwards", "type=ed25519", "ECC_NIST_EDWARDS25519", "SIGN_VERIFY")
    shell(f"vault write -field=signature transit/sign/edwards {INPUT} | cut -d: -f3 > sig")
    shell(f"keyward key verify {key} notes.txt --signature sig --algorithm ED25519_SHA_512")


@pytest.mark.integration
def test_rsa_signatures_verify_unless_they_have_vaults_default_salt(shell):
    key = move(shell, "rsa-signing", "type=rsa-2048", "RSA_2048", "SIGN_VERIFY")

    def verify(options, algorithm):
        shell(f"vault write -field=signature transit/sign/rsa-signing {INPUT} {options} | cut -d: -f3 > sig")
        return f"keyward key verify {key} notes.txt --signature sig --algorithm {algorithm}"

    shell(verify("signature_algorithm=pkcs1v15", "RSASSA_PKCS1_V1_5_SHA_256"))
    shell(verify("salt_length=hash", "RSASSA_PSS_SHA_256"))
    assert "KMSInvalidSignatureException" in shell.error_of(verify("", "RSASSA_PSS_SHA_256"))


@pytest.mark.integration
def test_an_hmac_key_moves(shell):
    key = move(shell, "tags", "type=hmac key_size=32", "HMAC_256", "GENERATE_VERIFY_MAC")
    hmac = shell(f"vault write -field=hmac transit/hmac/tags {INPUT}")
    assert hmac == f"vault:v2:{shell(f'keyward key mac {key} notes.txt').strip()}"


def vault_ciphertext(name):
    return f"vault write -field=ciphertext transit/encrypt/{name} plaintext=$(base64 notes.txt) | cut -d: -f3"


@pytest.mark.integration
def test_rsa_ciphertexts_decrypt(shell):
    key = move(shell, "rsa-secrets", "type=rsa-2048", "RSA_2048", "ENCRYPT_DECRYPT")
    decrypt = f"keyward key decrypt --key-id {key} --algorithm RSAES_OAEP_SHA_256"
    assert shell(f"{vault_ciphertext('rsa-secrets')} | {decrypt}") == MESSAGE


@pytest.mark.integration
def test_an_aes_key_moves_but_its_ciphertexts_do_not(shell):
    key = move(shell, "aes", "type=aes256-gcm96", "SYMMETRIC_DEFAULT", "ENCRYPT_DECRYPT")
    error = shell.error_of(f"{vault_ciphertext('aes')} | keyward key decrypt --key-id {key}")
    assert "InvalidCiphertextException" in error
