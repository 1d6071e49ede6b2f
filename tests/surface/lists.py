"""Compares a list with the current surface.

An entry `X needs [a b|c]` says that a program which gives `a`, and `b` or `c`, gives all that X requires. It still
holds if X requires less. An entry `X null` says that a JSON field exists, and holds if the field has any type.
"""

import pathlib


def read(file: pathlib.Path) -> set[str]:
    return set(file.read_text().splitlines())


def append(file: pathlib.Path, entries: set[str]) -> None:
    file.write_text("".join(f"{entry}\n" for entry in sorted(read(file) | entries)))


def broken(listed: set[str], current: set[str]) -> list[str]:
    needs = dict(map(requirements, (entry for entry in current if " needs [" in entry)))
    fields = {entry.rpartition(" ")[0] for entry in current}

    def holds(entry: str) -> bool:
        if " needs [" not in entry:
            return entry.endswith(" null") and entry.removesuffix(" null") in fields
        subject, given = requirements(entry)
        return subject in needs and all(any(one <= choices for one in given) for choices in needs[subject])

    return sorted(entry for entry in listed - current if not holds(entry))


def requirements(entry: str) -> tuple[str, list[set[str]]]:
    subject, _, names = entry.removesuffix("]").partition(" needs [")
    return subject, [set(choices.split("|")) for choices in names.split()]
