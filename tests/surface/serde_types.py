"""The fields of types that derive `Deserialize` or `Serialize`, from their source."""

import functools
import pathlib
import re
from collections.abc import Iterator

from rust_source import Item, read

SETTINGS = [
    ("keyward.toml", "server/node/src/config.rs", "Config"),
    ("keyward-s3.toml", "tools/s3/src/config.rs", "Config"),
    ("quotas.toml", "tools/fit/src/quotas.rs", "QuotaFile"),
    ("workload.toml", "tools/commands/src/bench/workload.rs", "WorkloadFile"),
    ("profile.toml", "tools/commands/src/profiles.rs", "Profile"),
    ("drill.toml", "lab/drill/src/definition.rs", "Drill"),
]
# Which fields these reports show depends on what happens during a measurement.
REPORTS = [
    ("keyward bench", "tools/load/src/report.rs", "Report"),
    ("keyward bench --compare", "tools/load/src/compare/mod.rs", "Comparison"),
    ("keyward quota fit", "tools/fit/src/report.rs", "FitReport"),
    ("report.json", "lab/drill/src/report.rs", "DrillReport"),
]
SCALARS = {"bool": "boolean", r"[uif](\d+|size)|NodeId": "number", r"\(.*": "array"}


def settings(root: pathlib.Path) -> Iterator[str]:
    for title, file, name in SETTINGS:
        yield from fields(root, root / "crates" / file, name, f"{title} ", is_input=True)


def reports(root: pathlib.Path) -> Iterator[str]:
    for title, file, name in REPORTS:
        yield from fields(root, root / "crates" / file, name, f"{title} ", is_input=False)


def crate_directory(root: pathlib.Path, name: str) -> pathlib.Path:
    """A crate is in a group, or directly in crates/."""
    grouped = (manifest.parent for manifest in root.glob(f"crates/*/{name}/Cargo.toml"))
    return next(grouped, root / "crates" / name)


@functools.cache
def definitions(crate: pathlib.Path) -> list[tuple[pathlib.Path, Item]]:
    items = [(file, item) for file in sorted(crate.glob("src/**/*.rs")) for item in read(file)]
    return [(file, item) for file, item in items if re.search("Serialize|Deserialize", item.attributes)]


def find(root: pathlib.Path, user: pathlib.Path, name: str) -> tuple[pathlib.Path, Item | None]:
    """Looks for a type in the file that uses it, then in its crate, then in the crate from which it is imported."""
    own = next(parent for parent in user.parents if (parent / "Cargo.toml").exists())
    crates = [own.name, *re.findall(rf"use keyward_(\w+)::[^;]*\b{name}\b", user.read_text())]
    all_types = [found for crate in crates for found in definitions(crate_directory(root, crate))]
    found = [(file, item) for file, item in all_types if re.search(rf"(struct|enum) {name}\b", item.head)]
    return min(found, key=lambda one: one[0] != user, default=(user, None))


def spellings(container: Item, member: Item, name: str, is_input: bool) -> list[str]:
    words = re.findall(r"[A-Za-z][a-z0-9]*", name)
    renamed = {
        "": name,
        "lowercase": name.lower(),
        "snake_case": "_".join(words).lower(),
        "kebab-case": "-".join(words).lower(),
        "PascalCase": "".join(word.capitalize() for word in words),
    }["".join(container.serde("rename_all"))]
    return (member.serde("rename") or [renamed]) + (member.serde("alias") if is_input else [])


def fields(root: pathlib.Path, file: pathlib.Path, rust_type: str, path: str, is_input: bool) -> Iterator[str]:
    if found := re.fullmatch(r"(Option|Spanned|Box|Vec|BTreeMap)<(?:(?<=Map<).*?, )?(.*)>", rust_type):
        suffix = {"Vec": "[]", "BTreeMap": ".*"}.get(found[1], "")
        yield from fields(root, file, found[2], path + suffix, is_input)
        return
    rust_type = rust_type.removeprefix("crate::")
    file, item = find(root, file, rust_type) if rust_type.isidentifier() else (file, None)
    if item and item.serde("try_from") == ["Vec<String>"]:
        yield f"{path}[] string"
        return
    if item and rust_type.endswith("Options") and not item.members:
        yield f"{path} needs []"
        return
    if item is None or not item.members or item.serde("try_from"):
        yield f"{path} " + next((kind for rust, kind in SCALARS.items() if re.fullmatch(rust, rust_type)), "string")
        return
    needs = []
    for member in item.members:
        if member.serde("skip"):
            continue
        if "enum " in item.head:
            variant, content = re.match(r"(\w+)(?:\((.*)\))?", member.head).groups()
            for name in spellings(item, member, variant, is_input):
                if content:
                    tag = "".join(f"{tag}=" for tag in item.serde("tag"))
                    yield from fields(root, file, content, f"{path}({tag}{name})", is_input)
                else:
                    yield f"{path} = {name}"
            continue
        field, content = re.search(r"(\w+): (.*)", member.head).groups()
        names = spellings(item, member, field, is_input)
        for name in names:
            yield from fields(root, file, content, path if member.serde("flatten") else f"{path}.{name}", is_input)
        if not (content.startswith("Option<") or member.serde("default") or item.serde("default")):
            needs.append("|".join(names))
    if is_input and "struct " in item.head:
        yield f"{path.strip()} needs [{' '.join(needs)}]"
