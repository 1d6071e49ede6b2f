"""SoftHSM tokens, and modules around SoftHSM that imitate devices (tests/region/shims/imitated_token.c)."""

import os
import re
from pathlib import Path

from support import ROOT, run

SOFTHSM = "/usr/lib/softhsm/libsofthsm2.so"


class SoftHsm:
    """A directory of tokens. Processes that use them need the variables `env`."""

    def __init__(self, directory: Path) -> None:
        self.directory, self.tokens = directory, directory / "tokens"
        self.tokens.mkdir(parents=True, exist_ok=True)
        configuration = directory / "softhsm2.conf"
        configuration.write_text(f"directories.tokendir = {self.tokens}\nlog.level = ERROR\n")
        self.env = {"SOFTHSM2_CONF": str(configuration)}

    def _serials(self) -> set[str]:
        listed = run("softhsm2-util", "--show-slots", env=os.environ | self.env)
        return set(re.findall(r"Serial number: +([0-9a-f]{16})", listed))

    def create(self, label: str, pin: str) -> str:
        """Creates a token, and returns its serial number."""
        before = self._serials()
        options = ["--init-token", "--free", "--label", label, "--so-pin", "31415926", "--pin", pin]
        run("softhsm2-util", *options, env=os.environ | self.env)
        [serial] = self._serials() - before
        return serial

    def files(self, serial: str) -> Path:
        """Returns the directory of a token."""
        [found] = (path for path in self.tokens.glob("*/token.object") if serial.encode() in path.read_bytes())
        return found.parent

    def change_serial(self, serial: str, new: str) -> None:
        """Makes a token look like a backup that was restored into another device."""
        path = self.files(serial) / "token.object"
        path.write_bytes(path.read_bytes().replace(serial.encode(), new.encode()))

    def module(self, device: str) -> Path:
        """Returns the module that imitates a device."""
        path = self.directory / f"{device}.so"
        if not path.exists():
            source = ROOT / "tests/region/shims/imitated_token.c"
            run("cc", "-shared", "-fPIC", f"-DDEVICE={device.upper()}", "-o", path, source)
        return path

    def logins(self) -> list[str]:
        """Returns "SERIAL ok" or "SERIAL wrong" for each PIN that was tried through an imitation."""
        path = self.directory / "softhsm2.conf.logins"
        return path.read_text().splitlines() if path.exists() else []

    def tool(self, label: str, pin: str, *arguments: str | Path) -> str:
        """Runs pkcs11-tool on a token."""
        token = ["--module", SOFTHSM, "--token-label", label, "--login", "--pin", pin]
        return str(run("pkcs11-tool", *token, *arguments, env=os.environ | self.env))

    def objects(self, label: str, pin: str) -> str:
        """Returns the list of a token's objects."""
        return self.tool(label, pin, "--list-objects")
