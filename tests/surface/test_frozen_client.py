"""The programs in `client_0_9` and `client_0_19` are as they were frozen, and `cargo test` compiles them."""

import hashlib
import pathlib
import re
import tomllib

import pytest
from support import ROOT

HERE = pathlib.Path(__file__).resolve().parent
CHECKSUMS = {
    "client_0_9/program.rs": "bce341437713f5adbe0885593c62dbed73dd88a5fe3e51a16096f4f93fced3bf",
    "client_0_9/requests.rs": "2326f8eff8b18ac87662956acc8dbbeaac936bed2a7ceb2d453ef068015a7b6a",
    "client_0_19/program.rs": "663a07ef7bc8dbcc4448d8eb73f65f8ce90896c1248da4c35c4a4de7484d5d11",
    "client_0_19/requests.rs": "d0ec28ba48274ad8d67ac062fc9369b8095444239f497ff822244b31384896f4",
}
# Operations keep their numbers, and later ones get higher numbers.
LAST_OPERATION_OF_0_9 = 59


@pytest.mark.parametrize("name", CHECKSUMS)
def test_nobody_has_edited_the_program(name):
    assert hashlib.sha256((HERE / name).read_bytes()).hexdigest() == CHECKSUMS[name], (
        f"{name} stands for users' programs, which we cannot edit. Undo the edit, and see "
        '"Add to the public surface" in CONTRIBUTING.md'
    )


@pytest.mark.parametrize("program", ["client_0_9", "client_0_19"])
def test_the_program_is_a_test_of_the_client(program):
    crate, main = ROOT / "crates/client", HERE / program / "main.rs"
    targets = tomllib.loads((crate / "Cargo.toml").read_text())["test"]
    assert main in [(crate / target["path"]).resolve() for target in targets]
    assert re.findall(r"^mod (\w+);", main.read_text(), re.MULTILINE) == ["program", "requests"]


def test_the_program_has_a_full_literal_of_every_kms_request():
    proto, source = (ROOT / "proto/keyward/v1/kms.proto").read_text(), (HERE / "client_0_9/requests.rs").read_text()
    operations = re.findall(r"\brpc \w+\(\s*(\w+)\s*\).*?\bnumber: (\d+)", proto, re.DOTALL)
    requests = {request for request, number in operations if int(number) <= LAST_OPERATION_OF_0_9}
    assert len(requests) == LAST_OPERATION_OF_0_9
    assert requests - set(re.findall(r"^    v1::(\w+) \{", source, re.MULTILINE)) == set()
    # Without `..`, the compiler demands every field.
    assert ".." not in source
