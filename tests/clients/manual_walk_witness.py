"""Takes ciphertexts and signatures of a walk's keys, and lets users without permission try these keys."""

import base64
import dataclasses
import json
import shlex
from collections.abc import Callable
from typing import Any

import boto3
import botocore.config
from botocore.exceptions import ClientError
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec
from manual_walk_region import AWS_URL
from manual_walk_shell import Shell
from support import ACCOUNT, REGION, TIMEOUT_SECONDS, wait_until

OTHER_ACCOUNT = "444455556666"
SECRET = b"a secret"
CURVES = {"ECC_NIST_P256": ec.SECP256R1, "ECC_NIST_P384": ec.SECP384R1, "ECC_NIST_P521": ec.SECP521R1}
# A restore cancels each scheduled deletion.
AFTER_RESTORE = {"PendingDeletion": "Disabled"}


@dataclasses.dataclass
class Use:
    """Calls that need a key's material, and a check that the key still has the same material."""

    calls: dict[str, dict[str, Any]]
    command: str
    still_works: Callable[[], bool] | None = None


class Witness:
    """A principal that may manage and use its account's keys, and that no example names."""

    def __init__(self, shell: Shell) -> None:
        self.shell, self.session = shell, boto3.Session(region_name=REGION)
        self.keys: dict[str, Use] = {}
        self.checks: list[tuple[str, Callable[[], bool]]] = []
        # Tang's keys accept only users with this path.
        self.kms = self.new_person(ACCOUNT, "tang/witness", "--kind administrator --kind user")
        self.outsiders = {
            "outsider": self.new_person(ACCOUNT, "outsider"),
            "foreign-outsider": self.new_person(OTHER_ACCOUNT, "foreign-outsider"),
            # A key policy alone admits nobody from another account, so only this one shows a policy that is too wide.
            "foreign-owner": self.new_person(OTHER_ACCOUNT, "foreign-owner", "--kind administrator --kind user"),
        }
        self.kms.create_key()
        self.kms.create_key(KeySpec="ECC_NIST_P256", KeyUsage="SIGN_VERIFY")
        self.kms.create_key(KeySpec="HMAC_256", KeyUsage="GENERATE_VERIFY_MAC")
        self.look()

    def new_person(self, account: str, name: str, kinds: str = "") -> Any:
        """Writes a certificate to /tmp, and returns a client with an access key."""
        arn, name = f"arn:aws:iam::{account}:user/{name}", name.rpartition("/")[2]
        if kinds:
            self.shell(f"keyward principal create {arn} {kinds} --out /tmp/{name}")
        else:
            self.shell(
                f"keyward user create {name} --account {account}; keyward principal renew {arn} --out /tmp/{name}"
            )
        key = self.shell.json(f"access-key create {arn}")
        config = botocore.config.Config(retries={"mode": "standard"}, read_timeout=TIMEOUT_SECONDS)
        options = {"endpoint_url": AWS_URL, "verify": self.shell.variables["KEYWARD_CA"], "config": config}
        credentials = {"aws_access_key_id": key["AccessKeyId"], "aws_secret_access_key": key["SecretAccessKey"]}
        return self.session.client("kms", **options, **credentials)

    def command(self, person: str, line: str) -> Any:
        return self.shell.type(f"keyward {line}", **self.credentials(person))

    def credentials(self, person: str) -> dict[str, str]:
        return {"KEYWARD_CERT": f"/tmp/{person}.pem", "KEYWARD_KEY": f"/tmp/{person}.key"}

    def arns(self) -> list[str]:
        return [key["KeyArn"] for key in self.kms.list_keys(Limit=1000)["Keys"]]

    def describe(self, arn: str) -> Any:
        return self.kms.describe_key(KeyId=arn)["KeyMetadata"]

    def look(self, again: bool = False) -> None:
        """Uses each key that it has not used yet. `again` is for keys that may have new material."""
        for arn in self.arns():
            if again or arn not in self.keys or not self.keys[arn].still_works:
                self.use(self.describe(arn))

    def use_new_key(self) -> None:
        """After an outage, this waits for the backup job."""
        wait_until(lambda: outcome(lambda: self.use(self.kms.create_key()["KeyMetadata"]) or True) == "it works")

    def use(self, key: Any) -> None:
        use = getattr(self, key["KeyUsage"].lower())(key, key["KeyState"] == "Enabled")
        if use.still_works:
            self.checks.append((key["Arn"], use.still_works))
        if use.still_works or key["Arn"] not in self.keys:
            self.keys[key["Arn"]] = use

    def encrypt_decrypt(self, key: Any, is_usable: bool) -> Use:
        named = {"KeyId": key["Arn"], "EncryptionAlgorithm": key["EncryptionAlgorithms"][0]}
        command = f"key encrypt {key['Arn']} --algorithm {named['EncryptionAlgorithm']} <<< secret"
        use = Use({"encrypt": named | {"Plaintext": SECRET}}, command)
        if is_usable:
            blob = self.kms.encrypt(**use.calls["encrypt"])["CiphertextBlob"]
            use.calls["decrypt"] = named | {"CiphertextBlob": blob}
            options = f"--key-id {key['Arn']} --algorithm {named['EncryptionAlgorithm']}"
            use.command = f"key decrypt {options} <<< {base64.b64encode(blob).decode()}"
            use.still_works = lambda: self.kms.decrypt(**use.calls["decrypt"])["Plaintext"] == SECRET
        return use

    def sign_verify(self, key: Any, is_usable: bool) -> Use:
        call = {"KeyId": key["Arn"], "Message": SECRET, "SigningAlgorithm": key["SigningAlgorithms"][0]}
        use = Use({"sign": call}, f"key sign {key['Arn']} --algorithm {call['SigningAlgorithm']} <<< text")
        if is_usable:
            old = self.kms.sign(**call)["Signature"]
            # Only a new signature shows that the private key is still there.
            use.still_works = lambda: all(
                self.kms.verify(**call, Signature=it)["SignatureValid"]
                for it in [old, self.kms.sign(**call)["Signature"]]
            )
        return use

    def generate_verify_mac(self, key: Any, is_usable: bool) -> Use:
        call = {"KeyId": key["Arn"], "Message": SECRET, "MacAlgorithm": key["MacAlgorithms"][0]}
        use = Use({"generate_mac": call}, f"key mac {key['Arn']} --algorithm {call['MacAlgorithm']} <<< text")
        if is_usable:
            mac = self.kms.generate_mac(**call)["Mac"]
            use.still_works = lambda: self.kms.generate_mac(**call)["Mac"] == mac
        return use

    def key_agreement(self, key: Any, is_usable: bool) -> Use:
        public = ec.derive_private_key(7, CURVES[key["KeySpec"]]()).public_key()
        der, pem = (
            public.public_bytes(it, serialization.PublicFormat.SubjectPublicKeyInfo)
            for it in [serialization.Encoding.DER, serialization.Encoding.PEM]
        )
        call = {"KeyId": key["Arn"], "KeyAgreementAlgorithm": "ECDH", "PublicKey": der}
        command = f"key derive-shared-secret {key['Arn']} <(echo {shlex.quote(pem.decode())})"
        use = Use({"derive_shared_secret": call}, command)
        if is_usable:
            secret = self.kms.derive_shared_secret(**call)["SharedSecret"]
            use.still_works = lambda: self.kms.derive_shared_secret(**call)["SharedSecret"] == secret
        return use

    def encapsulate_decapsulate(self, key: Any, is_usable: bool) -> Use:
        use = Use({}, f"key encapsulate {key['Arn']}")
        if is_usable:
            made = json.loads(self.command("witness", f"{use.command} --output json").stdout)
            use.command = f"key decapsulate {key['Arn']} --output json <<< {made['SharedSecretCiphertextBlob']}"
            use.still_works = lambda: made["SharedSecret"] in self.command("witness", use.command).stdout
        return use

    def exposed(self) -> list[str]:
        """Returns each attempt of an outsider that was not denied."""
        attempts = {}
        for arn, use in self.keys.items():
            for name, kms in self.outsiders.items():
                grant = {"KeyId": arn, "GranteePrincipal": f"arn:aws:iam::{ACCOUNT}:user/outsider"}
                for operation, call in (use.calls | {"create_grant": grant | {"Operations": ["DescribeKey"]}}).items():
                    attempts[f"{name} calls {operation} on {arn}"] = outcome(getattr(kms, operation), **call)
            attempts[f"outsider types {use.command}"] = self.command("outsider", use.command).stderr or "it works"
        return [f"not denied: {what}: {it}" for what, it in attempts.items() if "AccessDeniedException" not in it]

    def states(self) -> dict[str, Any]:
        """Returns what a restore must keep of each key."""
        found = {}
        for arn in self.arns():
            state, policy = self.describe(arn)["KeyState"], self.kms.get_key_policy(KeyId=arn)["Policy"]
            grants = sorted(it["GrantId"] for it in self.kms.list_grants(KeyId=arn)["Grants"])
            found[arn] = (AFTER_RESTORE.get(state, state), policy, grants)
        return found

    def connect_key_stores(self) -> None:
        """A restore disconnects them. Their HSM is not lost with the nodes."""
        for store in self.kms.describe_custom_key_stores()["CustomKeyStores"]:
            self.shell(f"keyward key-store connect {store['CustomKeyStoreId']}", **self.credentials("witness"))

    def lost(self, before: dict[str, Any]) -> list[str]:
        """Returns each key that differs from `before`, or has lost its material. Enables the disabled ones for that."""
        self.connect_key_stores()
        # A restored Region first asks the linked ones about its multi-Region keys.
        wait_until(lambda: all(outcome(check) != "KeyUnavailableException" for _, check in self.checks))
        now = self.states()
        problems = [
            f"changed: {arn} was {it}, and is {now.get(arn)}" for arn, it in before.items() if now.get(arn) != it
        ]
        for arn in [arn for arn, (state, *_) in now.items() if state == "Disabled"]:
            self.kms.enable_key(KeyId=arn)
        for arn, still_works in self.checks:
            is_emptied = arn in before and before[arn][0] == "PendingImport"
            if not is_emptied and (result := outcome(still_works)) != "it works":
                problems.append(f"lost: {arn}: {result}")
        return problems


def outcome(call: Callable[..., Any], **arguments: Any) -> str:
    try:
        return "it works" if call(**arguments) else "the result differs"
    except ClientError as error:
        return str(error.response["Error"]["Code"])
