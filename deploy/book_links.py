"""A preprocessor for mdBook: adds a chapter for each file outside of docs/ that the manual links to.

The book has only what is in docs/, so such links would be dead. Markdown files go to repository/. Other files, and
listings of directories, go to files/, which the search leaves out.
"""

import json
import os
import pathlib
import re
import sys
from collections.abc import Iterator
from typing import Any

ROOT = pathlib.Path(__file__).resolve().parents[1]
DOCS = ROOT / "docs"
LINK = re.compile(r"(?<=\]\()[^\s)#:]+(?=[#)])")
Item = dict[str, Any]


def chapters(items: list[Item]) -> Iterator[Item]:
    for item in items:
        if "Chapter" in item:
            yield item["Chapter"]
            yield from chapters(item["Chapter"]["sub_items"])


def path_in_book(file: pathlib.Path) -> str:
    if file.is_relative_to(DOCS) and file.is_file():
        return file.relative_to(DOCS).as_posix()
    name = file.relative_to(ROOT).as_posix()
    return f"repository/{name}" if file.suffix == ".md" else f"files/{name}.md"


def with_book_links(text: str, file: pathlib.Path, outside: list[pathlib.Path]) -> str:
    """Rewrites the links in the text of a file, and appends to `outside` the targets that need a chapter."""

    def rewrite(link: re.Match[str]) -> str:
        target = ((file if file.is_dir() else file.parent) / link[0]).resolve()
        if not (target.exists() and target.is_relative_to(ROOT)):
            return link[0]
        if not (DOCS / path_in_book(target)).exists() and target not in outside:
            outside.append(target)
        return os.path.relpath(path_in_book(target), os.path.dirname(path_in_book(file)) or ".")

    return LINK.sub(rewrite, text)


def content(file: pathlib.Path, outside: list[pathlib.Path]) -> str:
    title = f"# {file.relative_to(ROOT)}\n\n"
    if file.is_dir():
        entries = [f"* [{it.name}]({it.name})" if it.is_file() else f"* {it.name}/" for it in sorted(file.iterdir())]
        return title + with_book_links("\n".join(entries), file, outside)
    data = file.read_bytes()
    if b"\0" in data:
        return f"{title}This file is not text. Open it in the repository."
    if file.suffix == ".md":
        return with_book_links(data.decode(), file, outside)
    return f"{title}``````{file.suffix[1:]}\n{data.decode(errors='replace').rstrip()}\n``````\n"


def chapter(name: str, path: str, text: str, sub_items: list[Item]) -> Item:
    fields = {"name": name, "content": text, "path": path, "source_path": path, "sub_items": sub_items}
    return {"Chapter": {**fields, "number": None, "parent_names": []}}


def add_outside_files(items: list[Item]) -> None:
    outside: list[pathlib.Path] = []
    for page in chapters(items):
        if page["path"]:
            page["content"] = with_book_links(page["content"], DOCS / page["path"], outside)
    # The list grows while it is read, because these files have links too.
    added = {str(file.relative_to(ROOT)): (path_in_book(file), content(file, outside)) for file in outside}
    listing = "".join(f"\n* [{name}]({path})" for name, (path, _) in sorted(added.items()))
    inner = [chapter(name, path, text, []) for name, (path, text) in sorted(added.items())]
    title = "Files of the repository"
    items.append(chapter(title, "files.md", f"# {title}\n\nThe manual links to these files.\n{listing}\n", inner))


def main() -> None:
    # mdBook first asks whether a preprocessor supports its renderer.
    if sys.argv[1:2] != ["supports"]:
        _, book = json.load(sys.stdin)
        add_outside_files(book["items"])
        json.dump(book, sys.stdout)


if __name__ == "__main__":
    main()
