"""Every report says what it does not cover (docs/govern/audit.md, docs/govern/usage.md)."""

import csv
import datetime
import gzip
import io
import json
import re
import urllib.request

import pytest
from support import REGION, Regions, wait_until
from test_access_commands import Person
from test_audit import start

INCOMPLETE = 7


def kinds(gaps):
    return {(gap["Kind"], gap["Node"]) for gap in gaps}


def usage_gaps(region, options=""):
    """Returns the gaps of a report for which all nodes have responded."""

    def complete():
        result = region.run(f"usage report --since {region.began} {options}", status=None)
        report = json.loads(result.stdout or "null")
        return report and not report["MissingNodes"] and report

    return wait_until(complete)["NotCovered"]


def export(region, name, options="", status=0):
    """Returns the gaps of an export, and checks that it signs them and its verification repeats them."""
    result = region.run(f"audit export --out {name} --signing-key audit.key {options}", status=status)
    gaps = json.loads(result.stdout)["NotCovered"]
    digests = list(region.work.glob(f"{name}/AWSLogs/*/CloudTrail-Digest/*/*/*/*/*.json.gz"))
    assert digests and all(
        json.loads(gzip.decompress(d.read_bytes()))["keyward"]["NotCovered"] == gaps for d in digests
    )
    verified = region.run(f"audit verify --export {name} --public-key audit.pub --strict", status=int(bool(gaps)))
    assert json.loads(verified.stdout).items() >= {"Status": "intact", "Complete": not gaps, "NotCovered": gaps}.items()
    assert all(gap["Message"] in result.stderr and gap["Message"] in verified.stderr for gap in gaps)
    return gaps


def test_crashes_retention_and_former_members(binary):
    with start(binary) as region:
        region.began = region.query("--limit 1")[0]["eventTime"]
        assert usage_gaps(region) == [] and export(region, "whole") == []
        assert region.run("audit query --strict").stderr == region.run("audit verify --strict").stderr == ""
        assert kinds(export(region, "part", "--node 1,2 --until 9999-01-01")) == {("NotSelected", 3), ("Future", None)}

        # A crash right after a call. If the node has just sent its counts, it loses nothing.
        def crash():
            region.use(3)
            last = region.query(f"--node 3 --key-id {region.key} --newest --limit 1")[0]["eventTime"]
            with region.down(3):
                text = region.config(3).read_text()
                if "\nkeep_bytes" not in text:
                    small = "segment_bytes = 4096\nkeep_bytes = 10000"
                    region.config(3).write_text(re.sub(r"segment_bytes = \d+", small, text))
            return [(gap, last) for gap in usage_gaps(region)]

        [(gap, last)] = wait_until(crash)
        assert kinds([gap]) == {("Crash", 3)} and gap["Since"] <= gap["Until"] and last[:16] <= gap["Until"]
        assert gap["Message"] in region.run(f"usage report --since {region.began} --strict", status=1).stderr
        rows = csv.DictReader(io.StringIO(region.run(f"usage report --since {region.began} --csv").stdout))
        assert f"(not covered) {gap['Message']}" in [row["Name"] for row in rows]
        with urllib.request.urlopen(f"http://{region.address(1, 'observe')}/metrics/usage") as page:
            this_month = json.loads(region.run("usage report").stdout)["NotCovered"]
            assert f"\nkeyward_usage_gaps {len(this_month)}\n" in page.read().decode()
        found = region.run("audit query", status=None)
        assert "node 3 crashed" in found.stderr
        assert found.returncode == (INCOMPLETE if "retention has removed" in found.stderr else 0)

        # Retention removes the first records of node 3.
        early = region.query("--node 2 --newest --limit 1")[0]["eventTime"]
        wait_until(lambda: region.use(3) or region.query(f"--node 3 --until {early}", status=None) == [])
        assert "retention has removed" in region.run(f"audit query --until {early}", status=INCOMPLETE).stderr
        assert (
            "retention has removed"
            in region.run(f"audit query --directory {region.segments(3)[0].parent}", status=INCOMPLETE).stderr
        )
        assert ("Retention", 3) in kinds(json.loads(region.run("audit verify").stdout)["NotCovered"])
        assert ("Retention", 3) in kinds(export(region, "early", f"--until {early}", status=INCOMPLETE))
        assert region.run("audit query --since 9999-01-01 --strict").stderr == ""

        # Node 2 leaves with a call that it has not sent.
        with region.down(3):
            region.config(3).write_text(region.config(3).read_text().replace("keep_bytes = 10000", ""))
        region.regions.fault("down", f"{REGION}/2")
        wait_until(lambda: not region.regions.is_listening(REGION, 2))
        region.use(1)
        assert ("Unavailable", 2) in kinds(json.loads(region.run("usage report").stdout)["NotCovered"])
        region.run("cluster remove 2")
        wait_until(lambda: ("FormerMember", 2) in kinds(usage_gaps(region)))
        assert "node 2 is a former member" in region.run(f"key last-usage {region.key}").stdout
        assert "node 2 is a former member" in region.run("audit query", status=INCOMPLETE).stderr
        assert "former member 2" in region.run(f"explain {'0' * 32}", status=None).stderr
        assert ("FormerMember", 2) in kinds(export(region, "former", status=INCOMPLETE))
        assert ("FormerMember", 2) in kinds(export(region, "accepted", "--node 1"))
        assert export(region, "later", "--since 9999-01-01") == []


def test_gaps_reach_to_a_removal_and_stay_in_place_when_the_clock_is_advanced(binary):
    def now():
        return datetime.datetime.now(datetime.UTC).isoformat(timespec="milliseconds").replace("+00:00", "Z")

    def crash():
        """Returns the gaps of usage, unless the node had just sent its counts."""
        key = json.loads(wait_until(lambda: region.run("key create", status=None, node=3).stdout))
        region.called = key["CreationDate"]
        with region.down(3):
            region.regions.advance_clock(days=2)
        return usage_gaps(region)

    with start(binary) as region:
        region.began = region.query("--limit 1")[0]["eventTime"]
        [gap] = wait_until(crash)
        since, called = (datetime.datetime.fromisoformat(time) for time in [gap["Since"], region.called])
        assert gap["Kind"] == "Crash" and since < called + datetime.timedelta(hours=1)
        region.regions.advance_clock(days=2)
        [gap] = export(region, "crash", f"--since {region.began}")
        assert gap["Kind"] == "Crash" and region.began < gap["Until"] and gap["Since"] <= now()

        # Node 3 records a call that no head covers.
        region.use(3)
        region.regions.fault("isolate", f"{REGION}/3")
        wait_until(lambda: region.run(f"key show {region.key} --timeout 1", status=None, node=3).returncode)
        region.use(1)
        region.regions.advance_clock(days=2)
        before_removal = now()
        region.run("cluster remove 3")
        region.regions.advance_clock(days=2)
        gaps = export(region, "removed", f"--since {before_removal} --strict", status=INCOMPLETE)
        [gap] = [gap for gap in gaps if gap["Kind"] == "FormerMember"]
        # The node has 15 s to stop.
        earliest, latest = (datetime.datetime.fromisoformat(time) for time in [before_removal, now()])
        end = datetime.datetime.fromisoformat(gap["Until"])
        assert earliest + datetime.timedelta(seconds=14) <= end <= latest + datetime.timedelta(minutes=1)
        assert "after its removal" in gap["Message"]
        [gap] = [gap for gap in usage_gaps(region) if gap["Kind"] == "FormerMember"]
        assert gap["Until"] > before_removal


@pytest.fixture(scope="module")
def dev(binary):
    with Regions(binary, names=[REGION], flag="--region") as regions:
        [config] = regions.data.rglob("keyward.toml")
        config.write_text(re.sub(r"(?m)^budget_bytes = .*", "budget_bytes = 4096", config.read_text()))
        regions.restart()
        yield Person(regions, regions.env[REGION])


def test_a_search_by_key_says_that_calls_were_only_counted(dev):
    key, user = dev("key create")["KeyId"], dev.new_user()
    search = f"audit query --key-id {key} --event Encrypt"
    assert "no records match" in dev.run(search).stderr
    wait_until(lambda: user.fails(f"key encrypt {key}") and "only counted" in dev.run(search).stderr)
    [trail] = dev.regions.data.glob("**/data/audit")
    assert "only counted" in dev.fails(f"{search} --strict --directory {trail}", status=1)
    assert dev.run("audit query --limit 1 --strict").stderr == ""


def test_usage_names_the_months_that_are_no_longer_kept(dev):
    [gap] = [gap for gap in dev("usage report --since 2001-01-01")["NotCovered"] if gap["Kind"] != "Crash"]
    assert (gap["Kind"], gap["Since"]) == ("Retention", "2001-01-01T00:00:00.000Z")
    assert datetime.datetime.fromisoformat(gap["Until"][:-1]).day == 1
    assert "does not cover" in dev.run("access-key list").stderr
