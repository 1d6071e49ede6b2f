"""The metrics of a running node, and those in the source that only a rare event shows."""

import pathlib
import re
import urllib.request

from support import TIMEOUT_SECONDS, wait_until


def entries(root: pathlib.Path, address: str) -> set[str]:
    source = "".join(file.read_text() for file in root.glob("crates/**/src/**/*.rs"))
    found = set()
    for kind, name, labels in re.findall(r'metrics::(counter|gauge)!\(\s*"(\w+)"(\)|,\s*"[^;]*?\))', source):
        found |= {f"{name} {kind}", *(f"{name} label {label}" for label in re.findall(r'"(\w+)" =>', labels))}
    described = re.findall(
        r'"((?:keyward|process)_\w+)",\s*"', (root / "crates/server/node/src/metric_help.rs").read_text()
    )

    def scrape_is_complete() -> bool:
        found.update(scrape(f"http://{address}/metrics"))
        return {entry.split()[0] for entry in found}.issuperset(described)

    found |= scrape(f"http://{address}/metrics/usage")
    wait_until(scrape_is_complete)
    return found


def scrape(url: str) -> set[str]:
    with urllib.request.urlopen(url, timeout=TIMEOUT_SECONDS) as response:
        page = response.read().decode()
    found = set(re.findall(r"(?m)^# TYPE (.*)", page))
    for name, labels in re.findall(r"(?m)^(\w+)\{(.*)\}", page):
        found.update(f"{name} label {label}" for label in re.findall(r'(\w+)="[^"]*"', labels))
    return found
