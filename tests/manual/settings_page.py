"""Writes docs/reference/settings.md from the types of the configuration files.

The defaults of a node come from `keyward config check`, and those of the S3 server from its source.
"""

import dataclasses
import json
import pathlib
import re
import subprocess
import tempfile
from collections.abc import Iterator
from typing import Any

import serde_types
import sources
from markup import codes, page, prose, sentence, table
from pages import ROOT
from rust_source import Item

NODE = """
A node reads a TOML file, by default `/etc/keyward/keyward.toml`. [keyward.toml](../../deploy/keyward.toml) is an example,
and `keyward config check` prints the values in effect. Relative paths are relative to the file. Each setting
[can also be a variable](../operate/settings.md): `key` in `[section]` is `KEYWARD_SECTION_KEY`.
"""
S3_SERVER = """
`keyward-s3` reads only the file that `--config` names, and does so at its start.
[keyward-s3.toml](../../deploy/keyward-s3.toml) is an example. Relative paths are relative to the file.
"""
TYPES = {"PathBuf": "path", "SocketAddr": "IP:PORT", "Endpoint": "URL", "string": "text"}
# Valid values for the settings that `config check` cannot do without.
SAMPLES = {
    "node": {"region": "eu-west-1", "listen": "127.0.0.1:1", "data": "data"},
    "tls": {"certificate": "a", "private_key": "b", "authority": "c"},
}
# The output has these sections only if they differ from their defaults.
CHANGED = {"key_stores": {"ca_file": "a"}, "bootstrap": {"invitation_file": "a"}}


@dataclasses.dataclass
class Setting:
    name: str
    file: pathlib.Path
    rust_type: str
    member: Item
    comment: str
    is_required: bool


@dataclasses.dataclass
class Section:
    name: str
    comment: str
    settings: list[Setting]
    provider: str = ""


def sections(file: pathlib.Path, rust_type: str, name: str = "", comment: str = "") -> Iterator[Section]:
    file, item = serde_types.find(ROOT, file, rust_type)
    comments = sources.comments(sources.block(file.read_text(), rf"(?:struct|enum) {rust_type}\b"))
    if item.serde("tag"):
        yield Section(name, comment, [])
        for member in item.members:
            variant, content = re.findall(r"\w+", member.head)
            [options] = sections(file, content, name, comments[variant])
            yield dataclasses.replace(options, provider=serde_types.spellings(item, member, variant, False)[0])
        return
    section, inner = Section(name, comment, []), []
    for member in (member for member in item.members if not member.serde("skip")):
        field, content = member.head.removeprefix("pub ").split(": ", 1)
        last = re.findall(r"\w+", content)[-1]
        _, nested = serde_types.find(ROOT, file, last)
        if not name and nested and (nested.serde("tag") or nested.serde("deny_unknown_fields")):
            inner += sections(file, last, field + ".NAME" * ("Map<" in content), comments[field])
        else:
            is_optional = content.startswith("Option<") or member.serde("default") or item.serde("default")
            section.settings.append(Setting(field, file, content, member, comments[field], not is_optional))
    yield from [section, *inner]


def type_of(setting: Setting) -> str:
    entries = list(serde_types.fields(ROOT, setting.file, setting.rust_type, "", is_input=False))
    shape, kind = entries[0].split(" ", 1)
    if kind.startswith("= "):
        kind = codes(entry.partition("= ")[2] for entry in entries)
    kind = TYPES.get(re.findall(r"\w+", setting.rust_type)[-1], TYPES.get(kind, kind))
    return {"": "", "[]": "list of ", ".*": "table of "}[shape] + kind


def effective(binary: pathlib.Path, given: dict[str, dict[str, str]]) -> dict[str, Any]:
    lines = [f"{name}.{key} = {json.dumps(value)}" for name, keys in given.items() for key, value in keys.items()]
    with tempfile.TemporaryDirectory() as directory:
        pathlib.Path(directory, "keyward.toml").write_text("\n".join(lines))
        command = [binary, "config", "check", "--config", "keyward.toml", "--output", "json"]
        # It prints the settings, and then fails because the certificate is missing.
        result = subprocess.run(command, cwd=directory, env={}, capture_output=True, text=True, check=False)
    assert result.stdout, result.stderr
    return dict(json.loads(result.stdout))


def node_defaults(binary: pathlib.Path, section: Section) -> dict[str, Any]:
    given = {**SAMPLES, "root": {"provider": "file", "path": "a"}}
    if section.provider:
        given["root"] = {"provider": section.provider, **{it.name: "a" for it in section.settings if it.is_required}}
    given |= {name: keys for name, keys in CHANGED.items() if name == section.name}
    found = effective(binary, given)
    values = found.get(section.name, {}) if section.name else found
    return {key: value for key, value in values.items() if key not in given.get(section.name, {})}


def s3_defaults(section: Section) -> dict[str, Any]:
    defaults: dict[str, Any] = {}
    for setting in section.settings:
        if function := "".join(setting.member.serde("default")):
            body = sources.block(setting.file.read_text(), f"fn {function}")
            defaults[setting.name] = body.strip() == "true" if setting.rust_type == "bool" else sources.number(body)
        elif setting.rust_type == "bool":
            defaults[setting.name] = False
    return defaults


def default_of(setting: Setting, defaults: dict[str, Any]) -> str:
    if setting.is_required:
        return "required"
    if defaults.get(setting.name) not in (None, []):
        return f"`{json.dumps(defaults[setting.name])}`"
    if setting.member.serde("skip_serializing_if") == ["is_zero"]:
        return "`0`"
    if setting.member.serde("skip_serializing_if") == ["std::ops::Not::not"]:
        return "`false`"
    if type_of(setting).startswith(("list", "table")) and not setting.rust_type.startswith("Option<"):
        return "empty"
    assert setting.rust_type.startswith("Option<"), f"`config check` hides {setting.name}: add its section to CHANGED"
    return "not set"


def describe(section: Section, defaults: dict[str, Any], texts: dict[str, str], top: str) -> Iterator[str]:
    def meaning(key: str, comment: str) -> str:
        text = texts.get(key) or sentence(re.sub(r"\.? \[default: (.*)\]$", r". By default, \1", prose(comment)))
        assert text, f"describe {key} in a doc comment, or in descriptions.toml"
        return text

    if section.provider:
        yield from [f'#### provider = "{section.provider}"', sentence(prose(section.comment))]
    elif section.name:
        yield from [f"### `[{section.name}]`", meaning(section.name, section.comment)]
    else:
        yield top
    rows = [
        (f"`{it.name}`", type_of(it), default_of(it, defaults), meaning(key(section, it), it.comment))
        for it in section.settings
    ]
    if rows:
        yield table(["setting", "type", "default", "meaning"], rows)


def key(section: Section, setting: Setting) -> str:
    return ".".join(filter(None, [section.name, section.provider, setting.name]))


def keys(found: list[Section]) -> list[str]:
    return [name for section in found for name in [section.name, *(key(section, it) for it in section.settings)]]


def generate(binary: pathlib.Path) -> dict[str, str]:
    node = list(sections(ROOT / "crates/server/node/src/config.rs", "Config"))
    s3_server = list(sections(ROOT / "crates/tools/s3/src/config.rs", "Config"))
    top = "These settings stand before the first section:"
    blocks = ["This page lists every setting of [a node](#node) and of [the S3 server](#s3-server).", "## Node", NODE]
    for section in node:
        blocks += describe(section, node_defaults(binary, section), sources.descriptions("node", keys(node)), top)
    blocks += ["## S3 server", S3_SERVER]
    for section in s3_server:
        blocks += describe(section, s3_defaults(section), sources.descriptions("s3", keys(s3_server)), top)
    return {"settings.md": page("Settings", "the code and tests/manual/descriptions.toml", *blocks)}
