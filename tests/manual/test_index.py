"""A reader finds every page, from the index and in the book."""

import json
import os
import subprocess
import sys

import pages

DOCS = pages.ROOT / "docs"
SUMMARY = DOCS / "SUMMARY.md"
PAGES = {file for file in pages.files(pages.ROOT) if file.suffix == ".md" and DOCS in file.parents} - {SUMMARY}


def linked_from(page):
    return [(page.parent / link.partition("#")[0]).resolve() for _, link in pages.links(page.read_text())]


def names(files):
    return sorted(str(file.relative_to(DOCS)) for file in files)


def test_the_summary_has_every_page_once():
    listed = linked_from(SUMMARY)
    assert set(names(listed)) == set(names(PAGES))
    assert len(listed) == len(PAGES)


def test_every_page_is_two_clicks_from_the_index():
    first = PAGES.intersection(linked_from(DOCS / "README.md"))
    second = {target for page in first for target in linked_from(page)}
    assert names(PAGES - first - second - {DOCS / "README.md"}) == []


def test_every_link_in_the_book_leads_to_a_chapter_or_a_picture():
    items = [
        {"Chapter": {"path": name, "content": (DOCS / name).read_text(), "sub_items": []}} for name in names(PAGES)
    ]
    command = [sys.executable, "-B", pages.ROOT / "deploy/book_links.py"]
    output = subprocess.check_output(command, input=json.dumps([{}, {"items": items}]), text=True)
    *manual, added = json.loads(output)["items"]
    book = {it["Chapter"]["path"]: it["Chapter"]["content"] for it in [*manual, added, *added["Chapter"]["sub_items"]]}
    assert "[node]" in book["files/deploy/keyward.toml.md"]
    targets = {
        os.path.normpath(os.path.join(os.path.dirname(path), link.partition("#")[0]))
        for path, text in book.items()
        for _, link in pages.links(text)
        if not link.startswith("#")
    }
    assert targets - set(book) - set(names(DOCS.rglob("*.png"))) == set()
