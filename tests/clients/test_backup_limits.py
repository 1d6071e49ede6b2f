"""Backups and restores beside what others leave behind: later snapshots, further trails, floods and waiting nodes."""

import json
import os
import re
import shutil

import pytest
from backup_support import Job, shifted_clock
from support import REGION, Regions, wait_until
from test_bootstrap import empty_site


@pytest.fixture(scope="module")
def regions(binary):
    with Regions(binary, names=[REGION]) as regions:
        yield regions


@pytest.fixture
def job(regions, tmp_path):
    return Job(regions, tmp_path)


@pytest.fixture
def site(binary, tmp_path):
    yield from empty_site(binary, tmp_path)


def test_retention_neither_deletes_nor_counts_a_later_snapshot(job):
    first = os.path.basename(job("run")["Snapshot"])
    later = re.sub(r"-\d{8}T", "-29990101T", first)
    shutil.copy(job.store / "snapshots" / first, job.store / "snapshots" / later)
    report = job("run", "--keep-snapshots", 2)
    assert job.snapshots() == [first, os.path.basename(report["Snapshot"]), later]
    assert any(later in warning for warning in report["Warnings"])
    # Two runs at once would otherwise delete each other's snapshot.
    report = job("run", "--keep-snapshots", 1)
    assert job.snapshots() == [os.path.basename(report["Snapshot"]), later]


def test_the_clock_of_a_restore_does_not_choose_the_snapshot(job, tmp_path):
    name = [os.path.basename(job("run")["Snapshot"]) for _ in range(2)][-1]
    assert job("fetch", "--snapshot", "fetched", LD_PRELOAD=shifted_clock(tmp_path, minutes=-45))["Name"] == name


def test_a_forged_label_hides_no_snapshot_from_a_restore(job):
    newest = [os.path.basename(job("run")["Snapshot"]) for _ in range(2)][-1]
    (label,) = job.store.glob(f"labels/{newest}.*")
    label.rename(label.with_name(f"{newest}.{'0' * 32}-0-0-0-0-0"))
    assert job.snapshots()[0] == newest
    assert job("fetch", "--snapshot", "fetched")["Name"] == newest


def test_a_further_trail_does_not_hide_a_replaced_one(binary, job, tmp_path):
    # The first snapshot of a new Region can be from before its first committed head.
    records = sum(job("run")["AuditRecords"] for _ in range(2))
    (tmp_path / "other").mkdir()
    with Regions(binary, names=[REGION]) as others:
        other = Job(others, tmp_path / "other")
        # A trail of this length reaches the Region's first head.
        while records > 0:
            records -= other("run")["AuditRecords"]
    shutil.rmtree(job.store / "audit")
    shutil.copytree(other.store / "audit", job.store / "audit")
    own, forged = (json.loads(one.manifest().read_text()) for one in [job, other])
    empty = {"Heads": {"First": 0, "Heads": []}, "Committed": 0}
    job.manifest().write_text(json.dumps(own | {"Trails": forged["Trails"] | {"node-1.2": empty}}))
    assert "node-1.2 reaches no head that the Region has signed" in job.fails("verify")
    assert re.search(r"node-1/\S+ record \d+: [^;]*the chain was rewritten", job.fails("verify", "--online"))


def test_a_snapshot_is_recorded_although_the_account_has_spent_its_budget(binary, tmp_path):
    with Regions(binary, names=[REGION]) as regions:
        config = regions.data / REGION / "node-1/keyward.toml"
        text = re.sub(r"(?m)^budget_bytes = .*\n", "", config.read_text())
        config.write_text(text.replace("[audit]\n", "[audit]\nbudget_bytes = 1\n"))
        regions.restart()
        job = Job(regions, tmp_path)

        def events(name):
            lines = regions.keyward("audit", "query", "--output", "json", "--event", name).splitlines()
            return [json.loads(line)["eventName"] for line in lines]

        wait_until(lambda: job.call("key", "list").returncode == 3 and "SummarizeCalls" in events("ListKeys"))
        job("run")
        assert "SaveSnapshot" in events("SaveSnapshot")


def test_a_restore_accepts_the_directory_of_a_node_that_only_waited(site):
    (node,) = site.add(1)
    node.start()
    site.form()
    site.claim("operator", "operator", options="--recovery-key files/recovery.key")
    site.succeeds("snapshot save snapshot")
    node.invitation.write_text(site.json("cluster invite")["Token"])
    node.kill()
    shutil.rmtree(node.volume)
    node.settings = {"BOOTSTRAP_PEERS": None}
    node.start()
    # The node notes its key before it tries an invitation.
    record = node.volume / "data/bootstrap.json"
    wait_until(record.exists)
    node.kill()

    restore, waited = "snapshot restore snapshot --recovery-key files/recovery.key", record.read_text()
    # A founder discards its stores when it starts.
    record.write_text(json.dumps(json.loads(waited) | {"standing": "Founding"}))
    assert "is not empty (bootstrap.json)" in site.fails(restore, node.variables())
    record.write_text(waited)
    restored = site.json(restore, node.variables())
    node.start()
    site.wait_for_voters([restored["NodeId"]])
