"""Runs commands with `--output json`, and collects the path and the type of each field that they print."""

import json
import pathlib
import re
import shlex
import subprocess
from collections.abc import Iterator
from typing import Any

from environment import without_settings
from support import TIMEOUT_SECONDS

TYPES = {str: "string", bool: "boolean", int: "number", float: "number", list: "array", dict: "object"}


def fields(path: str, value: Any) -> Iterator[str]:
    # Whether a duration is known yet depends on timing.
    null = "number" if path.endswith(("Ms", "Milliseconds")) else "null"
    yield f"{path or '.'} {TYPES.get(type(value), null)}"
    if isinstance(value, dict):
        for name, member in value.items():
            yield from fields(f"{path}.{name}", member)
    elif isinstance(value, list):
        for item in value:
            yield from fields(f"{path}[]", item)


class Shell:
    def __init__(self, binary: str, commands: set[str], directory: pathlib.Path):
        self.binary, self.commands, self.directory = binary, commands, directory
        self.env: dict[str, str] = {}
        self.entries: set[str] = set()

    def run(self, line: str, stdin: str = "", **env: str) -> subprocess.CompletedProcess[str]:
        inherited = without_settings()
        return subprocess.run(
            [self.binary, *shlex.split(line)],
            input=stdin,
            env=inherited | {"KEYWARD_TIMEOUT": "60"} | self.env | env,  # RSA keys take long on a busy machine.
            cwd=self.directory,
            capture_output=True,
            text=True,
            check=False,
            timeout=TIMEOUT_SECONDS,
            start_new_session=True,  # Without a terminal, secrets are read from standard input.
        )

    def text(self, line: str, save: str | None = None) -> str:
        """Runs a command without collecting its output."""
        result = self.run(line)
        assert result.returncode == 0, f"keyward {line}: {result.stderr}"
        if save:
            self.write(save, result.stdout)
        return result.stdout

    def __call__(self, line: str, stdin: str = "", status: int = 0, **env: str) -> Any:
        result = self.run(line, stdin, KEYWARD_OUTPUT="json", **env)
        assert result.returncode == status, f"keyward {line}: {result.stdout}{result.stderr}"
        command = "keyward"
        for word in line.split():
            if f"{command} {word}" in self.commands:
                command += f" {word}"
        if status:
            error = json.loads(result.stderr.splitlines()[-1])
            self.entries.update(f"keyward (standard error) {field}" for field in fields("", error))
        if not result.stdout:
            return error if status else None
        # Some commands print one document after another.
        documents = [json.loads(text) for text in re.split(r"(?m)(?<=\n)(?=\{)", result.stdout)]
        self.entries.update(f"{command} {field}" for document in documents for field in fields("", document))
        return documents[-1]

    def script(self, lines: str) -> None:
        for line in lines.strip().splitlines():
            self(line.strip())

    def write(self, name: str, text: str) -> None:
        (self.directory / name).write_text(text)
        (self.directory / name).chmod(0o600)
