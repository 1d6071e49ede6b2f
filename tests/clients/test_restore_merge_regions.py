"""Merges and rehearsals in a Region that has links, imported material and the two-person rule."""

import os

import pytest
from support import OTHER_REGION, REGION, Regions, reserve_ports, wait_until
from test_access_commands import IAM, Person, key_policy, statement
from test_recovery_key import Site
from test_restore_merge import current_material, decrypts, encrypt


@pytest.fixture(scope="module")
def regions(binary):
    with Regions(binary) as regions:
        yield regions


def replicated_key(home, other):
    key = home("key create --multi-region")["KeyId"]
    home(f"key replicate {key} {other.env['AWS_DEFAULT_REGION']}")
    wait_until(lambda: other.run(f"key encrypt {key}", status=None).returncode == 0)
    return key


def restore(regions, dev, snapshot, aside, *sources):
    """Moves the node's data directory to `aside`, and restores it."""
    node = regions.data / REGION / "node-1"
    regions._stop()
    (node / "data").rename(regions.data / aside)
    options = "".join(f" --merge {source}" for source in sources)
    restored = dev(f"snapshot restore {snapshot} --config {node}/keyward.toml{options}")
    regions._start()
    return restored


def test_keys_that_came_back_closed_get_their_policies_and_regions_agree(regions):
    dev, peer = (Person(regions, regions.env[name]) for name in [REGION, OTHER_REGION])
    dev("snapshot save backup.snapshot")
    primary, replica = replicated_key(dev, peer), replicated_key(peer, dev)
    denial = statement("kms:Sign", Effect="Deny", Principal="*")
    dev(f"key policy put {primary} - --this-region", stdin=key_policy(denial))
    imported, erased = (dev("key create --external")["KeyId"] for _ in range(2))
    (regions.data / "material").write_bytes(os.urandom(32))
    for key in [imported, erased]:
        dev(f"key import {key} material")
    dev("snapshot save between.snapshot")
    dev(f"key delete-material {erased} --this-region")
    ciphertexts = [encrypt(dev, key) for key in [primary, replica, imported]]

    restore(regions, dev, "backup.snapshot", "lost")
    for key in [primary, replica]:
        wait_until(lambda key=key: key in dev.run("region history").stdout)
    dev("snapshot save restored.snapshot")
    merged = restore(regions, dev, "restored.snapshot", "restored", "restored", "lost", "between.snapshot")

    assert sorted(merged["KeysMerged"]) == sorted([imported, erased]) and merged["KeysLost"] == []
    wait_until(lambda: all(decrypts(dev, one) for one in ciphertexts))
    assert "kms:Sign" in dev.run(f"key policy show {primary}").stdout
    assert dev(f"key show {erased}")["KeyState"] == "PendingImport"
    for home, other, key in [(dev, peer, primary), (peer, dev, replica)]:
        before = current_material(home, key)
        home(f"key rotate {key}")
        wait_until(lambda other=other, key=key, before=before: current_material(other, key) != before)
        assert current_material(home, key) == current_material(other, key)


def test_a_rehearsal_has_no_links_and_needs_no_second_person(regions):
    dev, peer = (Person(regions, regions.env[name]) for name in [REGION, OTHER_REGION])
    ciphertext = encrypt(dev, replicated_key(peer, dev))
    dev(f"principal create {IAM}:user/second --kind operator --out second")
    dev("approval require --allow-gaps ScheduleKeyDeletion")
    dev("snapshot save guarded.snapshot")
    with reserve_ports() as ports:
        site = Site(regions.binary, regions.data, ports.getsockname()[1] + 1)
        options = f"--rehearsal --roots-of {REGION}/node-1/keyward.toml {site.machine('copy')}"
        assert "The rehearsal is ready" in site.nobody.run(f"snapshot restore guarded.snapshot {options}").stdout
        with site.running("copy") as operator:
            operator(f"principal create {IAM}:user/tester --kind user --out tester")
            wait_until(lambda: decrypts(operator.person("tester"), ciphertext))
            assert OTHER_REGION not in operator.run("region status").stdout
