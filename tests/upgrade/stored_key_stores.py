"""The token and the XKS proxy behind the custom key stores of a fixture. Their keys are in its directory `stores`."""

import contextlib
import datetime
import json
import subprocess
import types
from collections.abc import Iterator
from pathlib import Path
from unittest import mock

import xks_proxy
from stored_regions import HOST, Deployment, Node
from support import wait_until
from tokens import SOFTHSM

# A registration has an absolute path, which cannot change. This one leads to a link in the fixture's directory.
MODULE = "/proc/self/cwd/stores/module.so"
CLUSTER, LABEL, PIN = "cluster-storedfixture", "fixture", "pin-31415926"
EXTERNAL_KEY = "stored-key"


def settings(directory: Path) -> str:
    """Returns the section of a node's configuration that allows the stores of the fixture in `directory`."""
    return (
        f'[key_stores]\nallowed_modules = ["{MODULE}"]\nallowed_addresses = ["{HOST}"]\n'
        f'ca_file = "{directory}/stores/proxy.pem"\nproxy_timeout_ms = 10000\n'
    )


def link_module(deployment: Deployment) -> None:
    (deployment.directory / "stores/module.so").symlink_to(SOFTHSM)


def create_token(deployment: Deployment) -> None:
    directory = deployment.directory / "stores"
    (directory / "tokens").mkdir(parents=True)
    (directory / "softhsm2.conf").write_text("directories.tokendir = stores/tokens\nlog.level = ERROR\n")
    command = ["softhsm2-util", "--init-token", "--free", "--label", LABEL, "--so-pin", "27182818", "--pin", PIN]
    subprocess.run(command, check=True, capture_output=True, cwd=deployment.directory, env=deployment.environment())
    link_module(deployment)


@contextlib.contextmanager
def running_proxy(deployment: Deployment) -> Iterator[xks_proxy.XksProxy]:
    """Runs the proxy on a free port, with the credential, the key and the clock of the fixture."""

    class FixtureTime(datetime.datetime):
        @classmethod
        def now(cls, tz: datetime.tzinfo | None = None) -> datetime.datetime:
            return deployment.clock.now().astimezone(tz)

    directory = deployment.directory / "stores"
    secrets = json.loads((directory / "proxy.json").read_text())
    clock = types.SimpleNamespace(**vars(datetime) | {"datetime": FixtureTime})
    with xks_proxy.XksProxy(host=HOST) as proxy, mock.patch.object(xks_proxy, "datetime", clock):
        proxy.credentials = {secrets["AccessKeyId"]: secrets["SecretAccessKey"]}
        proxy.add_key(EXTERNAL_KEY, material=bytes.fromhex(secrets["Key"]))
        proxy.use_certificate(directory / "proxy-identity.pem")
        yield proxy


def connect(node: Node, store: str) -> None:
    node.text("key-store", "connect", store)
    wait_until(lambda: node("key-store", "show", store)["ConnectionState"] == "CONNECTED")
