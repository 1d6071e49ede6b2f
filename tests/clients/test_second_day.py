"""Faults of disks, addresses and links: the check names each one, and it ends with its cause."""

import contextlib
import os
import subprocess

import production
import pytest
from backup_support import Job
from botocore.exceptions import ClientError
from follow_support import protected
from history_support import Site
from support import OTHER_REGION, REGION, Regions, run, wait_until

CHECK = "cluster status --check"


def until_check_says(site, text):
    wait_until(lambda: text in site.run(CHECK, status=None).stderr)


def succeeds(call):
    try:
        return call()
    except ClientError:
        return False


def test_the_check_fails_while_multi_region_keys_wait_for_a_link(binary):
    with Regions(binary) as regions:
        site = Site(regions, REGION)
        key = site.multi_region_key(Site(regions, OTHER_REGION))
        regions.fault("cut", REGION, OTHER_REGION)
        site.freeze()
        site.start_again()
        assert not site.works(f"key encrypt {key}")
        until_check_says(site, "`keyward region admit`")
        until_check_says(site, f"the link with {OTHER_REGION} is down")
        regions.fault("heal")
        wait_until(lambda: site.works(CHECK))
        site(f"key encrypt {key}")


def test_a_node_that_is_cut_off_does_not_decide_that_the_region_is_down(binary, tmp_path):
    with protected(binary, tmp_path, "--nodes=3") as site:
        site.regions.fault("isolate", f"{REGION}/1")
        first = site.env["KEYWARD_ENDPOINTS"].split(",")[0]
        wait_until(lambda: "no majority" in site.run(f"{CHECK} --endpoint={first}", status=None).stderr)
        until_check_says(site, "degraded: node 1 does not respond")


def test_a_revocation_overtakes_the_replicas_before_it(binary, tmp_path):
    with protected(binary, tmp_path, names=(REGION, OTHER_REGION)) as site:
        other, kms, app = Site(site.regions, OTHER_REGION), site.kms(), site.principal("visitor")
        site.wait_for_links()
        other.visiting(app)("key list")
        other.freeze()

        # More than a page of the feed. Only the first keys need material.
        for number in range(300):
            key = kms.create_key(MultiRegion=True)["KeyMetadata"]["KeyId"]
            if number < 40:
                kms.replicate_key(KeyId=key, ReplicaRegion=OTHER_REGION)
        site(f"principal disable {app.arn} --no-wait")
        site.regions.fault("slow", REGION, OTHER_REGION, "--ms=300")
        other.thaw()
        wait_until(lambda: len(other("key list")["Keys"]) == 40)
        assert "disabled" in other.visiting(app).fails("key list")


def test_a_node_returns_once_its_mistyped_address_is_corrected(binary, tmp_path):
    with production.Region(binary, tmp_path) as region:
        node, wrong = region.nodes[2], f"127.0.0.1:{next(region.ports)}"
        node.stop()
        right = node.config.read_text()
        node.config.write_text(right.replace(f'advertise = "{node.address}"', f'advertise = "{wrong}"'))
        node.start()
        wait_until(lambda: wrong in region.operator_text("cluster", "status"))
        node.config.write_text(right)
        node.restart()
        wait_until(lambda: wrong not in region.operator_text("cluster", "status"))


def test_config_check_compares_the_region_with_the_data_of_a_running_node(binary, tmp_path):
    with protected(binary, tmp_path) as site:
        config = site.node / "keyward.toml"
        run(binary, "config", "check", "--config", config)
        config.write_text(config.read_text().replace(f'region = "{REGION}"', f'region = "{OTHER_REGION}"'))
        with pytest.raises(AssertionError, match=f"belongs to Region {REGION}"):
            run(binary, "config", "check", "--config", config)


@pytest.fixture
def small_disk(tmp_path):
    disk = tmp_path / "disk"
    disk.mkdir()
    if subprocess.run(["mount", "-t", "tmpfs", "-o", "size=600m,mode=700", "tmpfs", disk], check=False).returncode:
        pytest.skip("mounting needs root")
    yield disk
    run("umount", "--lazy", disk)


def test_nodes_on_nearly_full_disks_start_and_serve_operators(binary, tmp_path, small_disk):
    def fill(name):
        space = os.statvfs(small_disk)
        run("fallocate", "--length", str(max(1, space.f_bavail * space.f_frsize - 60_000_000)), small_disk / name)
        wait_until(lambda: all("reserve" in node.ask("/readyz?once")[1] for node in region.nodes))

    with production.Region(binary, small_disk, KEYWARD_AUDIT_SEGMENT_BYTES="1000000") as region:
        kms = region.boto(f"https://127.0.0.1:{region.nodes[0].aws_port}")
        key = kms.create_key()["KeyMetadata"]["KeyId"]
        fill("first.filler")
        with pytest.raises(ClientError, match="DependencyTimeoutException.*reserve"):
            kms.encrypt(KeyId=key, Plaintext=b"secret")
        for step in [production.Node.stop, production.Node.start]:
            for node in region.nodes:
                step(node)
        wait_until(lambda: all("the node is up" in node.log.read_text() for node in region.nodes))
        # A start frees space that the databases had allocated in advance.
        fill("second.filler")
        region.operator("snapshot", "save", tmp_path / "snapshot")
        with pytest.raises(AssertionError, match="not serving.*reserve"):
            region.operator(*CHECK.split())
        for filler in small_disk.glob("*.filler"):
            filler.unlink()
        wait_until(lambda: succeeds(lambda: kms.encrypt(KeyId=key, Plaintext=b"secret")))


def test_nodes_start_on_disks_that_another_program_has_filled(binary, tmp_path, small_disk):
    with production.Region(binary, small_disk, KEYWARD_AUDIT_SEGMENT_BYTES="1000000") as region:
        wait_until(lambda: len(list(small_disk.glob("*/data/ballast-2"))) == 3)
        for node in region.nodes:
            node.stop()
            node.log = tmp_path / node.log.name
        with pytest.raises(AssertionError, match="No space left"):
            run("dd", "if=/dev/zero", f"of={small_disk}/filler", "bs=1M")
        for node in region.nodes:
            node.start()
        wait_until(lambda: all("the node is up" in node.log.read_text() for node in region.nodes))
        region.operator("snapshot", "save", tmp_path / "snapshot")
        region.operator("audit", "verify")
        (small_disk / "filler").unlink()
        for node in region.nodes:
            node.wait_ready()


def test_a_node_sends_snapshots_after_another_program_has_taken_its_reserve(binary, tmp_path, small_disk):
    def fill():
        with contextlib.suppress(OSError), (small_disk / "filler").open("ab", buffering=0) as filler:
            while filler.write(bytes(1 << 20)):
                pass

    def supervise():
        for node in region.nodes:
            if (status := node.process.poll()) is not None:
                assert status not in (0, 3), "systemd would not start this node again"
                node.start()

    def saves():
        supervise()
        fill()
        with contextlib.suppress(AssertionError):
            return region.operator("snapshot", "save", tmp_path / "snapshot")

    with production.Region(binary, small_disk, KEYWARD_AUDIT_SEGMENT_BYTES="1000000") as region:
        for node in region.nodes:
            node.log = tmp_path / node.log.name
        wait_until(lambda: len(list(small_disk.glob("*/data/ballast-2"))) == 3)
        wait_until(lambda: supervise() or fill() or not any(small_disk.glob("*/data/ballast-1")))
        wait_until(saves)
        (small_disk / "filler").unlink()
        wait_until(lambda: supervise() or all(node.is_ready() for node in region.nodes))
        region.operator("audit", "verify")


def test_a_node_that_only_just_serves_has_the_ballast_for_a_start(binary, small_disk):
    def leave(reserves):
        space, filler = os.statvfs(small_disk), small_disk / "filler"
        filler.touch()
        size = filler.stat().st_size + int(space.f_bavail - reserves * space.f_blocks / 4) * space.f_frsize
        os.truncate(filler, size)
        run("fallocate", "--length", str(size), filler)

    with production.Region(binary, small_disk, KEYWARD_AUDIT_SEGMENT_BYTES="1000000") as region:
        wait_until(lambda: len(list(small_disk.glob("*/data/ballast-2"))) == 3)
        leave(0.85)
        (ballast := region.nodes[0].directory / "data/ballast-2").unlink()
        wait_until(lambda: ballast.exists() or leave(1.1))
        region.nodes[0].wait_ready()


def test_an_operator_prunes_only_full_disks_and_no_only_copy_by_default(binary, tmp_path):
    def prune(*options):
        return [node["RemovedRecords"] > 0 for node in region.operator("audit", "prune", *options)["Nodes"]]

    with production.Region(binary, tmp_path) as region:
        full = region.nodes[1]
        full.stop()
        full.start(KEYWARD_AUDIT_RESERVE_BYTES=str(1 << 60))
        wait_until(lambda: "audit prune" in full.log.read_text())
        for options in (["--keep-days=0"], ["--keep-days=1", "--without-backup"]):
            with pytest.raises(AssertionError, match="node 2 is nearly full, and none of its files may go"):
                prune(*options)
        assert prune("--keep-days=0", "--without-backup") == [False, True, False]
        assert not any(full.directory.glob("data/audit/audit-*00000001.jsonl*"))
        region.operator("audit", "verify")


def test_verifying_a_store_names_the_records_that_were_removed_without_a_copy(binary, tmp_path):
    with Regions(binary, names=[REGION]) as regions:
        site, job = Site(regions, REGION), Job(regions, tmp_path)
        job("run")
        assert "lacks" not in job.call("backup", "verify").stderr
        site("key create")
        config, setting = site.node / "keyward.toml", "[audit]\nkeep_bytes = 1\n"
        text = config.read_text()
        config.write_text(text.replace("[audit]\n", setting) if "[audit]" in text else text + setting)
        site.freeze()
        site.start_again()
        wait_until(lambda: not any(site.node.glob("data/audit/audit-*00000001.jsonl*")))
        assert "before they were copied" in job.fails("run")
        old, new = job.trails().values()
        assert f"records {old['Last'] + 1} to {new['First'] - 1} of node 1" in job.call("backup", "verify").stderr


def test_segments_go_only_once_they_are_old_and_in_a_backup(binary, tmp_path):
    def restart(days):
        settings = f"[audit]\nkeep_backed_up_days = {days}\n"
        config.write_text(text.replace("[audit]\n", settings) if "[audit]" in text else text + settings)
        site.freeze()
        site.start_again()

    def has_first_record():
        # The node has committed several heads since it could have begun a removal.
        for _ in range(4):
            applied = site("cluster status")["Nodes"][0]["Applied"]
            wait_until(lambda applied=applied: site("cluster status")["Nodes"][0]["Applied"] > applied)
        return any(site.node.glob("data/audit/audit-*00000001.jsonl*"))

    with Regions(binary, names=[REGION]) as regions:
        site, job = Site(regions, REGION), Job(regions, tmp_path)
        config = site.node / "keyward.toml"
        text = config.read_text()
        restart(days=0)
        assert has_first_record()
        restart(days=7)
        job("run")
        assert has_first_record()
        regions.advance_clock(days=8)
        wait_until(lambda: job("run") and not has_first_record())
        site("audit verify")
        job("run")
        job("verify")
