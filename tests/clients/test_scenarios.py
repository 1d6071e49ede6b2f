"""Runs the pages of docs/govern/scenarios, one after the other in the same Regions.

Every command in an `sh` block must succeed, unless it ends with `# fails`. If a `text` block follows, the output must
have its lines, in their order. `...` matches anything within a line, and the amount of white space does not matter.
"""
import os
import re
import subprocess

import pytest

from support import AWS_CLI, ROOT, TIMEOUT_SECONDS, Regions

INDEX = ROOT / "docs/govern/scenarios/README.md"
PAGES = sorted(set(INDEX.parent.glob("*.md")) - {INDEX})
END = "=== end of block"


def blocks(page):
    """Returns the commands and the expected output of each block."""
    text = page.read_text()
    found = re.findall(r"```sh\n(.*?)```\n(?:\n```text\n(.*?)```)?", text, re.DOTALL)
    assert text.count("```") == 2 * sum(bool(part) for block in found for part in block), "a block is not checked"
    return found


def assert_shows(output, expected):
    lines = (" ".join(line.split()) for line in output.splitlines())
    for line in expected.splitlines():
        pattern = re.compile(".*".join(map(re.escape, " ".join(line.split()).split("..."))))
        assert any(map(pattern.fullmatch, lines)), f"missing: {line}\n{output}"


@pytest.fixture(scope="module")
def regions(binary):
    names, *options = blocks(INDEX)[0][0].removeprefix("keyward dev up --regions ").split()
    with Regions(binary, *options, names=names.split(",")) as regions:
        yield regions


@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.stem)
def test_scenario(regions, page, tmp_path):
    assert f"({page.name})" in INDEX.read_text()
    for name, target in {"keyward-dev": regions.data, "keyward": regions.binary, "aws": AWS_CLI}.items():
        (tmp_path / name).symlink_to(target)
    steps = blocks(INDEX)[1:] + blocks(page)
    script = "".join(f"{commands}echo '{END}'\n" for commands, _ in steps).replace("# fails\n", "&& exit 1\n")
    result = subprocess.run(["bash", "-euo", "pipefail", "-c", script], cwd=tmp_path, text=True,
                            env=os.environ | dict(PATH=f"{tmp_path}:{os.environ['PATH']}"), stdin=subprocess.DEVNULL,
                            stdout=subprocess.PIPE, stderr=subprocess.STDOUT, timeout=5 * TIMEOUT_SECONDS)
    print(result.stdout)
    *outputs, rest = result.stdout.split(END)
    assert result.returncode == 0, steps[len(outputs)][0] + rest
    for (_, expected), output in zip(steps, outputs, strict=True):
        assert_shows(output, expected)
