"""The `.txt` files list what programs can depend on, so that no change breaks one by accident.

`make surface` appends new entries. To end an entry on purpose, delete its line, and give its upgrade step in the
changelog. CONTRIBUTING.md says when that is allowed.
"""

import os
import pathlib
import re
import shlex
import types
from concurrent.futures import ThreadPoolExecutor

import client
import lists
import pytest
import routes
import rpcs
import serde_types
import tour
from shell import Shell
from support import ROOT, run

HERE = pathlib.Path(__file__).parent
SURFACE = {
    "client": lambda fixture: client.entries(ROOT),
    "commands": lambda fixture: fixture("command_line"),
    "json": lambda fixture: [*fixture("seen").fields, *serde_types.reports(ROOT)],
    "metrics": lambda fixture: fixture("seen").metrics,
    "routes": lambda fixture: routes.entries(ROOT),
    "rpcs": lambda fixture: rpcs.entries(ROOT),
    "settings": lambda fixture: serde_types.settings(ROOT),
}


@pytest.fixture(scope="module")
def command_line():
    """Only clap knows hidden aliases, so a unit test of each binary prints the entries."""
    arguments = "test --locked --quiet --workspace --bin keyward --bin keyward-s3 -- --ignored surface::print_entries"
    output = run(*shlex.split(f"{os.environ.get('CARGO', 'cargo')} {arguments}"), cwd=ROOT)
    return {line for line in output.splitlines() if line.startswith("keyward")}


@pytest.fixture(scope="module")
def commands(command_line):
    return {entry.partition(" needs [")[0] for entry in command_line if " needs [" in entry}


@pytest.fixture(scope="module")
def seen(commands, pytestconfig, module_directory):
    binary = os.path.abspath(pytestconfig.getoption("keyward"))
    shells = [Shell(binary, commands, module_directory("tour")) for _ in range(3)]
    with ThreadPoolExecutor(1) as pool:
        others = [pool.submit(tour.cluster, shells[0]), pool.submit(tour.drill, shells[1])]
        metrics = tour.linked_regions(shells[2], ROOT)
    for other in others:
        other.result()
    return types.SimpleNamespace(fields={entry for shell in shells for entry in shell.entries}, metrics=metrics)


@pytest.mark.parametrize("name", SURFACE)
def test_the_surface_is_as_listed(name, request):
    file = HERE / f"{name}.txt"
    current = set(SURFACE[name](request.getfixturevalue))
    if request.config.getoption("append"):
        lists.append(file, current)
    listed = lists.read(file)
    problems = {
        "are gone or have changed, which breaks programs. See CONTRIBUTING.md": lists.broken(listed, current),
        "are new. Run `make surface` to append them": sorted(current - listed),
    }
    report = [
        "\n  ".join([f"These entries of {file.name} {problem}:", *entries])
        for problem, entries in problems.items()
        if entries
    ]
    if report:
        pytest.fail("\n".join(report), pytrace=False)


def test_the_tour_runs_every_command(commands, seen):
    leaves = {name for name in commands if not any(other.startswith(f"{name} ") for other in commands)}
    ran = {entry.partition(" .")[0] for entry in seen.fields}
    missing = sorted(name for name in leaves - ran if not any(re.match(rf"{x}( |$)", name) for x in tour.NOT_RUN))
    assert not missing, f"add these commands to tests/surface/tour.py, then run `make surface`: {missing}"


@pytest.mark.parametrize(
    ("now", "holds"),
    [("--a --b|--c", True), ("--a|-a --b|--c|--d", True), ("", True), ("--a --b", False), ("--a --b|--c <1>", False)],
)
def test_a_command_may_require_less_but_not_more(now, holds):
    assert (not lists.broken({"x needs [--a --b|--c]"}, {f"x needs [{now}]"})) == holds


def test_appending_keeps_an_entry_that_is_gone(tmp_path):
    file = tmp_path / "list.txt"
    file.write_text("b\ngone\n")
    lists.append(file, {"a", "b"})
    assert file.read_text() == "a\nb\ngone\n"
    assert lists.broken(lists.read(file), {"a", "b"}) == ["gone"]
