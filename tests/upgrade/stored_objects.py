"""Fills two Regions with the kinds of objects that every fixture has. Subclasses add those of later releases."""

import shutil
from typing import Any

from stored_calls import Call
from stored_certificates import write_authority, write_principal_certificate
from stored_regions import Argument, Clock, Deployment, Node
from support import ACCOUNT, OTHER_REGION, REGION, wait_until

# A fixture lies in the past, so a process that reads the machine's clock fails today, and not in five years.
CREATED = "2020-01-06T09:00:00Z"
CHANGED = "2020-01-14T09:00:00Z"
RECORDED = "2020-01-14T10:00:00Z"
OPENED = "2020-01-14T10:30:00Z"

FILE_ROOT = 'provider = "file"\npath = "root.key"'
PASSPHRASE_ROOT = 'provider = "passphrase"\nparams = "root.params"\ncredential = "passphrase"'
PLAINTEXT = "Keyward keeps what it was given.\n"


def user(name: str) -> str:
    return f"arn:aws:iam::{ACCOUNT}:user/{name}"


class Objects:
    """Creates the objects, and collects the calls that show them."""

    def __init__(self, deployment: Deployment) -> None:
        self.deployment, self.eu, self.us = deployment, deployment.eu, deployment.us
        self.calls: list[Call] = []
        # The keys of each Region, by their descriptions.
        self.keys: dict[str, dict[str, str]] = {REGION: {}, OTHER_REGION: {}}

    def write(self) -> list[Call]:
        """Writes the fixture, and returns the calls with their responses."""
        self.create()
        self.restart_at(CHANGED)
        self.change()
        self.restart_at(RECORDED)
        self.record()
        return self.calls

    def create(self) -> None:
        self.save("files/message", PLAINTEXT)
        self.initialize(self.eu, FILE_ROOT)
        self.save(f"{OTHER_REGION}/passphrase", "a passphrase for the fixture")
        self.initialize(self.us, PASSPHRASE_ROOT)
        self.recover_from_lost_node()
        self.deployment.link()
        self.remove_node()
        self.forget_region()
        self.lose_changes()
        self.create_keys_that_age()

    def change(self) -> None:
        self.check_keys_that_age()
        self.create_keys()
        self.create_multi_region_keys()
        self.create_principals()
        self.create_quotas()
        self.create_roots()
        self.eu("cluster", "invite", "--valid", 86400)

    def restart_at(self, time: str) -> None:
        self.deployment.wait_until_replicated()
        self.deployment.stop()
        self.deployment.clock = Clock(time)
        self.deployment.start()
        self.deployment.wait_until_replicated()

    def save(self, name: str, content: str | bytes) -> str:
        path = self.deployment.directory / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.touch(0o600)
        path.write_bytes(content.encode() if isinstance(content, str) else content)
        return name

    def show(self, node: Node, *arguments: Argument, error: str | None = None, **options: Any) -> None:
        """Adds a call for `record`. It must succeed, or fail with `error`."""
        call = Call(node.region, [str(argument) for argument in arguments], **options)
        call.response = error and {"Error": error}
        self.calls.append(call)

    # Nodes and Regions

    def configure(self, node: Node, root: str, further: str = "") -> None:
        self.save(
            f"{node.name}/keyward.toml",
            f'[node]\nregion = "{node.region}"\nlisten = "{node.address}"\ndata = "data"\n'
            '[tls]\ncertificate = "node.pem"\nprivate_key = "node.key"\nauthority = "ca.pem"\n'
            f"[root]\n{root}\n[hsm]\nallow_unlocked = true\n[audit]\nsegment_bytes = 131072\n{further}",
        )

    def initialize(self, node: Node, root: str) -> None:
        self.configure(node, root)
        node("cluster", "init", "--config", node.config, "--region", node.region, "--operator-out", node.directory)
        node.start()
        kinds = ["--kind", "administrator", "--kind", "user"]
        node("principal", "create", user(f"admin-{node.region}"), *kinds, "--out", f"{node.region}/admin")

    def join(self, node: Node, inviter: Node) -> Any:
        return node("cluster", "join", "--config", node.config, stdin=inviter("cluster", "invite")["Token"])

    def add_node(self) -> tuple[Node, int]:
        node = self.deployment.further_node(REGION, "further")
        shutil.rmtree(node.directory, ignore_errors=True)
        self.configure(node, FILE_ROOT)
        node_id = self.join(node, self.eu)["NodeId"]
        node.start()
        wait_until(lambda: [member["Role"] for member in self.eu("cluster", "status")["Nodes"]] == ["voter"] * 2)
        return node, node_id

    def recover_from_lost_node(self) -> None:
        node, node_id = self.add_node()
        node.kill()
        self.eu.stop()
        self.eu("cluster", "recover", "--config", self.eu.config, "--lost", node_id)
        self.eu.start()

    def remove_node(self) -> None:
        node, node_id = self.add_node()
        self.eu.text("cluster", "remove", node_id)
        node.kill()
        shutil.rmtree(node.directory)
        self.deployment.link()

    def forget_region(self) -> None:
        third = self.deployment.further_node("ap-south-1", "ap-south-1")
        self.initialize(third, FILE_ROOT)
        self.eu("region", "add", self.save("third.bundle", third.text("region", "peer-bundle", "--output=table")))
        third.stop()
        self.eu.text("region", "forget", third.region)
        shutil.rmtree(third.directory)

    def lose_changes(self) -> None:
        """Leaves three reports of changes that a promotion has lost, and resolves two of them."""
        decisions = ["undecided", "discard", "apply"]
        keys = [self.replicated_key(self.eu, self.us, f"lost-{decision}") for decision in decisions]
        self.us.stop()
        for key in keys:
            self.eu.text("key", "enable-rotation", key, "--days", 200)
        self.eu.stop()
        self.us.start()
        self.us.text("region", "admit")
        self.us("region", "promote", "--lost", REGION, "--force")
        self.eu.start()
        wait_until(lambda: len(self.eu("region", "report")["Reconciliations"]) == len(keys))
        self.eu.text("region", "reconcile", keys[1], "discard")
        self.move_primary(keys[2], self.us, self.eu)
        self.eu.text("region", "reconcile", keys[2], "apply")

    # Keys

    def key(self, node: Node, name: str, *options: Argument) -> str:
        self.keys[node.region][name] = node("key", "create", "--description", name, *options)["KeyId"]
        return self.keys[node.region][name]

    def replicated_key(self, node: Node, other: Node, name: str) -> str:
        key = self.keys[other.region][name] = self.key(node, name, "--multi-region")
        node.text("key", "replicate", key, other.region, "--description", f"replica of {name}", "--tag", "copy=yes")
        wait_until(lambda: other.succeeds("key", "data-key", key))
        self.deployment.wait_until_replicated()
        return key

    def move_primary(self, key: str, node: Node, other: Node) -> None:
        node.text("key", "update-primary", key, other.region)
        wait_until(lambda: node("key", "show", key)["KeyState"] == "Enabled")
        self.deployment.wait_until_replicated()

    def encrypt(
        self, key: str, name: str, *options: str, error: str | None = None, also_in: Node | None = None
    ) -> None:
        """Saves a ciphertext of the first Region, and adds the calls that decrypt it."""
        ciphertext = self.eu("key", "encrypt", key, "files/message", *options)["CiphertextBlob"]
        file = self.save(f"files/{name}.ciphertext", ciphertext)
        for node in filter(None, [self.eu, also_in]):
            self.show(node, "key", "decrypt", file, *options, error=error)

    def create_keys_that_age(self) -> None:
        key = self.key(self.eu, "deleted", "--alias", "alias/deleted")
        self.encrypt(key, "deleted", error="AccessDeniedException")
        self.eu.text("key", "schedule-deletion", key, "--days", 7)
        self.encrypt(self.key(self.eu, "old", "--alias", "alias/old"), "old")

    def check_keys_that_age(self) -> None:
        key = self.keys[REGION].pop("deleted")
        # The date has passed while the Region was off, so the deletion waits for an operator.
        wait_until(lambda: self.eu.succeeds("region", "confirm-deletions", key))
        wait_until(lambda: not self.eu.succeeds("key", "show", key))
        self.show(self.eu, "key", "show", key, error="NotFoundException")
        self.show(self.eu, "key", "deletion", "status", key, ignored=["Nodes"])

    def create_keys(self) -> None:
        eu = self.eu
        key = self.key(eu, "main", "--tag", "team=shop", "--tag", "temporary=yes")
        eu.text("key", "set-description", key, "Schlüssel für Bestellungen")
        eu.text("key", "tag", key, "stage=prod")
        eu.text("key", "untag", key, "temporary")
        eu.text("alias", "create", "alias/main", self.keys[REGION]["old"])
        eu.text("alias", "update", "alias/main", key)
        eu.text("alias", "create", "alias/removed", key)
        eu.text("alias", "delete", "alias/removed")
        self.encrypt(key, "first-material", "--context", "order=1", "--context", "shop=köln")
        eu.text("key", "enable-rotation", key, "--days", 90)
        eu.text("key", "rotate", key)
        self.encrypt(key, "second-material")
        eu.text("cluster", "rotate-domain-key")
        eu.text("key", "rotate", key)
        self.encrypt(key, "third-material")
        self.show(eu, "key", "decrypt", self.save("files/data-key", eu("key", "data-key", key)["CiphertextBlob"]))

        # More than one frame.
        self.save("files/document", "".join(f"line {number}\n" for number in range(7000)))
        for file, options in [("files/document", []), ("files/message", ["--signed"])]:
            eu.text("file", "encrypt", "--key-id", key, file, "--out", f"{file}.encrypted", "--context=a=b", *options)
            self.show(eu, "file", "show", f"{file}.encrypted")

        disabled = self.key(eu, "disabled")
        self.encrypt(disabled, "disabled", error="DisabledException")
        eu.text("key", "enable-rotation", disabled)
        eu.text("key", "disable-rotation", disabled)
        eu.text("key", "disable", disabled)
        pending = self.key(eu, "pending-deletion")
        self.encrypt(pending, "pending-deletion", error="KMSInvalidStateException")
        eu.text("key", "schedule-deletion", pending, "--days", 30)
        cancelled = self.key(eu, "deletion-cancelled")
        eu.text("key", "schedule-deletion", cancelled, "--days", 7)
        eu.text("key", "cancel-deletion", cancelled)

    def create_multi_region_keys(self) -> None:
        key = self.replicated_key(self.eu, self.us, "primary")
        self.encrypt(key, "multi-region-first", also_in=self.us)
        self.eu.text("key", "rotate", key)
        self.deployment.wait_until_replicated()
        self.encrypt(key, "multi-region-second", also_in=self.us)
        self.encrypt(self.replicated_key(self.us, self.eu, "replica"), "replica", also_in=self.us)
        self.move_primary(self.replicated_key(self.eu, self.us, "moved"), self.eu, self.us)

    # Callers

    def principal(self, name: str, kind: str = "user") -> None:
        self.eu.text("principal", "create", user(name), "--kind", kind, "--out", f"{REGION}/{name}")

    def show_caller(self, node: Node, name: str, error: str | None = None) -> None:
        self.show(node, "key", "decrypt", "files/replica.ciphertext", caller=f"{REGION}/{name}", error=error)

    def create_principals(self) -> None:
        eu = self.eu
        self.principal("revoked")
        (row,) = [row for row in eu("principal", "list")["Principals"] if row["Arn"] == user("revoked")]
        eu.text("principal", "renew", user("revoked"), "--out", f"{REGION}/renewed")
        eu.text("principal", "revoke", user("revoked"), row["Certificates"][0]["SerialNumber"])
        self.principal("disabled")
        eu.text("principal", "disable", user("disabled"))
        eu("principal", "create", user("outside"), "--kind", "user", "--outside")
        for name in ["trusted", "distrusted"]:
            directory = self.deployment.directory / REGION
            issuer = write_authority(directory / f"{name}-authority")
            write_principal_certificate(directory / name, user("outside"), issuer)
            eu.text("authority", "add", f"{REGION}/{name}-authority.pem")
        (distrusted,) = [row for row in eu("authority", "list")["Authorities"] if "distrusted" in row["Subject"]]
        eu.text("authority", "remove", distrusted["Fingerprint"])
        for node in [self.eu, self.us]:
            self.show_caller(node, "renewed")
            self.show_caller(node, "trusted")
            self.show_caller(node, "revoked", error="UnrecognizedClientException")
            self.show_caller(node, "disabled", error="UnrecognizedClientException")

    def create_quotas(self) -> None:
        eu = self.eu
        self.us.text("quota", "profile", "apply", "aws-us-east-1")
        eu.text("quota", "set", "--each-principal", "--limit", "5000/s", "--burst", 8000, "--limit", "90000/m")
        eu.text("quota", "set", "--account", ACCOUNT, "--covers", "CreateKey", "--limit", "1000/d")
        eu.text("quota", "set", "--each-account", "--limit", "9000/s")
        eu.text("quota", "delete", "--each-account")
        self.principal("throttled")
        eu.text("quota", "set", "--principal", user("throttled"), "--limit", "3/d")
        wait_until(lambda: not eu.succeeds("key", "random", caller=f"{REGION}/throttled"))
        self.show_caller(eu, "throttled", error="ThrottlingException")

    # Roots

    def add_shamir_root(self, *options: Argument) -> list[str]:
        keepers = ["ada", "max", "lee"]
        for name in keepers:
            self.principal(name, "operator")
        root = self.eu("root", "add", 1, "shamir", *options, *(f"--keeper={user(name)}" for name in keepers))["RootId"]
        return [self.eu("root", "take-share", 1, root, caller=f"{REGION}/{name}")["Share"] for name in keepers]

    def create_roots(self) -> None:
        eu, directory = self.eu, self.eu.directory
        removed = eu("root", "add", 1, "file", "--path", directory / "removed.key")["RootId"]
        eu.text("root", "remove", 1, removed)
        passphrase = self.deployment.directory / self.save(f"{REGION}/passphrase", "another passphrase")
        eu("root", "add", 1, "passphrase", "--params", directory / "root.params", "--credential", passphrase)
        shares = self.add_shamir_root("--path", directory / "shares.root", "--needed", 2)
        for number, share in enumerate(shares, 1):
            self.save(f"{REGION}/share-{number}", share)

    # The record

    def show_region(self, node: Node) -> None:
        for noun in ["key", "alias", "principal", "authority", "quota"]:
            self.show(node, noun, "list")
        for key in self.keys[node.region].values():
            self.show_key(node, key)
        self.show(node, "region", "report")
        link = ["Endpoints", "HeardMilliseconds", "PulledMilliseconds", "BehindMilliseconds", "UnshippedMilliseconds"]
        self.show(node, "region", "status", ignored=["History", "Behind", "Unshipped", *link])
        self.show(node, "root", "list", ignored=["Place", "Health", "Reason"], in_snapshot=False)

    def show_key(self, node: Node, key: str) -> None:
        for verb in ["show", "tags", "rotations"]:
            self.show(node, "key", verb, key)
        if key.startswith("mrk-"):
            self.show(node, "key", "replication", key, ignored=["Change"])

    def record(self) -> None:
        for node in self.deployment.nodes.values():
            node.text("snapshot", "save", f"{node.region}.snapshot")
            self.show_region(node)
        self.show(self.us, "snapshot", "show", f"{OTHER_REGION}.snapshot")
        self.send_calls()

    def send_calls(self) -> None:
        unexpected = []
        for call in self.calls:
            expected, call.response = call.response, call.send(self.deployment)
            if expected != (call.response if "Error" in call.response else None):
                unexpected.append(f"{call}: {call.response}")
        assert not unexpected, "\n".join(unexpected)
