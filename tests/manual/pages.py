"""Reads the repository's Markdown files: their headings, anchors and links."""

import collections
import pathlib
import re
import subprocess
import tempfile
from collections.abc import Iterator

ROOT = pathlib.Path(__file__).resolve().parents[2]
FENCED = re.compile(r"(?ms)^[ >]*(`{3,}|~{3,}).*?^[ >]*\1 *$")
CODE = re.compile(r"(?s)(?<!`)(`+)(?!`)((?:(?!\n\n).)+?)(?<!`)\1(?!`)")
TARGETS = re.compile(r'(?m)\]\(<?([^\s)>]+)>?(?: "[^"]*")?\)|^\[[^\]^]+\]: +(\S+)|<(?:a|img) [^>]*(?:href|src)="(.*?)"')


def files(root: pathlib.Path) -> list[pathlib.Path]:
    """Returns the files that git would add. It uses an empty repository, because CI's copy of the sources has none."""
    with tempfile.TemporaryDirectory() as empty:
        subprocess.run(["git", "init", "--quiet", "--bare", empty], check=True)
        command = ["git", "--git-dir", empty, "--work-tree", ".", "ls-files", "-z", "--others", "--exclude-standard"]
        names = subprocess.run(command, cwd=root, check=True, capture_output=True, text=True).stdout.split("\0")
    return sorted({root / name for name in names if (root / name).is_file()})


def blank(pattern: re.Pattern[str], text: str) -> str:
    """Removes the matches, and keeps the numbers of lines."""
    return pattern.sub(lambda found: "\n" * found[0].count("\n"), text)


def line_at(text: str, offset: int) -> int:
    return text.count("\n", 0, offset) + 1


def headings(text: str) -> list[str]:
    """Returns the headings as a reader sees them, without markup."""
    found = re.findall(r"(?m)^#{1,6} +(.*?) *$", blank(FENCED, text))
    return [re.sub(r"\[(.*?)\]\(.*?\)|[`*]", r"\1", heading) for heading in found]


def titles(text: str) -> list[str]:
    """Returns what code may quote: the headings, and the bold words that begin a paragraph or an item."""
    return headings(text) + re.findall(r"(?m)^(?:[-*] |\d+\. )?\*\*(.+?)[.:]?\*\*", text)


def anchor(heading: str) -> str:
    """GitHub and mdBook agree on this, as long as book.toml turns off smart punctuation."""
    return re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-")


def anchors(text: str) -> set[str]:
    """Leaves out `{#name}` after a heading, which only mdBook understands."""
    counts = collections.Counter(map(anchor, headings(text)))
    repeated = {f"{name}-{number}" for name, count in counts.items() for number in range(1, count)}
    return {*counts, *repeated, *re.findall(r'<a id="(.*?)"', blank(FENCED, text))}


def links(text: str) -> Iterator[tuple[int, str]]:
    """Yields the line and the target of each link that stays in the repository."""
    prose = blank(CODE, blank(FENCED, text))
    for found in TARGETS.finditer(prose):
        target = found[1] or found[2] or found[3]
        if not re.match(r"[a-z]+:", target):
            yield line_at(prose, found.start()), target
