"""Writes docs/SUMMARY.md, the book's table of contents, from the index in docs/README.md."""

import os
import re
from collections.abc import Iterator

from markup import page
from pages import ROOT

DOCS = ROOT / "docs"
# These pages list the pages of a directory, which become their subchapters.
LISTS = {
    "govern/scenarios/README.md": "govern/scenarios",
    "reference/commands.md": "reference/commands",
    "internals/decisions.md": "decisions",
}


def chapters(section: str) -> Iterator[str]:
    for title, path in re.findall(r"(?m)^\| \[(.*?)\]\((.*?)\) \|", section):
        yield f"- [{title}]({path})"
        for file in sorted((DOCS / LISTS[path]).glob("*.md")) if path in LISTS else []:
            if file != DOCS / path:
                heading = file.read_text().partition("\n")[0].removeprefix("# ")
                yield f"  - [{heading}]({os.path.relpath(file, DOCS)})"


def generate() -> dict[str, str]:
    blocks = ["[The Keyward manual](README.md)"]
    for section in (DOCS / "README.md").read_text().split("\n## ")[1:]:
        blocks += ["# " + section.partition("\n")[0], "\n".join(chapters(section))]
    return {"../SUMMARY.md": page("Summary", "README.md", *blocks)}
