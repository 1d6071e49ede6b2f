"""Remembers which tests of the simulator have passed with which executable.

A simulation depends only on its executable and its seed, so a second run would repeat the first exactly.
"""

import hashlib
import json
import pathlib
from collections.abc import Mapping

# The tests that check this claim are never remembered.
ALWAYS_RUN = "the_same_seed_gives_the_same_trace"


class Simulated:
    def __init__(self, file: pathlib.Path, executable: pathlib.Path, env: Mapping[str, str]) -> None:
        # Variables such as KEYWARD_ONLY_SCENES narrow a test.
        variables = sorted(item for item in env.items() if item[0].startswith("KEYWARD_"))
        self.file, self.inputs = file, hashlib.sha256(executable.read_bytes() + repr(variables).encode()).hexdigest()
        try:
            self.passed: list[str] = json.loads(file.read_text()).get(self.inputs, [])
        except (OSError, ValueError):
            self.passed = []

    def remember(self, names: list[str]) -> None:
        self.file.write_text(json.dumps({self.inputs: self.passed + [it for it in names if ALWAYS_RUN not in it]}))
