"""A SoftHSM token behind a filter that counts calls and injects faults, and Regions with a custom key store in it."""

import contextlib
import ctypes
import enum
import mmap
import os
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from production import Region
from support import ACCOUNT, ROOT, run, wait_until

SOFTHSM = "/usr/lib/softhsm/libsofthsm2.so"
PIN = "pin-27182818"
CLUSTER = "cluster-abcdefghijk"


class Fault(enum.IntEnum):
    """tests/region/shims/store_token.c explains them."""

    NONE = 0
    PULLED = 1
    HANGS = 2
    HANGS_FOREVER = 3
    HANGS_AFTER_GENERATE = 4
    WRONG_ANSWERS = 5
    EXTRACTABLE_KEYS = 6
    NO_KEY_PAIRS = 7
    REUSED_HANDLES = 8
    LOCKED = 9
    BROKEN_LOGIN = 10
    ONE_DEVICE_ERROR = 11
    SOME_DEVICE_ERRORS = 12
    SLOW_START = 13
    LONG_DECRYPTS_FAIL = 14
    SOME_SESSIONS_END = 15
    ONE_GENERAL_ERROR = 16


class Control(ctypes.Structure):
    """The memory that the filters of all processes share: the fault, and then counters."""

    _fields_ = tuple(
        (name, ctypes.c_ulong)
        for names in (
            ("slot", "fault", "pulls"),
            ("initializations", "logins", "encryptions", "decryptions", "signatures", "random_bytes", "hanging"),
        )
        for name in names
    )


class Token:
    """A new token in `directory`. Processes need `variables`, and load `module`: the filter around `inner`."""

    def __init__(self, directory: Path, label: str = "store", inner: str | Path = SOFTHSM) -> None:
        self.label, self.module = label, directory / "store_token.so"
        (directory / "tokens").mkdir(parents=True)
        configuration = directory / "softhsm2.conf"
        configuration.write_text(f"directories.tokendir = {directory / 'tokens'}\nlog.level = ERROR\n")
        self.variables = {"SOFTHSM2_CONF": str(configuration)}
        with (directory / "control").open("w+b") as file:
            file.truncate(ctypes.sizeof(Control))
            self.control = Control.from_buffer(mmap.mmap(file.fileno(), 0))
        self.control.slot = self.add_token(label)
        names = [f'-DCONTROL="{directory / "control"}"', f'-DINNER="{inner}"']
        run("cc", "-shared", "-fPIC", *names, "-o", self.module, ROOT / "tests/region/shims/store_token.c")

    def add_token(self, label: str) -> int:
        """Creates another token of the same module, which has no faults. Returns its slot."""
        options = ["--init-token", "--free", "--label", label, "--so-pin", "31415926", "--pin", PIN]
        return int(run("softhsm2-util", *options, env=os.environ | self.variables).split()[-1])

    def allow(self, configuration: str) -> str:
        """Returns a node's configuration with the module allowed."""
        setting = f'[key_stores]\nallowed_modules = ["{self.module}"]\n'
        others = re.sub(r"(?m)^allowed_modules = .*\n", "", configuration)
        return others.replace("[key_stores]\n", setting) if "\n[key_stores]\n" in others else f"{others}\n{setting}"

    def registration(self, cluster: str = CLUSTER, label: str | None = None, module: Path | None = None) -> list[str]:
        """Returns the arguments of the command that registers the token."""
        token = ["--module", str(module or self.module), "--label", label or self.label]
        return ["hsm", "register", cluster, *token, "--account", ACCOUNT]

    @contextlib.contextmanager
    def fault(self, fault: Fault) -> Iterator[None]:
        self.control.fault = fault
        self.control.pulls += fault == Fault.PULLED
        try:
            yield
        finally:
            self.control.fault = Fault.NONE

    def tool(self, *arguments: str | Path) -> str:
        """Runs pkcs11-tool as the token's user, without the filter."""
        login = ["--module", SOFTHSM, "--token-label", self.label, "--login", "--pin", PIN]
        return str(run("pkcs11-tool", *login, *arguments, env=os.environ | self.variables))

    def objects(self, arn: str) -> list[str]:
        """Returns what pkcs11-tool says about each object of a KMS key."""
        return [text for text in re.split(r"\n(?=\S)", self.tool("--list-objects")) if arn in text]

    def labels(self) -> list[str]:
        """Returns the label of each object, sorted."""
        return sorted(re.findall(r"label: +(.*)", self.tool("--list-objects")))

    def delete(self, arn: str, kind: str = "secrkey") -> None:
        self.tool("--delete-object", "--type", kind, "--label", arn)


def region_with(binary: str, directory: Path, token: Token, **variables: str) -> Region:
    """Returns a Region of three nodes that may load the token's module. Enter it to start it."""
    return Region(binary, directory, token.allow, **token.variables, **variables)


def describe(kms: Any, store: str) -> Any:
    return kms.describe_custom_key_stores(CustomKeyStoreId=store)["CustomKeyStores"][0]


def connect(kms: Any, store: str) -> Any:
    """Connects a store, and returns its description once that has succeeded or failed."""
    kms.connect_custom_key_store(CustomKeyStoreId=store)
    return wait_until(lambda: (now := describe(kms, store))["ConnectionState"] != "CONNECTING" and now)


def create_store(kms: Any, name: str = "hsm", cluster: str = CLUSTER, pin: str = PIN) -> str:
    """Creates a store in a registered token, and returns its id."""
    created = kms.create_custom_key_store(CustomKeyStoreName=name, CloudHsmClusterId=cluster, KeyStorePassword=pin)
    return str(created["CustomKeyStoreId"])


def create_key(kms: Any, store: str, spec: str = "SYMMETRIC_DEFAULT", **members: Any) -> str:
    """Creates a key in a store, and returns its ARN."""
    usage = "ENCRYPT_DECRYPT" if spec == "SYMMETRIC_DEFAULT" else "SIGN_VERIFY"
    created = kms.create_key(Origin="AWS_CLOUDHSM", CustomKeyStoreId=store, KeySpec=spec, KeyUsage=usage, **members)
    return str(created["KeyMetadata"]["Arn"])
