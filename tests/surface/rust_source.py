"""Splits Rust source into items. It relies on the indentation of rustfmt, which `make check` enforces."""

import dataclasses
import pathlib
import re
import textwrap

TOP_LEVEL = r"#\[|(?:pub|use|mod|impl|fn|async|const|static|struct|enum|trait|type)\b|\w+!"
MEMBER = r"#\[|(?!where\b)\w"


@dataclasses.dataclass
class Item:
    attributes: str
    head: str
    body: str

    @property
    def members(self) -> list["Item"]:
        return split(self.body, MEMBER)

    def serde(self, name: str) -> list[str]:
        """Returns the values of `#[serde(name = "value")]`, and an empty text for a bare `name`."""
        options = " ".join(re.findall(r"#\[serde(.*?)\]", self.attributes))
        return re.findall(rf'[( ]{name}(?: = "([^"]*)")?(?=[,)])', options)


def one_line(text: str) -> str:
    text = re.sub(r",? ?([)\]]|(?<![-=])>)", r"\1", " ".join(text.split()))
    return re.sub(r"([(\[<]) ", r"\1", text).rstrip(",;")


def split(text: str, start: str = TOP_LEVEL) -> list[Item]:
    items, attributes = [], ""
    for part in re.split(rf"(?m)^(?=(?:{start}))", textwrap.dedent(text))[1:]:
        if part.startswith("#["):
            attributes += one_line(part)
            continue
        head, body = re.fullmatch(r"(?s)(.*?)(?:\{\n(.*)|\{\}\s*)?", part).groups("")
        if re.match(r"(pub )?use ", part):
            head, body = part, ""
        if "cfg(test)" not in attributes:
            items.append(Item(attributes, one_line(head), body.rpartition("\n}")[0]))
        attributes = ""
    return items


def read(path: pathlib.Path) -> list[Item]:
    """Returns the items of a file, without its comments and tests."""
    return split(re.sub(r"(?m)(^| )//.*", "", path.read_text()))
