"""A Region of `keyward setup` with no options, whose nodes unlock each other."""

import shutil
from collections.abc import Callable
from pathlib import Path
from typing import Any

from setup_support import HOSTS, Fleet
from support import ACCOUNT, wait_until

APP = f"arn:aws:iam::{ACCOUNT}:user/app"
RECOVERY_KEY = "--recovery-key region/recovery.key"


def address(fleet: Fleet, host: str) -> str:
    return f"{host}:{fleet.port}"


def data(fleet: Fleet, host: str) -> Path:
    return fleet.config(host).parent / "data"


def member(fleet: Fleet, host: str) -> Any:
    [node] = [it for it in fleet.operator("cluster status")["Nodes"] if it["Address"] == address(fleet, host)]
    return node


def refusal(fleet: Fleet, line: str) -> str:
    return fleet.run(line, 3, **fleet.variables()).stderr


def app_variables(fleet: Fleet) -> dict[str, str]:
    if not (fleet.directory / "app.key").exists():
        fleet.operator(f"principal create {APP} --kind administrator --kind user --out app")
    return fleet.variables() | {"KEYWARD_CERT": "app.pem", "KEYWARD_KEY": "app.key"}


def new_ciphertext(fleet: Fleet) -> Callable[[], bool]:
    """Returns a function that tells whether it still decrypts."""
    app = app_variables(fleet)
    key = fleet("key create", **app)["KeyId"]
    (fleet.directory / "plain").write_text("secret")
    (fleet.directory / key).write_text(fleet(f"key encrypt {key} plain", **app)["CiphertextBlob"])
    return lambda: fleet.run(f"key decrypt {key}", **app).stdout == "secret"


def until_ready(fleet: Fleet, *hosts: str) -> None:
    wait_until(lambda: all(fleet.readiness(host) == "ready\n" for host in hosts))


def until_locked(fleet: Fleet, host: str) -> str:
    """Returns what its health check says."""
    wait_until(lambda: "to unlock it" in fleet.readiness(host))
    return fleet.readiness(host)


def copy_disk(fleet: Fleet, host: str, name: str) -> Path:
    """Returns the configuration on a copy of a stopped node's disk."""
    shutil.copytree(fleet.directory / host, fleet.directory / name)
    return fleet.config(name)


def events(fleet: Fleet, name: str, hosts: list[str] = HOSTS) -> str:
    queries = (f"audit query --config {fleet.config(host)} --event {name} --output json" for host in hosts)
    return "".join(fleet.run(query).stdout for query in queries)
