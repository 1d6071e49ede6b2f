"""No deletion that was scheduled before a backup destroys a key after its restore (docs/operate/backups.md)."""

import shutil

import pytest
from support import REGION, Regions, wait_until
from test_access_commands import Person


def is_gone(dev, key):
    return "NotFound" in dev.run(f"key show {key}", status=None).stderr


def delete(dev, regions):
    """Lets eight days pass, and waits until the Region has deleted a key that was due by then."""
    key = dev("key create")["KeyId"]
    dev(f"key schedule-deletion {key} --days 7")
    regions.advance_clock(days=8)
    wait_until(lambda: is_gone(dev, key))


@pytest.mark.parametrize("later", ["unknown", "enabled", "deleted"])
def test_a_restore_cancels_scheduled_deletions(binary, later):
    with Regions(binary, names=[REGION]) as regions:
        dev, node = Person(regions, regions.env[REGION]), regions.data / REGION / "node-1"
        key = dev("key create")["KeyId"]
        ciphertext = dev(f"key encrypt {key}", stdin="secret")["CiphertextBlob"]
        dev(f"key schedule-deletion {key} --days 7")
        dev("snapshot save backup.snapshot")
        if later != "deleted":
            dev(f"key cancel-deletion {key}")
            dev(f"key enable {key}")
        delete(dev, regions)
        dev("snapshot save later.snapshot")
        regions._stop()
        shutil.rmtree(node / "data")

        options = {
            "unknown": "",
            "enabled": "--tombstones later.snapshot",
            "deleted": f"--tombstones later.snapshot --resurrect {key}",
        }
        restored = dev(f"snapshot restore backup.snapshot --config {node}/keyward.toml {options[later]}")
        regions._start()
        delete(dev, regions)

        # A source that shows the key enabled again is the newest word on it.
        state, cancelled = ("Enabled", []) if later == "enabled" else ("Disabled", [key])
        assert dev(f"key show {key}")["KeyState"] == state
        dev(f"key enable {key}")
        assert dev.run("key decrypt", stdin=ciphertext).stdout == "secret"
        assert (restored["KeyDeletionsCancelled"], restored["DeletionScheduledLater"]) == (cancelled, [])
        assert any("KeyDeletionsCancelled" in warning for warning in restored["Warnings"]) == bool(cancelled)
