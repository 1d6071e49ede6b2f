"""The shell in which a walk types."""

import json
import os
import subprocess
import time
from pathlib import Path
from typing import Any

from support import TIMEOUT_SECONDS

TRANSCRIPT = Path("/transcript")


class Shell:
    """Each statement runs in a process of its own, and passes its variables on to the next."""

    def __init__(self, directory: Path, **variables: str) -> None:
        directory.mkdir(exist_ok=True)
        self.directory, self.variables = directory, dict(os.environ) | variables

    def type(
        self, statement: str, stdin: int = subprocess.DEVNULL, **variables: str
    ) -> subprocess.CompletedProcess[str]:
        """`variables` are for this statement alone, which then passes none on."""
        saved, began = Path("/tmp/variables"), time.monotonic()
        saved.write_text("")
        script = statement if variables else f"trap 'env -0 > {saved}' EXIT\n{statement}"
        result = subprocess.run(
            ["bash", "-auo", "pipefail", "-c", script],
            cwd=self.directory,
            env=self.variables | variables,
            stdin=stdin,
            capture_output=True,
            errors="replace",
            timeout=TIMEOUT_SECONDS,
            check=False,
        )
        passed = (it.split("=", 1) for it in saved.read_text().split("\0") if it)
        self.variables |= {name: value for name, value in passed if not name.startswith("BASH_FUNC_")}
        with TRANSCRIPT.open("a") as transcript:
            ending = f"status {result.returncode} after {time.monotonic() - began:.2f} s"
            print(f"$ {statement}\n{result.stdout[:3000]}{result.stderr}[{ending}]", file=transcript)
        return result

    def confirm(self, statement: str) -> subprocess.CompletedProcess[str]:
        """Types a statement at a terminal, and answers yes."""
        keyboard, terminal = os.openpty()
        with open(keyboard, "wb", buffering=0) as keys, open(terminal, "rb"):
            keys.write(b"yes\n")
            return self.type(statement, terminal)

    def __call__(self, script: str, **variables: str) -> str:
        """Runs a script that must succeed."""
        result = self.type(f"set -e; {script}", **variables)
        assert result.returncode == 0, f"{script}\n{result.stdout}{result.stderr}"
        return result.stdout

    def json(self, line: str) -> Any:
        return json.loads(self(f"keyward {line}", KEYWARD_OUTPUT="json"))

    def works(self, statement: str) -> bool:
        return self.type(statement).returncode == 0
