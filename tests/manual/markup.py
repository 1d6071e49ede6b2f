"""Writes the Markdown of generated pages."""

import re
from collections.abc import Iterable, Sequence


def prose(text: str) -> str:
    """Returns plain text on one line, in which only `code` is markup."""
    parts = re.split(r"(`[^`]*`)", " ".join(text.split()))
    parts[::2] = [re.sub(r"[*\\]|\](?=\()", r"\\\g<0>", part).replace("<", "&lt;") for part in parts[::2]]
    return "".join(parts)


def sentence(text: str) -> str:
    return text if not text or text.endswith((".", "]")) else f"{text}."


def codes(names: Iterable[object]) -> str:
    return ", ".join(f"`{name}`" for name in names)


def table(head: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    lines = ["| " + " | ".join(cell.replace("|", "\\|") for cell in row) + " |" for row in [head, *rows]]
    return "\n".join([lines[0], "|" + "---|" * len(head), *lines[1:]])


def page(title: str, source: str, *blocks: str) -> str:
    notice = f"<!-- `make reference` writes this page from {source}. Do not edit it. -->"
    return "\n\n".join([f"# {title}", notice, *(block.strip("\n") for block in blocks if block)]) + "\n"
