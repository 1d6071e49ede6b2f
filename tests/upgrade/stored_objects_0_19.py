"""Adds a third Region, whose continuous backup has two histories. The first one was never merged."""

import shutil

from processes import Process
from stored_objects import FILE_ROOT, user
from stored_objects_0_9 import Objects09
from stored_regions import Deployment, Node
from support import wait_until

THIRD_REGION = "ap-south-1"
STORE = f"backups/{THIRD_REGION}"
RECOVERY_KEY = f"safe/{THIRD_REGION}.key"
# Each has a key and a ciphertext.
KEYS = ["both", "first", "second"]


def third_node(deployment: Deployment) -> Node:
    return deployment.further_node(THIRD_REGION, THIRD_REGION)


def follow(node: Node) -> Process:
    """Starts the job of the third Region, and waits for its first run."""
    deployment, files = node.deployment, f"{THIRD_REGION}/backup"
    options = ["--endpoint", node.address, "--ca", f"{THIRD_REGION}/ca.pem", "--cert", f"{files}.pem"]
    options += ["--key", f"{files}.key", "--output", "json", "--timeout", "60"]
    command = [deployment.binary, "backup", "run", "--follow", "--to", STORE, *options]
    job = deployment.spawn(command, deployment.directory / "job.log")
    job.wait_until(lambda: '"Problems": []' in job.output())
    return job


def encrypt_with_new_key(node: Node, name: str) -> None:
    key = node("key", "create")["KeyId"]
    blob = node("key", "encrypt", key, "files/message")["CiphertextBlob"]
    (node.deployment.directory / f"files/history-{name}.ciphertext").write_text(blob)


class Objects019(Objects09):
    def record(self) -> None:
        node, early = third_node(self.deployment), f"{THIRD_REGION}/early.snapshot"
        self.initialize(node, FILE_ROOT)
        node.text("recovery-key", "create", RECOVERY_KEY)
        node.text("recovery-key", "set", f"{RECOVERY_KEY}.pub")
        for name, kind in [("backup", "backup"), ("dismissed", "user")]:
            node.text("principal", "create", user(name), "--kind", kind, "--out", f"{THIRD_REGION}/{name}")
        job = follow(node)
        wait_until(lambda: node.succeeds("backup", "rule", "enable"))
        encrypt_with_new_key(node, "both")
        node.text("snapshot", "save", early)
        node.text("principal", "disable", user("dismissed"))
        encrypt_with_new_key(node, "first")
        job.stop()
        node.stop()

        shutil.rmtree(node.directory / "data")
        node.text("snapshot", "restore", early, "--config", node.config)
        node.start()
        job = follow(node)
        encrypt_with_new_key(node, "second")
        job.stop()
        node.stop()
        super().record()
