"""Replays, workload files and thresholds (docs/test/benchmarks.md). benches/fit.py compares the rates."""

import json

import pytest
from support import REGION, ROOT, Regions
from test_access_commands import Person
from trail_samples import calls, event, write


@pytest.fixture(scope="module")
def dev(binary):
    with Regions(binary, names=[REGION]) as regions:
        yield Person(regions, regions.env[REGION] | {"KEYWARD_TIMEOUT": "60"})


@pytest.mark.parametrize("protocol", ["grpc", "aws"])
def test_a_workload_has_its_principals_and_contexts(dev, tmp_path, protocol):
    example = (ROOT / "docs/test/benchmarks.md").read_text().split("```toml")[1].split("```")[0]
    (file := tmp_path / "shop.toml").write_text(
        example.replace("60s", "3s").replace("<50ms", "<0.001ms").replace("orders", protocol)
    )
    report = dev(f"bench --workload {file} --protocol {protocol}", status=1)
    assert [one["Met"] for one in report["Thresholds"] if one["Required"].startswith("p99")] == [False]
    assert {one["Operation"] for one in report["Operations"] if one["Succeeded"]} == {
        "Decrypt",
        "GenerateDataKey",
        "Sign",
    }
    records = map(json.loads, dev.run("audit query --event Decrypt --limit 1000 --output json").stdout.splitlines())
    users = {
        one["userIdentity"]["userName"]
        for one in records
        if one["requestParameters"].get("encryptionContext") == {"table": protocol}
    }
    assert {name[-2:] for name in users} == {"-1", "-2", "-3"} and "keyward-bench" not in dev.run("user list").stdout
    file.write_text(example.replace("keys = 2", "keys = 0"))
    assert "line 5" in dev.fails(f"bench --workload {file}", status=1)


def test_a_replay_changes_no_key_and_a_throttled_load_does_not_fit(dev, tmp_path):
    key = dev("key create")["KeyId"]
    changes = [event(4, name=name, requestParameters={"keyId": key}) for name in ["DisableKey", "CreateKey"]]
    log = write(tmp_path / "log.json", calls([20], name="DescribeKey") + changes)
    report = dev(f"bench --replay {log} --require errors<=0% --require throttled<=0%")
    assert (report["Succeeded"], report["LoadFits"], report["LimiterHeld"]) == (20, True, None)
    assert "1 calls of DisableKey are not replayed" in report["Warnings"]
    dev("quota set --each-principal --covers DescribeKey --limit 10/d")
    assert dev(f"quota fit {log} --scale 2 --quotas region", status=1)["Throttled"] == 30
    report = dev(f"bench --replay {log} --scale 2 --require throttled<1%", status=1)
    assert (report["Scheduled"], report["LoadFits"], report["LimiterHeld"]) == (40, False, True)
    dev("quota delete --each-principal --covers DescribeKey")
    keys = [one["KeyId"] for one in dev("key list")["Keys"]]
    assert [one for one in keys if dev(f"key show {one}")["KeyState"] != "PendingDeletion"] == [key]

    (tmp_path / "query.jsonl").write_text(dev.run("audit query --limit 10000 --output json").stdout)
    trails = [tmp_path / "query.jsonl", next(dev.regions.data.rglob("audit.ring")).parent]
    [count] = {
        dev("quota fit --throttled-max 100%", *map(str, some))["Calls"] for some in [trails[:1], trails[1:], trails]
    }
    assert count > 60
