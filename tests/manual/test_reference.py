"""The generated pages of docs/reference say what the code says. `make reference` rewrites them."""

import difflib
import pathlib
import re

import checks_page
import commands_page
import errors_page
import grpc_page
import limits_page
import lists
import metrics_page
import pytest
import rpcs
import serde_types
import settings_page
import sources
import summary_page
from pages import ROOT

REFERENCE = ROOT / "docs/reference"
GENERATORS = {
    "checks": lambda binary: checks_page.generate(),
    "commands": commands_page.generate,
    "errors": lambda binary: errors_page.generate(),
    "grpc": lambda binary: grpc_page.generate(),
    "limits": lambda binary: limits_page.generate(),
    "metrics": lambda binary: metrics_page.generate(),
    "settings": settings_page.generate,
    "summary": lambda binary: summary_page.generate(),
}


@pytest.mark.parametrize("name", GENERATORS)
def test_the_page_is_current(name, binary, pytestconfig):
    generated = {REFERENCE / path: text for path, text in GENERATORS[name](pathlib.Path(binary)).items()}
    left_over = set(REFERENCE.glob(f"{name}/*")) - set(generated)
    if pytestconfig.getoption("write_reference"):
        for page, text in generated.items():
            page.parent.mkdir(exist_ok=True)
            page.write_text(text)
        while left_over:
            left_over.pop().unlink()
    changes = [f"{page} is left over\n" for page in left_over]
    for page, text in generated.items():
        stored = page.read_text() if page.exists() else ""
        changes += difflib.unified_diff(stored.splitlines(True), text.splitlines(True), str(page), "the code", n=0)
    if changes:
        pytest.fail(f"the reference is stale: run `make reference`\n{''.join(changes[:40])}", pytrace=False)


# The generators read the code by patterns, which could miss something. So these tests compare with other sources.


def sections(page, level):
    return dict(re.findall(rf"(?ms)^#{{{level}}} ([^\n]*)\n(.*?)(?=^#{{{level}}} |\Z)", page.read_text()))


def test_each_flag_that_the_pages_show_is_one_of_its_command():
    listed = lists.read(ROOT / "tests/surface/commands.txt")
    flags = {re.sub(r"=.*", "", entry) for entry in listed}
    shown = {name: text for page in REFERENCE.glob("commands/*") for name, text in sections(page, "1,2").items()}
    assert "| `--alias <alias/NAME>` |" in shown["keyward key create"]
    for name, text in shown.items():
        assert name in listed
        for flag in re.findall(r"(?m)^\| `(?:-\w, )?(--[\w-]+)", text):
            inherited = {f"{name.rsplit(' ', levels)[0]} {flag} is global" for levels in (1, 2, 3)}
            assert f"{name} {flag}" in flags or inherited & listed, f"{name} {flag}"


def test_the_page_has_every_rpc():
    shown = sections(REFERENCE / "grpc.md", 2)
    found = [re.match(r"/keyward\.v1\.(\w+)/(\w+)", entry) for entry in rpcs.entries(ROOT) if entry.startswith("/")]
    assert found
    assert [it[0] for it in found if f"\n| `{it[2]}` |" not in shown[it[1]]] == []


def test_the_page_has_every_setting():
    shown = sections(REFERENCE / "settings.md", 2)
    parts = {"keyward.toml": shown["Node"], "keyward-s3.toml": shown["S3 server"]}
    entries = [entry.split()[:2] for entry in serde_types.settings(ROOT) if " needs [" not in entry]
    assert set(parts) <= {file for file, _ in entries}
    for file, path in (entry for entry in entries if entry[0] in parts):
        *outer, name = re.findall(r"[\w-]+", path)
        heading = f'provider = "{outer[-1]}"' if "provider" in outer else "".join(f"`[{it}" for it in outer)
        text = next(part for part in re.split(r"(?m)^#+ ", parts[file]) if re.match(rf"{re.escape(heading)}\W", part))
        assert f"| `{name}` |" in text or f"old name, `{name}`" in text, path


def test_the_page_has_every_error():
    names = re.findall(r"(?m)^    (\w+),$", sources.block(sources.rust("model/error_code.rs"), "error_codes! "))
    assert re.findall(r"(?m)^\| `(\w+)` \|", sections(REFERENCE / "errors.md", 2)["Errors of calls"]) == sorted(names)
