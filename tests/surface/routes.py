"""The HTTP routes of a node and of the console, the actions of IAM and STS, and the S3 server's operations."""

import pathlib
import re
from collections.abc import Iterator


def entries(root: pathlib.Path) -> Iterator[str]:
    def find(file: str, pattern: str) -> list[tuple[str, ...]]:
        return re.findall(pattern, (root / "crates" / file).read_text())

    for file in ["server/node/src/observe.rs", "server/node/src/health.rs"]:
        for path, method in find(file, r'\.route\(\s*"(.*?)",\s*(\w+)'):
            yield f"keyward {method.upper()} {path}"
    for method, segments in find("tools/ui/src/routes.rs", r"\((GET|POST), \[(.*?)\]\) =>"):
        names = [literal or "*" for literal, _ in re.findall(r'"(.*?)"|(\w+)', segments)]
        yield f"keyward ui {method} /{'/'.join(names)}"
    for name, required, optional in find("contract/api/src/actions/calls.rs", r"(\w+:\w+)\(([\w ]*)\[([\w ]*)\]\)"):
        yield f"keyward {name} needs [{' '.join(required.split())}]"
        yield from (f"keyward {name} {parameter}" for parameter in re.findall(r"\w+", f"{required} {optional}"))
    for name, method, level, query in find(
        "tools/s3/src/operations.rs", r'line\("(\w+)",\s*"(\w+)",\s*(\w+),\s*"(.*?)"'
    ):
        yield f"keyward-s3 {method} {level}{query and '?'}{query} {name}"
