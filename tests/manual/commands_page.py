"""Writes docs/reference/commands.md, and a page for each group of commands, from the help of the binaries."""

import dataclasses
import pathlib
import re
import subprocess
import textwrap
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

from markup import codes, page, prose, sentence, table

SOURCE = "the help texts of the commands"
ENTRY = r" {2,6}[-<\[]"
INTRODUCTION = """
`keyward` is both the server and its client. `keyward help COMMAND` prints the same text as these pages.
With `--output json`, every command prints JSON. [Errors](errors.md#exit-status) lists the exit statuses.
"""


@dataclasses.dataclass
class Command:
    words: tuple[str, ...]
    about: str
    usage: str
    subcommands: list[str]
    # For each heading of the help, the options and their meanings.
    options: dict[str, list[tuple[str, str]]]
    epilogue: list[str]

    @property
    def name(self) -> str:
        return " ".join(self.words)

    @property
    def summary(self) -> str:
        return prose(self.about.partition("\n\n")[0])


def read(binary: pathlib.Path, words: tuple[str, ...]) -> Command:
    # Without a terminal, COLUMNS decides where clap breaks lines. It would show the values of other variables.
    is_top = words == ("keyward",)
    arguments, env = [*words, *(["help", "--all"] if is_top else ["--help"])], {"COLUMNS": "100000"}
    output = subprocess.run(arguments, executable=binary, env=env, input=b"", capture_output=True, check=True).stdout
    about, _, rest = re.sub(r"(?m) +$", "", output.decode()).partition("Usage: ")
    usage, *sections = re.split(r"\n\n(?=\S)", rest.rstrip())
    command = Command(words, about.strip(), re.sub(r"\n +", "\n", usage), [], {}, [])
    for section in sections:
        heading, _, body = section.partition(":\n")
        if section.startswith("`keyward help --all`"):
            continue
        if heading == "Commands" or (is_top and re.match(r"  \w", body) and " " not in heading):
            command.subcommands += [name for name in re.findall(r"(?m)^  (\S+)", body) if name != "help"]
        elif re.match(ENTRY, body) and not command.epilogue:
            command.options[heading] = [option(entry) for entry in re.split(rf"\n(?={ENTRY})", body)]
        else:
            command.epilogue.append(section)
    return command


def option(entry: str) -> tuple[str, str]:
    # A short help has the meaning on the line of the name.
    name, *lines = re.split(r"\s*\n\s*", re.sub(r"\A(.*?)  +", r"\1\n", entry.strip()))
    parts = []
    for line in lines:
        if found := re.fullmatch(r"\[(env|default|possible values|aliases|alias): (.*?)=?\]", line):
            label = "Variable" if found[1] == "env" else found[1].capitalize()
            parts.append(f"{label}: {codes(found[2].split(', '))}.")
        elif found := re.fullmatch(r"- ([\w.-]+)(:?.*)", line):
            parts.append(sentence(f"`{found[1]}`{prose(found[2])}"))
        elif line != "Possible values:":
            parts.append(sentence(default_in_words(prose(line))))
    return f"`{name}`", " ".join(parts)


def default_in_words(text: str) -> str:
    return re.sub(r"\.? \[default: (.*)\]$", r". Default: \1", text)


def read_all(binary: pathlib.Path) -> dict[tuple[str, ...], Command]:
    commands, level = {}, [("keyward",)]
    with ThreadPoolExecutor(4) as pool:
        while level:
            found = list(pool.map(lambda words: read(binary, words), level))
            commands.update({command.words: command for command in found})
            level = [(*command.words, name) for command in found for name in command.subcommands]
    return commands


def descendants(commands: dict[tuple[str, ...], Command], parent: Command) -> Iterator[Command]:
    for name in parent.subcommands:
        child = commands[(*parent.words, name)]
        yield child
        yield from descendants(commands, child)


def epilogue(command: Command) -> Iterator[str]:
    for section in command.epilogue:
        first, _, indented = section.partition("\n  ")
        yield prose(first)
        if indented:
            yield f"```text\n{textwrap.dedent('  ' + indented)}\n```"


def describe(command: Command, common: set[tuple[str, str]]) -> Iterator[str]:
    for paragraph in command.about.split("\n\n"):
        yield f"```text\n{paragraph}\n```" if "\n  " in f"\n{paragraph}" else sentence(prose(paragraph))
    yield f"```text\n{command.usage}\n```"
    rows = [row for rows in command.options.values() for row in rows if row not in common and "--help" not in row[0]]
    if rows:
        yield table(["argument", "meaning"], rows)
    yield from epilogue(command)


def generate(binary: pathlib.Path) -> dict[str, str]:
    commands = read_all(binary)
    top = commands[("keyward",)]
    common = {row for rows in top.options.values() for row in rows}
    groups = [commands["keyward", name] for name in top.subcommands]
    pages = {}
    for group in groups:
        members = list(descendants(commands, group))
        blocks = [*describe(group, common), "The [common options](../commands.md#common-options) apply too."]
        if members:
            rows = [(f"[`{' '.join(it.words[1:])}`](#{'-'.join(it.words)})", it.summary) for it in members]
            blocks.append(table(["command", "purpose"], rows))
        for member in members:
            blocks += [f"## {member.name}", *describe(member, common)]
        pages[f"commands/{group.words[1]}.md"] = page(group.name, SOURCE, *blocks)

    rows = [(f"[`{it.words[1]}`](commands/{it.words[1]}.md)", it.summary, codes(it.subcommands)) for it in groups]
    blocks = [INTRODUCTION, table(["command", "purpose", "subcommands"], rows), "## Common options"]
    for heading, options in top.options.items():
        blocks += [f"{prose(heading)}:" * (heading != "Options"), table(["option", "meaning"], options)]
    s3_server = read(binary.with_name("keyward-s3"), ("keyward-s3",))
    blocks += ["## keyward-s3", *describe(s3_server, set())]
    return {"commands.md": page("Commands", SOURCE, *blocks), **pages}
