"""A date that may have been cancelled destroys nothing by itself (docs/operate/restore.md)."""

import os
import re

import pytest
from backup_support import Job, shifted_clock
from history_support import Site
from monitoring import Node
from support import OTHER_REGION, REGION, Regions, wait_until
from test_restored_deletions import delete, is_gone


def overdue(site):
    return {one["KeyId"].rsplit("/")[-1] for one in site("region history")["Overdue"]}


def test_a_deletion_from_an_old_disk_image_waits_for_a_person_or_for_seven_days(binary):
    with Regions(binary) as regions:
        here = Site(regions, REGION)
        here.wait_for_links()
        needed, confirmed, forgotten = keys = [here("key create")["KeyId"] for _ in range(3)]
        ciphertext = here(f"key encrypt {needed}", stdin="secret")["CiphertextBlob"]
        for key in keys:
            here(f"key schedule-deletion {key} --days 7 --this-region")
        image = here.take_image()
        here(f"key cancel-deletion {needed} --this-region")
        here.multi_region_key(Site(regions, OTHER_REGION))
        here.return_to(image)
        wait_until(lambda: here("region status")["History"] != here("region status")["RegionId"])

        delete(here, regions)
        assert not any(is_gone(here, key) for key in keys)
        assert overdue(here) == set(keys)
        assert "3 overdue deletions" in here.fails("region history --check", status=1)

        here(f"key cancel-deletion {needed} --this-region")
        assert "nothing was deleted" in here.fails(f"region confirm-deletions {confirmed} {needed}")
        assert here(f"region confirm-deletions {confirmed}")["Deleted"] == 1
        assert (is_gone(here, confirmed), overdue(here)) == (True, {forgotten})
        regions.advance_clock(days=7)
        wait_until(lambda: is_gone(here, forgotten))
        here(f"key enable {needed}")
        assert here.run("key decrypt", stdin=ciphertext).stdout == "secret"


@pytest.fixture
def site(binary):
    with Regions(binary, names=[REGION]) as regions:
        yield Site(regions, REGION)


def test_a_backup_job_reveals_old_disks_and_keeps_the_snapshot_from_before(site, tmp_path):
    job, key = Job(site.regions, tmp_path), site("key create")["KeyId"]
    site(f"key schedule-deletion {key} --days 7")
    job("run")
    site.regions.restart()
    job("run")
    assert site("region history")["Cause"] is None
    image, kept = site.take_image(), []
    for _ in range(2):
        site(f"key cancel-deletion {key}")
        report = job.run_unmerged() if kept else job("run")
        kept.append(os.path.basename(report["Snapshot"]))
        site.return_to(image)
        assert "older than its last backup" in job.fails("run")
        assert site("region history")["Cause"] == "old-disks"
    job.run_unmerged("--keep-snapshots=1")
    assert job.snapshots()[:-1] == kept
    assert site.conflicts() == {(REGION, "old-disks")} and not site.works("region history --check")
    delete(site, site.regions)
    assert overdue(site) == {key}

    # Each start from the image has forked the audit trail, which is no tampering.
    site("snapshot save merge.snapshot")
    site.lose_data()
    sources = " ".join(f"--merge {directory}" for directory in site.node.glob("lost-*"))
    options = f"--config {site.node}/keyward.toml --store {job.store} --refuse-losses"
    site(f"snapshot restore merge.snapshot {options} {sources}")
    site.start_again()


def test_retention_keeps_the_last_snapshot_before_a_restore(site, tmp_path):
    job = Job(site.regions, tmp_path)
    restored, later = (job("run")["Snapshot"] for _ in range(2))
    site.restore(restored)
    for _ in range(2):
        # It has no change that the Region lacks.
        assert later not in str(job("run", "--keep-snapshots", 1)["Warnings"])
        assert job.snapshots()[:-1] == [os.path.basename(later)]
    assert site("region history")["Cause"] == "restore"


def test_dates_that_passed_while_the_region_was_off_wait(site, tmp_path, monkeypatch):
    imported, scheduled = site("key create --external")["KeyId"], site("key create")["KeyId"]
    (site.regions.data / "material").write_bytes(os.urandom(32))
    site(f"key import {imported} material --encoding raw --days 1")
    site(f"key schedule-deletion {scheduled} --days 7")
    with monkeypatch.context() as later:
        later.setenv("LD_PRELOAD", shifted_clock(tmp_path, 8 * 24 * 60))
        site.regions.restart()

    # A leader rotates after it has looked for due deletions.
    other = site("key create --multi-region")["KeyId"]
    first = site.material(other)
    site(f"key rotate {other}")
    wait_until(lambda: site.material(other) != first)
    assert site(f"key show {scheduled}")["KeyState"] == "PendingDeletion"
    assert site(f"key show {imported}")["KeyState"] == "PendingImport"
    assert "KMSInvalidState" in site.fails(f"key encrypt {imported}")
    assert overdue(site) == {imported, scheduled}
    assert site(f"region confirm-deletions {imported} {scheduled}")["Deleted"] == 2
    assert overdue(site) == set()


def test_a_caller_learns_that_the_material_was_lost_in_a_restore(site):
    key = site("key create")["KeyId"]
    site("snapshot save backup.snapshot")
    site(f"key rotate {key}")
    ciphertext = site(f"key encrypt {key}", stdin="secret")["CiphertextBlob"]
    site.restore("backup.snapshot")
    error = site.fails("key decrypt", stdin=ciphertext)
    assert "InvalidCiphertext" in error and "was restored to an older state" in error
    assert "keep the ciphertext" in error and "--context" not in error
    # Prometheus takes the first value of a metric that occurs twice, and the alert would never fire.
    node = Node(site.node)
    wait_until(lambda: "keyward_raft_term" in node.page())
    page = node.page()
    assert re.findall(r"^keyward_lost_material_calls_total (\S+)$", page, re.MULTILINE) == ["1"]
    names = re.findall(r"^# TYPE (\w+)", page, re.MULTILINE)
    assert len(names) == len(set(names))
