"""The drill `rolling-upgrade`, from the binary of the last release to this build."""

import itertools
import json
import subprocess

import pytest
from support import ROOT, reserve_ports
from tiers.selection import LAST_RELEASE

pytestmark = pytest.mark.integration


@pytest.fixture(scope="module")
def old_binary():
    built = subprocess.check_output([ROOT / "tests/upgrade/build-release.sh", LAST_RELEASE], text=True)
    return f"{built.strip()}/keyward"


def run_drill(binary, report, *options):
    drill = ROOT / "deploy/drills/rolling-upgrade.toml"
    with reserve_ports() as ports:
        port = str(ports.getsockname()[1])
        command = [binary, "drill", "run", drill, "--report", report, "--port-base", port, *options]
        return subprocess.run(command, capture_output=True, text=True, check=False)


def changes(values):
    return [value for value, _ in itertools.groupby(values)]


def test_upgrades_from_the_last_release(binary, old_binary, tmp_path):
    result = run_drill(binary, tmp_path, "--old-binary", old_binary)
    assert result.returncode == 0, result.stdout + result.stderr
    report = json.loads((tmp_path / "report.json").read_text())["Report"]
    old, new = "old", "new"

    for region, expected in [("us-east-1", [old, new, old, new]), ("eu-west-1", [old, new])]:
        samples = [at for at in report["Upgrade"]["Versions"] if at["Region"] == region]
        nodes = [node for at in samples for node in at["Nodes"]]
        for number in [1, 2, 3]:
            assert changes(node["Binary"] for node in nodes if node["Node"] == number) == expected
        newest = nodes[-1]["NewestRegionVersion"]
        versions = changes((at["Finalized"], node["RegionVersion"]) for at in samples for node in at["Nodes"])
        assert versions == [(False, 18), (True, newest)]
        assert f"{region}: finalizing raised the Region version from 18 to {newest}" in result.stdout

    mixed = [at for at in report["Upgrade"]["Versions"] if len({node["Binary"] for node in at["Nodes"]}) == 2]
    assert {node["Binary"] for at in mixed for node in at["Nodes"] if node["Leader"]} == {old, new}
