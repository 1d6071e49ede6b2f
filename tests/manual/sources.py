"""Reads what tests/surface leaves out of the Rust source: comments, and the values of constants."""

import pathlib
import re
import tomllib
from collections.abc import Iterable
from typing import Any

from pages import ROOT

DESCRIPTIONS = pathlib.Path(__file__).with_name("descriptions.toml")


def rust(name: str) -> str:
    """Returns a file without its tests. `model/limits.rs` is `crates/contract/model/src/limits.rs`."""
    crate, _, path = name.partition("/")
    (sources,) = [*ROOT.glob(f"crates/{crate}/src"), *ROOT.glob(f"crates/*/{crate}/src")]
    return (sources / path).read_text().partition("\n#[cfg(test)]\nmod tests {")[0]


def block(text: str, start: str) -> str:
    """Returns the lines between the first line that matches `start` and the bracket that closes it."""
    found = re.search(rf"(?ms)^( *)[^\n/]*{start}[^\n]*\n(.*?)^\1[}}\]]", text)
    assert found, f"the source no longer has {start!r}"
    return found[2]


def comments(body: str) -> dict[str, str]:
    """Returns the doc comment of each field or variant in the body of a type."""
    found = re.findall(r"(?m)((?:^    ///.*\n)*)(?:^    #\[.*\n)*^    (?:pub(?:\(\w+\))? )?(\w+)", body)
    # The first paragraph of a help text has no full stop.
    texts = {name: re.sub(r"\.?\n +///\n", ". ", comment).replace("///", "") for comment, name in found}
    return {name: " ".join(text.split()) for name, text in texts.items()}


def definition(file: str, name: str) -> str:
    found = re.search(rf"const {name}: [^=]+=\s([^;]+);", rust(file))
    assert found, f"{file} no longer has the constant {name}"
    return found[1]


def number(expression: str) -> int:
    """Evaluates arithmetic on literals. A duration is in seconds."""
    expression = expression.replace("Duration::from_secs", "")
    assert re.fullmatch(r"[\d\s_()*/+<-]+", expression), f"{expression!r} is more than arithmetic"
    return int(eval(expression.strip()))


def table_of(section: str) -> Any:
    return tomllib.loads(DESCRIPTIONS.read_text())[section]


def descriptions(section: str, known: Iterable[str]) -> dict[str, Any]:
    """Returns a section of descriptions.toml, which may describe only what the code has."""
    entries: dict[str, Any] = table_of(section)
    gone = sorted(set(entries) - set(known))
    assert not gone, f"[{section}] of {DESCRIPTIONS.name} describes what the code does not have: {gone}"
    return entries
