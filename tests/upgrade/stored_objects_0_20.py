"""Adds KMIP objects and Tang names, and a Region of three nodes whose logs have entries that are not applied."""

import shutil

from stored_objects import FILE_ROOT, user
from stored_objects_0_19 import Objects019, encrypt_with_new_key
from stored_regions import Deployment, Node
from stored_volume_keys import KEY, write_volume_keys
from support import OTHER_REGION, wait_until

CRASHED_REGION = "sa-east-1"
# The members of a Region store each other's addresses, so these nodes keep their ports.
CRASHED_PORTS = [9100, 9110, 9120]


def crashed_nodes(deployment: Deployment) -> list[Node]:
    names = [CRASHED_REGION, f"{CRASHED_REGION}-2", f"{CRASHED_REGION}-3"]
    return [Node(deployment, CRASHED_REGION, name, port) for name, port in zip(names, CRASHED_PORTS, strict=True)]


def start_all(nodes: list[Node]) -> None:
    for node in nodes:
        node.launch()
    for node in nodes:
        node.wait_until_serving()


class Objects020(Objects019):
    def configure(self, node: Node, root: str, further: str = "") -> None:
        super().configure(node, root, further)
        if node is self.eu or node.region == CRASHED_REGION:
            node.config.write_text(f'{node.config.read_text()}\n[kmip]\nlisten = "{node.kmip_address}"\n')

    def change(self) -> None:
        super().change()
        eu, us = self.eu, self.us
        write_volume_keys(eu, "--multi-region")
        key = eu("key", "show", KEY)["KeyId"]
        eu.text("key", "replicate", key, OTHER_REGION)
        eu.text("tang", "replicate", "rotated", OTHER_REGION)
        wait_until(lambda: us.succeeds("key", "data-key", key) and us("kmip", "list", "--key-id", key)["Objects"])
        for node in [eu, us]:
            self.show(node, "kmip", "list", "--key-id", key, ignored=["LastUsedDate"])
            self.show(node, "tang", "list", ignored=["LastUnlock"])
        self.show(eu, "kmip", "client", "list", "--key-id", key)

    def record(self) -> None:
        self.write_crashed_region()
        super().record()

    def write_crashed_region(self) -> None:
        """A node syncs its log, and not its state. So a power failure can leave the state as it was at the start."""
        nodes = crashed_nodes(self.deployment)
        first = nodes[0]
        self.initialize(first, FILE_ROOT)
        for node in nodes[1:]:
            self.configure(node, FILE_ROOT)
            self.join(node, first)
            node.start()
        wait_until(lambda: [member["Role"] for member in first("cluster", "status")["Nodes"]] == ["voter"] * 3)
        encrypt_with_new_key(first, "applied")
        first.text("principal", "create", user("dismissed"), "--kind", "user", "--out", f"{CRASHED_REGION}/dismissed")
        for node in nodes:
            node.stop()
            shutil.copytree(node.directory / "data/state", node.directory / "state")

        start_all(nodes)
        encrypt_with_new_key(first, "not-applied")
        write_volume_keys(first)
        first.text("principal", "disable", user("dismissed"))
        for node in nodes:
            node.kill()
        for node in nodes:
            shutil.rmtree(node.directory / "data/state")
            (node.directory / "state").rename(node.directory / "data/state")
