"""Writes docs/reference/limits.md: limits.template, with the values of the constants that it names.

`{NAME}` is a constant of crates/contract/model/src/limits.rs, and `{crate/file.rs:NAME}` one of another file. A unit may follow.
"""

import pathlib
import re

import sources
from markup import page

TEMPLATE = pathlib.Path(__file__).with_name("limits.template")
MODEL = "model/limits.rs"
PLACEHOLDER = re.compile(r"\{(?:(\S+):)?(\w+)(?: (size|minutes|page))?\}")


def with_unit(value: int, unit: str | None) -> str:
    units = {"size": {"TiB": 1 << 40, "GiB": 1 << 30, "MiB": 1 << 20, "KiB": 1 << 10, "bytes": 1}}
    units["minutes"] = {"minutes": 60_000, "ms": 1}
    name, size = next((name, size) for name, size in units.get(unit or "", {"": 1}).items() if value % size == 0)
    return f"{value // size:,} {name}".strip()


def fill(found: re.Match[str]) -> str:
    file, name, unit = found[1] or MODEL, found[2], found[3]
    expression = sources.definition(file, name)
    expression = re.sub(r"\b[A-Z]+_[A-Z_]+\b", lambda other: f"({sources.definition(file, other[0])})", expression)
    if unit == "page":
        return " | ".join(with_unit(int(size), None) for size in re.findall(r"(?:default|max): ([\d_]+)", expression))
    return " to ".join(with_unit(sources.number(end), unit) for end in expression.split("..="))


def generate() -> dict[str, str]:
    template = TEMPLATE.read_text()
    shown = {name for file, name, _ in PLACEHOLDER.findall(template) if not file}
    missing = sorted(set(re.findall(r"pub const (\w+): (?!&str)", sources.rust(MODEL))) - shown)
    assert not missing, f"add these limits to {TEMPLATE.name}: {missing}"
    source = "the code's constants and tests/manual/limits.template"
    return {"limits.md": page("Limits", source, PLACEHOLDER.sub(fill, template))}
