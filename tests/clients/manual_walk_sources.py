"""Reads the commands that test_manual_walk.py types out of the manual, and out of the help of the binary."""

import re
import shlex
import sys
import textwrap
from pathlib import Path

from support import ROOT

sys.path.append(str(ROOT / "tests/manual"))
import commands_page

DOCS = ROOT / "docs"
PAGES = sorted(str(page.relative_to(DOCS)) for part in ["start", "operate"] for page in DOCS.glob(f"{part}/*.md"))


def blocks(page: str, language: str) -> list[str]:
    found = re.findall(rf"(?ms)^( *)```{language}\n(.*?)^\1```", (DOCS / page).read_text())
    return [textwrap.dedent(block) for _, block in found]


def is_complete(text: str) -> bool:
    if here_document := re.search(r"<<'?(\w+)", text):
        return text.endswith(f"\n{here_document[1]}")
    if text.partition("\n")[0] == "(":
        return text.endswith("\n)")
    try:
        shlex.split(text, comments=True)
    except ValueError:
        return False
    return not text.endswith("|")


def statements(script: str) -> list[str]:
    """Splits a script. Each line of a chain with `&&` is a statement, so that one with `ssh` does not hide the others."""
    found, lines = [], []
    for line in re.sub(r" *\\\n *", " ", script).splitlines():
        lines.append(line)
        if is_complete(text := "\n".join(lines).strip()):
            found.append(re.sub(r" +# (?!fails$).*$| &&$", "", text))
            lines = []
    assert not lines, f"the statement does not end: {lines}"
    return [it for it in found if it and not it.startswith("#")]


def of_page(page: str) -> list[str]:
    return [statement for block in blocks(page, "sh") for statement in statements(block)]


def of_help(binary: str) -> dict[str, list[str]]:
    """Returns the examples of each group of commands that has some, in the order of the help."""
    commands = commands_page.read_all(Path(binary))
    top = commands["keyward",]
    groups = {name: [commands["keyward", name]] for name in top.subcommands}
    for members in groups.values():
        members += commands_page.descendants(commands, members[0])
    groups["keyward"] = [top]
    groups["keyward-s3"] = [commands_page.read(Path(binary).with_name("keyward-s3"), ("keyward-s3",))]
    found = {name: [it for member in members for it in examples(member)] for name, members in groups.items()}
    return {name: lines for name, lines in found.items() if lines}


def examples(command: commands_page.Command) -> list[str]:
    found = []
    for section in command.epilogue:
        heading, _, body = section.partition("\n")
        if re.fullmatch("Examples?:", heading):
            # An explanation follows its example after several spaces, or on a line that is indented further.
            lines = re.sub(r" *\\\n *", " ", body).splitlines()
            lines = [re.sub(r"(?<!\d \* \* \*)(?<!\*  root)   *.*", "", it[2:]) for it in lines]
            found += statements("\n".join(lines))
    return found
