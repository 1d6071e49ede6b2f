"""Runs the pages that a new user types along with: the tour, the first program, and the first tasks of a developer.

The `sh` blocks of a page run in one shell, with the conventions of test_scenarios.py: `# fails` marks a command
that must fail, and a `text` block has lines of the output before it.
"""

import os
import re
import subprocess

import pytest
from environment import without_settings
from support import AWS_CLI, REGION, ROOT, TIMEOUT_SECONDS, Regions, accepts_connections, reserve_ports, run
from test_scenarios import assert_shows

END = "=== end of block"


def read(page):
    return (ROOT / "docs" / page).read_text()


def steps_of(text):
    """Returns the commands and the expected output of each `sh` block."""
    steps = re.findall(r"(?s)```sh\n(.*?)```\n(?:\n```text\n(.*?)```)?", text)
    assert text.count("```text") == sum(bool(expected) for _, expected in steps), "an output is not checked"
    return steps


def program_of(text):
    (program,) = re.findall(r"(?s)```python\n(.*?)```", text)
    return program


@pytest.fixture
def type_along(binary, tmp_path):
    """Runs steps in `tmp_path`, in a shell that knows no Region yet, but has `keyward`, `aws` and `python`."""
    programs = tmp_path / "bin"
    programs.mkdir()
    (programs / "keyward").symlink_to(binary)
    env = without_settings()
    env["PATH"] = os.pathsep.join([str(programs), str(AWS_CLI.parent), env["PATH"]])

    def type_along(steps):
        script = "".join(f"{commands}echo '{END}'\n" for commands, _ in steps).replace("# fails\n", "&& exit 1\n")
        result = subprocess.run(
            ["bash", "-euo", "pipefail", "-c", script],
            cwd=tmp_path,
            check=False,
            env=env,
            text=True,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            timeout=2 * TIMEOUT_SECONDS,
        )
        *outputs, rest = result.stdout.split(END)
        assert result.returncode == 0, "".join(commands for commands, _ in steps[len(outputs) :][:1]) + rest
        for (_, expected), output in zip(steps, outputs, strict=True):
            assert_shows(output, expected)

    return type_along


def region_of(binary, command):
    """The Region that a page's `keyward dev up` starts, on free ports."""
    assert command.startswith("keyward dev up")
    return Regions(binary, *command.split()[3:], names=(REGION,), flag="--region")


def connect(regions, directory):
    """Returns the step that connects a shell in `directory` to the Region."""
    (directory / "keyward-dev").symlink_to(regions.data)
    return 'eval "$(keyward dev env)"\n', ""


def test_the_tour(binary, type_along, tmp_path):
    (start, _), *steps = steps_of(read("start/tour.md"))
    with region_of(binary, start) as regions:
        (tmp_path / "keyward-dev").symlink_to(regions.data)
        type_along(steps)


def test_the_first_program(binary, type_along, tmp_path):
    page = read("start/first-program.md")
    (start, _), (install, _), *steps = steps_of(page)
    # The environment of the tests has these libraries already.
    assert install.endswith("pip install boto3 cryptography\n")
    (tmp_path / "invoices.py").write_text(program_of(page))
    with region_of(binary, start) as regions:
        (tmp_path / "keyward-dev").symlink_to(regions.data)
        type_along(steps)


def test_the_page_on_keys(regions, type_along, tmp_path):
    type_along([connect(regions, tmp_path), *steps_of(read("develop/keys.md"))])


def test_the_page_on_files(regions, type_along, tmp_path):
    page = read("develop/file-encryption.md")
    (tmp_path / "decrypt.py").write_text(program_of(page))
    type_along([connect(regions, tmp_path), *steps_of(page), ("python decrypt.py\n", "")])
    for copy in ["restored.tar", "from-python.tar"]:
        run("cmp", tmp_path / "backup.tar", tmp_path / copy)


def test_the_emulator_without_a_container(type_along):
    page = read("develop/ci.md")
    with reserve_ports() as first:
        base = first.getsockname()[1]
        port = base + 99
        page = page.replace(":4599", f":{port}").replace("keyward dev up ", f"keyward dev up --port-base {base} ")
        type_along(steps_of(page[page.index("## Without a container") :]))
        assert not accepts_connections(port), "the script has left its Region running"
