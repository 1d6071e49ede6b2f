"""Finds dead links in Markdown files, and mentions of pages and headings that do not exist in all other files.

To check some files or directories, or all: python3 -B tests/manual/links.py [PATH...]
"""

import functools
import os
import pathlib
import re
import sys
from collections.abc import Iterator

import pages

# Other people's documents, which the code cites.
FOREIGN = {"PROTOCOL-HTTP2.md"}
# These files make up pages and headings.
EXEMPT = {
    "deploy/book_links.py",
    "tests/manual/test_index.py",
    "tests/manual/test_links.py",
    "tests/clients/test_figures.py",
}
INSTALLED = "/usr/share/doc/keyward/"
MENTION = re.compile(r"(?<![\w./*{}$:-])(?:file:)?([\w./-]*\w\.md)\b(?:#([\w-]+))?")
# A space, or the break of a line in a comment or a string.
SPACE = r"(?:\\?\s+(?:(?://[/!]?|#) +)?)"
QUOTED = r'\\?["“]([A-Z`][^"“”]{1,80}?)\\?["”]'
HEADING_BEFORE = re.compile(rf"{QUOTED}{SPACE}in{SPACE}`?\Z")
HEADING_AFTER = re.compile(rf"`?(?:,{SPACE}|{SPACE}\(){QUOTED}")


class Checker:
    def __init__(self, root: pathlib.Path) -> None:
        self.root = root
        self.files = pages.files(root)
        self.existing = {*self.files, *(parent for file in self.files for parent in file.parents)}
        self.pages = {file: file.read_text() for file in self.files if file.suffix == ".md"}
        self.anchors = functools.cache(lambda page: pages.anchors(self.pages[page]))

    def problems(self) -> Iterator[str]:
        for file in self.files:
            name = file.relative_to(self.root).as_posix()
            content = file.read_bytes()
            if name in EXEMPT or b"\0" in content:
                continue
            text = content.decode(errors="replace")
            found = [*self.dead_links(file, text)] if file in self.pages else []
            found += self.dead_mentions(file, text) if ".md" in text else []
            yield from (f"{name}:{line}: {problem}" for line, problem in sorted(found))

    def dead_links(self, page: pathlib.Path, text: str) -> Iterator[tuple[int, str]]:
        for line, link in pages.links(text):
            path, _, anchor = link.partition("#")
            target = pathlib.Path(os.path.normpath(page.parent / path)) if path else page
            if target not in self.existing or not target.is_relative_to(self.root):
                yield line, f"{link}: there is no such file"
            elif anchor and (target not in self.pages or anchor not in self.anchors(target)):
                yield line, f"{link}: there is no such heading"

    def dead_mentions(self, file: pathlib.Path, text: str) -> Iterator[tuple[int, str]]:
        for found in MENTION.finditer(text):
            name, anchor = found[1].removeprefix(INSTALLED), found[2]
            is_link = text.endswith(("](", "]: "), 0, found.start())
            # In a page, a bare name may be any file of the reader's.
            if name in FOREIGN or file in self.pages and (is_link or not name.startswith("docs/")):
                continue
            line = pages.line_at(text, found.start())
            targets = self.pages_named(name)
            heading = quoted_heading(text, found)
            if not targets:
                yield line, f"{name}: there is no such page"
            elif anchor and not any(anchor in self.anchors(target) for target in targets):
                yield line, f"{name}#{anchor}: there is no such heading"
            elif heading and not any(heading in pages.titles(self.pages[target]) for target in targets):
                yield line, f'{name}: there is no heading "{heading}"'

    def pages_named(self, name: str) -> list[pathlib.Path]:
        """Code names a page by its whole path, or by the end of its path."""
        if self.root / name in self.pages:
            return [self.root / name]
        end = "/" + re.sub(r"^(\.*/)+", "", name)
        return [page for page in self.pages if page.as_posix().endswith(end)]


def quoted_heading(text: str, mention: re.Match[str]) -> str | None:
    found = HEADING_BEFORE.search(text, max(0, mention.start() - 120), mention.start())
    found = found or HEADING_AFTER.match(text, mention.end())
    return re.sub(SPACE, " ", found[1]).replace("`", "") if found else None


def main() -> int:
    wanted = tuple(pathlib.Path(name).resolve().relative_to(pages.ROOT).as_posix() for name in sys.argv[1:])
    found = [problem for problem in Checker(pages.ROOT).problems() if problem.startswith(wanted or "")]
    print("\n".join(found) or "no dead links")
    return bool(found)


if __name__ == "__main__":
    sys.exit(main())
