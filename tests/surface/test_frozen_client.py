"""The program in `client_0_9` is as it was frozen, and `cargo test` compiles it."""

import hashlib
import pathlib
import re
import tomllib

import pytest
from support import ROOT

PROGRAM = pathlib.Path(__file__).resolve().with_name("client_0_9")
CHECKSUMS = {
    "program.rs": "bce341437713f5adbe0885593c62dbed73dd88a5fe3e51a16096f4f93fced3bf",
    "requests.rs": "2326f8eff8b18ac87662956acc8dbbeaac936bed2a7ceb2d453ef068015a7b6a",
}
# Operations keep their numbers, and later ones get higher numbers.
LAST_OPERATION_OF_0_9 = 59


@pytest.mark.parametrize("name", CHECKSUMS)
def test_nobody_has_edited_the_program(name):
    assert hashlib.sha256((PROGRAM / name).read_bytes()).hexdigest() == CHECKSUMS[name], (
        f"{name} stands for users' programs, which we cannot edit. Undo the edit, and see "
        '"Add to the public surface" in CONTRIBUTING.md'
    )


def test_the_program_is_a_test_of_the_client():
    crate = ROOT / "crates/client"
    targets = tomllib.loads((crate / "Cargo.toml").read_text())["test"]
    assert PROGRAM / "main.rs" in [(crate / target["path"]).resolve() for target in targets]
    assert re.findall(r"^mod (\w+);", (PROGRAM / "main.rs").read_text(), re.MULTILINE) == ["program", "requests"]


def test_the_program_has_a_full_literal_of_every_kms_request():
    proto, source = (ROOT / "proto/keyward/v1/kms.proto").read_text(), (PROGRAM / "requests.rs").read_text()
    operations = re.findall(r"\brpc \w+\(\s*(\w+)\s*\).*?\bnumber: (\d+)", proto, re.DOTALL)
    requests = {request for request, number in operations if int(number) <= LAST_OPERATION_OF_0_9}
    assert len(requests) == LAST_OPERATION_OF_0_9
    assert requests - set(re.findall(r"^    v1::(\w+) \{", source, re.MULTILINE)) == set()
    # Without `..`, the compiler demands every field.
    assert ".." not in source
