"""Whoever types the manual's commands, and adds no option, neither loses a key nor exposes one.

A *walk* types the commands of one page in Start or Operate, or the examples in the help of some groups of commands,
against a new production Region. Then users without permission try every key, and the Region is destroyed and restored.

If a new command fails here, give it what it takes for granted in manual_walk_inputs.py, or say in
manual_walk_expected.py why it cannot succeed. The file `transcript` in a failed walk's directory has all its commands.
"""

import itertools
import json
import re
import shlex
import shutil
import subprocess
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import manual_walk_sources as sources
import pytest
from environment import without_settings
from manual_walk_expected import NOT_RUN, REFUSED, WITHOUT_WALK, refusal, why_not_run
from manual_walk_machine import run_on_new_machine

PROGRAM = Path(__file__).with_name("manual_walk.py")
# A walk often waits for an election or for the job.
WALKS_AT_ONCE = 3
# Each list is one walk, because a Region costs more than most examples. Any other group has its own.
TOGETHER = [
    ["key", "alias", "file", "grant", "authority"],
    ["kmip", "tang", "key-store", "hsm", "parity", "profile", "completions", "manual", "drill"],
    ["user", "role", "policy", "group", "access-key", "oidc-provider", "service", "explain", "break-glass"],
    ["certificate", "principal", "audit", "usage", "quota", "diagnose", "risk", "config", "fault", "approval"],
    ["setup", "backup"],
    ["root", "recovery-key"],
]
PAGES = {page: commands for page in sources.PAGES if (commands := sources.of_page(page))}


@pytest.fixture(scope="module")
def examples(binary):
    return sources.of_help(binary)


@pytest.fixture(scope="module")
def walks(examples):
    alone = [[name] for name in examples if not any(name in it for it in TOGETHER)]
    return PAGES | {names[0]: [it for name in names for it in examples[name]] for names in alone + TOGETHER}


def runs_anything(commands):
    return any(re.search(r"\bkeyward ", it) and not why_not_run(it) for it in commands)


@pytest.mark.integration
def test_no_walk_loses_a_key_or_exposes_one(binary, tmp_path, walks):
    def problems_of(name):
        root = tmp_path / name.replace("/", "-")
        result = run_on_new_machine(binary, root, PROGRAM, json.dumps([name, walks[name]]))
        if result.returncode:
            return f"{name}, in {root}:\n{result.stdout}{result.stderr}"
        shutil.rmtree(root)
        return None

    longest_first = sorted(walks.keys() - WITHOUT_WALK, key=lambda name: (-len(walks[name]), name))
    with ThreadPoolExecutor(WALKS_AT_ONCE) as pool:
        failed = list(filter(None, pool.map(problems_of, longest_first)))
    if failed:
        pytest.fail("\n".join(failed), pytrace=False)


def test_only_the_listed_pages_and_groups_run_nothing(examples):
    assert {name for name, commands in (PAGES | examples).items() if not runs_anything(commands)} == set(WITHOUT_WALK)


def test_each_exception_is_for_a_command_that_exists(walks):
    commands = [(name, it) for name, walk in walks.items() for it in walk]
    listed = [it for patterns in NOT_RUN.values() for it in patterns]
    assert [it for it in listed if not any(re.search(it, command) for _, command in commands)] == []
    assert set(REFUSED.values()) <= {refusal(name, it) for name, it in commands if not why_not_run(it)}


def test_the_commands_that_are_not_run_have_no_unknown_option(binary, examples):
    """The parser reads the arguments before --help, and then runs nothing."""
    for command in {it for walk in (PAGES | examples).values() for it in walk if why_not_run(it)}:
        if command.startswith("keyward "):
            words = itertools.takewhile(lambda it: it not in {"--", "&", "&&", "|", "<", ">"}, shlex.split(command)[1:])
            arguments = [binary, *(it for it in words if it != "..."), "--help"]
            result = subprocess.run(arguments, env=without_settings(), capture_output=True, text=True, check=False)
            assert result.returncode == 0, f"{command}\n{result.stderr}"
