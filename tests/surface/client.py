"""The public items of `keyward-client`, from its source."""

import pathlib
import re
from collections.abc import Iterator

from rust_source import Item, read, split

DEFINITION = r"pub (?:async |const (?=fn))?(struct|enum|trait|type|const|static|fn) (\w+)"


def entries(root: pathlib.Path) -> Iterator[str]:
    return module("keyward_client", root / "crates/client/src/lib.rs")


def module(path: str, file: pathlib.Path) -> Iterator[str]:
    items = [item for sibling in file.parent.rglob("*.rs") for item in expand_macros(read(sibling))]
    for item in read(file):
        if found := re.fullmatch(r"pub mod (\w+)", item.head):
            child = file.with_name(f"{found[1]}.rs")
            yield from module(f"{path}::{found[1]}", child if child.exists() else child.with_suffix("") / "mod.rs")
    for name, item in exports(file).items():
        yield from definition(f"{path}::{name}", item, items)


def exports(file: pathlib.Path) -> dict[str, Item]:
    """Returns the definition of each public name of a file. Names can be exported again from a file beside it."""
    names = {}
    for item in read(file):
        if found := re.fullmatch(r"pub use (?:crate::)?(\w+)::(.*)", item.head):
            defined = exports(file.with_name(f"{found[1]}.rs"))
            names |= {alias or name: defined[name] for name, alias in re.findall(r"(\w+)(?: as (\w+))?", found[2])}
        elif re.match("pub (?!mod )", item.head):
            names[re.match(DEFINITION, item.head)[2]] = item
    return names


def expand_macros(items: list[Item]) -> Iterator[Item]:
    """Expands macros that repeat an `impl` for each row of identifiers."""
    yield from items
    for macro in items:
        if found := re.fullmatch(r"macro_rules! (\w+)", macro.head):
            variables = re.findall(r"(\$\w+):ident", macro.body)
            template = re.sub(r"\$\(\$\(#\[\$doc\]\)\*", "", macro.body.partition("=> {\n")[2].rpartition("\n")[0])
            words = [word for use in items if use.head == f"{found[1]}!" for word in re.findall(r"\w+", use.body)]
            for row in zip(*[iter(words)] * len(variables), strict=True):
                text = template
                for variable, word in zip(variables, row, strict=True):
                    text = re.sub(rf"\{variable}\b", word, text)
                yield from split(text)


def signature(item: Item) -> str:
    """Omits what callers do not depend on: the names of parameters, and the values of constants."""
    text = re.sub(r"#\[\w+\] ", "", item.head.removeprefix("pub "))
    if re.match(r"const [A-Z]", text):
        return text.partition(" = ")[0]
    if re.match(r"(async |const )?fn ", text):
        return re.sub(r"(\(|, )(mut )?[a-z_]\w*: ", r"\1", text)
    return re.sub(r"\((?!pub ).*\)$", "(..)", text) if text.startswith("struct ") else text


def definition(path: str, item: Item, items: list[Item]) -> Iterator[str]:
    kind, name = re.match(DEFINITION, item.head).groups()
    yield f"{path}: {signature(item).replace(name, path.split('::')[-1], 1)}"
    for traits in re.findall(r"derive\((.*?)\)", item.attributes):
        yield from (f"{path}: impl {trait.split('::')[-1]}" for trait in traits.split(", "))
    for block in items:
        if found := re.match(rf"impl(?:<.*?>)? (?:(?:\w+::)*(.*) for )?{name}\b(?!.* for )", block.head):
            if found[1]:
                yield f"{path}: impl {found[1]}"
            yield from (f"{path}: {signature(one)}" for one in block.members if one.head.startswith("pub "))

    # A struct literal names every field, a `match` every variant, and an `impl` every method without a body.
    members = item.members if kind in ("struct", "enum", "trait") else []
    public = [member for member in members if kind != "struct" or member.head.startswith("pub ")]
    for member in public:
        fields = ", ".join(field.head for field in member.members) if kind == "enum" else ""
        yield f"{path}: {signature(member)}" + (f" {{ {fields} }}" if fields else "")
    if members and public == members and "non_exhaustive" not in item.attributes:
        required = [member for member in members if kind != "trait" or not member.body]
        names = [re.match(r"(?:pub |async |fn |type |const )*(\w+)", member.head)[1] for member in required]
        yield f"{path} needs [{' '.join(names)}]"
