"""Adds the kinds of objects that the versions up to 0.9.0 introduced."""

import base64
import json
import secrets

import stored_key_stores as stores
from issuer import AUDIENCE, Key, compact
from stored_certificates import write_server_certificate
from stored_objects import CHANGED
from stored_objects_0_1 import Objects01, allow
from stored_regions import HOST, Clock, Node
from support import ACCOUNT, REGION

ISSUER = "issuer.example"
WORKLOAD = f"arn:aws:iam::{ACCOUNT}:role/workload"
BACKUPS = f"backups/{REGION}"


class Objects09(Objects01):
    def configure(self, node: Node, root: str, further: str = "") -> None:
        super().configure(node, root, further)
        if node is self.eu:
            node.config.write_text(node.config.read_text() + stores.settings(self.deployment.directory))

    def create(self) -> None:
        stores.create_token(self.deployment)
        directory = self.deployment.directory / "stores"
        write_server_certificate(directory / "proxy", HOST)
        identity = (directory / "proxy.key").read_text() + (directory / "proxy.pem").read_text()
        self.save("stores/proxy-identity.pem", identity)
        super().create()

    def change(self) -> None:
        # First, because the two-person rule would guard this later.
        self.create_recovery_keys()
        super().change()
        self.create_store_in_token()
        self.create_external_store()
        self.create_provider()
        self.create_backup_store()

    # Custom key stores

    def encrypt_in_store(self, store: str, *options: str) -> None:
        key = self.eu("key", "create", "--key-store", store, "--alias", f"alias/{store}", *options)["KeyId"]
        blob = self.eu("key", "encrypt", key, "files/message", "--context", "a=b")["CiphertextBlob"]
        self.save(f"files/{store}.ciphertext", blob)
        self.show(self.eu, "key", "show", key)

    def create_store_in_token(self) -> None:
        eu = self.eu
        token = ["--module", stores.MODULE, "--label", stores.LABEL]
        eu.text("hsm", "register", stores.CLUSTER, *token, "--account", ACCOUNT)
        eu.text("key-store", "create", "token", "--hsm", stores.CLUSTER, "--pin-file", "-", stdin=stores.PIN)
        stores.connect(eu, "token")
        self.encrypt_in_store("token")
        signing = ["--spec", "ECC_NIST_P256", "--usage", "SIGN_VERIFY", "--alias", "alias/token-signing"]
        self.sign(eu("key", "create", "--key-store", "token", *signing)["KeyId"], "token", "ECDSA_SHA_256")

    def create_external_store(self) -> None:
        """Leaves the store disconnected, because the proxy has another port each time."""
        eu, key_id, secret = self.eu, "FIXTUREFIXTUREFIXTURE", base64.b64encode(secrets.token_bytes(33)).decode()
        credential = {"AccessKeyId": key_id, "SecretAccessKey": secret}
        self.save("stores/proxy.json", json.dumps(credential | {"Key": secrets.token_hex(32)}))
        with stores.running_proxy(self.deployment) as proxy:
            options = ["--xks-endpoint", proxy.endpoint, "--access-key-id", key_id, "--secret-file", "-"]
            eu.text("key-store", "create", "external", *options, stdin=secret)
            stores.connect(eu, "external")
            self.encrypt_in_store("external", "--xks-key-id", stores.EXTERNAL_KEY)
            eu.text("key-store", "disconnect", "external")
        self.show(eu, "key-store", "list", ignored=["Problem"])

    # Web identities

    def create_provider(self) -> None:
        eu, key, issued = self.eu, Key("ES256"), int(Clock(CHANGED).now().timestamp())
        keys = self.save("files/issuer-keys.json", json.dumps({"keys": [key.jwk()]}))
        options = ["--client-id", AUDIENCE, "--keys-file", keys, "--tag", "team=shop"]
        eu.text("oidc-provider", "create", f"https://{ISSUER}", *options)
        trust = allow(
            "sts:AssumeRoleWithWebIdentity",
            None,
            Principal={"Federated": f"arn:aws:iam::{ACCOUNT}:oidc-provider/{ISSUER}"},
            Condition={"StringEquals": {f"{ISSUER}:sub": "trusted"}},
        )
        eu.text("role", "create", "workload", "--trust", self.document(trust), "--max-session", 43200)
        eu.text("policy", "attach", "readers", "role/workload")

        def token(subject: str, signer: Key) -> str:
            claims = {"iss": f"https://{ISSUER}", "sub": subject, "aud": AUDIENCE, "iat": issued, "exp": issued + 43200}
            return signer.sign(compact({"alg": key.alg, "kid": key.kid}), compact(claims))

        trusted = token("trusted", key)
        self.save("files/trusted.token", trusted)
        self.save("files/stranger.token", token("stranger", key))
        self.save("files/forged.token", token("trusted", Key("ES256")))
        request = {"RoleArn": WORKLOAD, "RoleSessionName": "job", "WebIdentityToken": trusted, "DurationSeconds": 43200}
        session = self.deployment.aws(REGION, "sts", "active", "assume_role_with_web_identity", **request)
        self.credentials("web-session", session["Credentials"] | {"Expiration": None})
        self.show_identity(eu, "web-session")
        for node in [self.eu, self.us]:
            self.show(node, "oidc-provider", "list")
            self.show(node, "oidc-provider", "show", f"https://{ISSUER}")

    # Backups

    def create_recovery_keys(self) -> None:
        (self.deployment.directory / "safe").mkdir()
        for node, options in [(self.eu, []), (self.us, ["--shares", "3", "--needed", "2"])]:
            node.text("recovery-key", "create", f"safe/{node.region}.key", *options)
            node.text("recovery-key", "set", f"safe/{node.region}.key.pub")
        self.show(self.eu, "recovery-key", "show")
        self.show(self.us, "recovery-key", "show")

    def create_backup_store(self) -> None:
        self.principal("backup", "backup")
        (self.deployment.directory / BACKUPS).mkdir(parents=True)
        self.back_up()

    def back_up(self) -> None:
        self.eu.text("backup", "run", "--to", BACKUPS, caller=f"{REGION}/backup")

    def record(self) -> None:
        self.back_up()
        self.show(self.eu, "backup", "list", "--from", BACKUPS, ignored=["Copied"])
        self.show(self.eu, "backup", "verify", "--from", BACKUPS)
        super().record()
