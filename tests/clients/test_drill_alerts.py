"""Replays the metrics of each shipped drill through the shipped alert rules, with promtool.

A drill's faults last for seconds, and an alert waits for minutes. So a replay holds one moment: gauges keep their
values, and counters their rates.
"""

import collections
import concurrent.futures
import contextlib
import csv
import functools
import itertools
import re
import subprocess
import time

import pytest
import yaml
from monitoring import PROMETHEUS, Node
from programs import program
from support import ROOT, reserve_ports, run

pytestmark = pytest.mark.integration

RULES = PROMETHEUS / "alerts.yml"
STEP, PATIENCE = 15, 285
# The trail or the database is the first to fail.
FULL = "KeywardAuditFailing|KeywardDiskUnwritable"
# The alert that names the cause, if the fault lasts. None is for what callers or operators cause on purpose.
CAUSES = {
    "all-disks-full": FULL,
    "all-lost": "KeywardRegionNotServing",
    "backup-copied": "KeywardRegionNotServing",
    "clocks-wrong": "KeywardRegionTimeWrong",
    "disk-full": FULL,
    "hsm-gone": "KeywardAllRootsFailing",
    "power-cut": "KeywardRegionNotServing",
    "machines-lost": "KeywardRegionNotServing",
    "majority-lost": "KeywardNoMajority",
    "node-isolated": "KeywardMemberLost",
    "region-lost": "KeywardRegionNotServing",
    "region-restored": "KeywardRegionNotServing",
    "vault-of-files": "KeywardRegionNotServing",
    **dict.fromkeys(["failover", "key-deleted", "key-deletion-cancelled", "key-disabled", "key-store", "leader-kill"]),
    **dict.fromkeys(["link-slow", "principal-disabled", "region-isolated", "retry-storm", "rolling-restart"]),
    "rolling-upgrade": None,
}
FAULTS = {"no response", "DependencyTimeoutException", "KeyUnavailableException", "KMSInternalException"}
# The disk of the machine that runs the tests may be full.
PAGES = 'ALERTS{severity="critical", alertstate="firing", alertname!="KeywardDiskFull"%s}'


@functools.cache
def paging_series():
    """Returns a pattern for the lines of the metrics that critical alerts read."""
    rules = [it for group in yaml.safe_load(RULES.read_text())["groups"] for it in group["rules"]]
    critical = " ".join(it["expr"] for it in rules if it["labels"]["severity"] == "critical")
    names = "|".join(set(re.findall(r"\b(?:keyward|process)_\w+", critical)))
    return re.compile(rf"^({names})(?:\{{(.*)\}})? (\S+)$", re.MULTILINE)


def record(binary, name, directory):
    """Runs a drill. Returns, about once a second, its time and each node's page."""
    moments, nodes = [], {}
    # That drill pauses its Region for only a second.
    interval = 0.25 if name == "vault-of-files" else 1
    with reserve_ports() as ports:
        command = [binary, "drill", "run", name, "--report", directory / "report"]
        command += ["--port-base", str(ports.getsockname()[1] + 1)]
        if name == "rolling-upgrade":
            command += ["--old-binary", f"{run(ROOT / 'tests/upgrade/build-release.sh', 'f130d28e').strip()}/keyward"]
        with subprocess.Popen(command, env={"TMPDIR": directory}, stdout=subprocess.PIPE, text=True) as drill:
            while drill.poll() is None:
                # The drill removes its directory at the end.
                with contextlib.suppress(FileNotFoundError):
                    for log in directory.glob("keyward-drill-*/regions/*/node-[0-9]*/node.log"):
                        nodes[log.parent.parent.name, log.parent.name] = Node(log.parent)
                with concurrent.futures.ThreadPoolExecutor(8) as pool:
                    now, pages = time.time(), pool.map(lambda node: node.page(timeout=interval), nodes.values())
                    moments.append((now, dict(zip(nodes, pages, strict=True))))
                time.sleep(interval)
            assert drill.returncode == 0, drill.stdout.read()
    serves = [
        at
        for at, (_, pages) in enumerate(moments)
        if pages and all("\nkeyward_serving 1" in it for it in pages.values())
    ]
    count = max(len(moments[at][1]) for at in serves)
    first = next(at for at in serves if len(moments[at][1]) == count)
    # The last moments are those in which the drill stops its nodes.
    last = max(at for at, (_, pages) in enumerate(moments) if "\nkeyward_serving 1" in "".join(pages.values()))
    return moments[first : last + 1]


def samples(moment, suffix=""):
    """Returns the values of one moment by their series. Times count from that moment."""
    now, found = moment[0], {}
    for (region, node), page in moment[1].items():
        target = f'kms_region="{region}{suffix}", instance="{node}"'
        found[f"up{{{target}}}"] = float(bool(page))
        for name, labels, value in paging_series().findall(page):
            if name == "keyward_calls_total" and value == "0":
                continue
            is_time = name.endswith(("timestamp_seconds", "time_seconds")) and float(value) > 0
            found[f"{name}{{{target}, {labels}}}"] = float(value) - now * is_time
    return found


def held(before, moment, suffix):
    """Yields the series of a moment that lasts."""
    earlier = samples(before, suffix)
    for name, value in samples(moment, suffix).items():
        rate = float(name.startswith("keyward_region_time"))
        if re.match(r"\w+_total", name):
            rate = max(0, value - earlier.get(name, value)) / (moment[0] - before[0])
        # promtool loads at most 10,000 samples for a query.
        if value != float("inf") and (rate or not name.startswith("keyward_calls_total")):
            yield {"series": name, "values": f"{value:f}+{rate * STEP:f}x{PATIENCE // STEP}"}


def replayed(moments, seconds):
    """Yields the series as they were, and then as at the last moment in which all nodes served."""
    served = [it for it in moments if all("\nkeyward_serving 1" in page for page in it[1].values())][-1]
    values = collections.defaultdict(dict)
    for at in range(0, seconds + 1, STEP):
        moment = next((it for it in moments if it[0] - moments[0][0] >= at and it[0] <= served[0]), served)
        for name, value in samples(moment).items():
            is_time = name.startswith("keyward_region_time") or "timestamp" in name and abs(value) > 0
            values[name][at] = value + at * is_time
    for name, at in values.items():
        text = " ".join(f"{at[it]:f}" if it in at else "stale" for it in range(0, seconds + 1, STEP))
        if "inf" not in text:
            yield {"series": name, "values": text}


def check(directory, series, expression, seconds, expected):
    case = {"expr": expression, "eval_time": f"{seconds}s", "exp_samples": expected}
    test = {"interval": f"{STEP}s", "input_series": list(series), "promql_expr_test": [case]}
    file = directory / "replay.yml"
    file.write_text(yaml.safe_dump({"rule_files": [str(RULES)], "evaluation_interval": f"{STEP}s", "tests": [test]}))
    result = subprocess.run([program("promtool"), "test", "rules", file], capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stdout + result.stderr


def longest_failure_us(history):
    """Returns for how long the Region has failed all calls of a load."""
    with history.open() as file:
        calls = sorted(csv.DictReader(file), key=lambda it: (it["load"], int(it["began_us"])))
    runs = (
        list(it) for (_, fails), it in itertools.groupby(calls, lambda it: (it["load"], it["ended"] in FAULTS)) if fails
    )
    return max((int(it[-1]["began_us"]) - int(it[0]["began_us"]) for it in runs), default=0)


def test_each_drill_is_listed(binary):
    shipped = {it.stem for it in (ROOT / "deploy/drills").glob("*.toml")}
    assert shipped == set(CAUSES)
    assert all(name in run(binary, "drill", "list") for name in CAUSES)


@pytest.mark.parametrize(("name", "cause"), CAUSES.items())
def test_a_lasting_fault_pages_with_its_cause_and_routine_pages_nobody(binary, tmp_path, name, cause):
    moments = record(binary, name, tmp_path)
    if cause:
        series = (it for at, pair in enumerate(itertools.pairwise(moments)) for it in held(*pair, f"-{at}"))
        check(tmp_path, series, f"group({PAGES % f', alertname=~{cause!r}'})", PATIENCE, [{"value": 1}])
    else:
        assert longest_failure_us(tmp_path / "report/history.csv") < 4_000_000
        check(tmp_path, replayed(moments, 900), f"max_over_time({PAGES % ''}[1h])", 900, [])
