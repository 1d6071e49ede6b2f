"""This version opens the KMIP objects and Tang names of 0.20.0, and applies the logs that its nodes have left."""

import base64
import fcntl
import pathlib
import shutil
import tempfile

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.serialization import load_pem_private_key
from stored_certificates import write_authority, write_principal_certificate
from stored_objects import PLAINTEXT, user
from stored_objects_0_20 import CRASHED_REGION, crashed_nodes, start_all
from stored_volume_keys import assert_same_volume_keys
from support import REGION, wait_until
from test_stored_data import NEWEST_VERSION, empty, old

__all__ = ["empty", "old"]

pytestmark = pytest.mark.parametrize("commit", ["f130d28e"])


@pytest.fixture
def crashed(old):
    """The three nodes. Their ports are fixed, so other runs on this machine wait."""
    with (pathlib.Path(tempfile.gettempdir()) / "keyward-crashed-region.lock").open("w") as lock, old:
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield crashed_nodes(old)


def assert_has_all_changes(node):
    for name in ["applied", "not-applied"]:
        plaintext = node("key", "decrypt", f"files/history-{name}.ciphertext")["Plaintext"]
        assert base64.b64decode(plaintext).decode() == PLAINTEXT
    assert "is disabled" in node.run("key", "list", caller=f"{CRASHED_REGION}/dismissed").stderr
    assert_same_volume_keys(node)


def test_three_nodes_apply_their_logs_and_keep_them_after_finalizing(crashed):
    start_all(crashed)
    for node in crashed:
        assert_has_all_changes(node)

    assert crashed[0]("cluster", "upgrade", "finalize", "--yes")["RegionVersion"] == NEWEST_VERSION
    for node in crashed:
        node.kill()
    start_all(crashed)
    for node in crashed:
        assert_has_all_changes(node)


def test_volume_keys_stay_the_same_after_finalizing(old):
    old.start()
    old.link()
    assert_same_volume_keys(old.eu)
    old.eu.approved("cluster", "upgrade", "finalize", "--yes")
    assert_same_volume_keys(old.eu)


def test_a_restored_snapshot_has_the_volume_keys(old):
    shutil.rmtree(old.eu.directory / "data")
    report = old.eu.text("snapshot", "restore", f"{REGION}.snapshot", "--config", old.eu.config, "--output", "table")
    assert "keyward cluster upgrade finalize" in report
    old.start()
    old.link()
    assert_same_volume_keys(old.eu)


def test_an_outside_authority_keeps_its_principals_and_gets_no_others(old):
    def certifies(issuer, name):
        write_principal_certificate(old.directory / "caller", user(name), issuer)

        def settled():
            result = old.eu.run("key", "random", caller="caller")
            # A node's TLS learns of a new authority a moment after the change.
            return [result.returncode == 0] if result.returncode == 0 or "created for one" in result.stderr else None

        return wait_until(settled)[0]

    stored = old.directory / REGION / "trusted-authority"
    subject = x509.load_pem_x509_certificate(stored.with_suffix(".pem").read_bytes()).subject
    earlier = subject, load_pem_private_key(stored.with_suffix(".key").read_bytes(), None)
    later = write_authority(old.directory / "later-authority")
    old.start()
    old.link()
    old.eu.approved("cluster", "upgrade", "finalize", "--yes")
    old.eu.approved("authority", "add", "later-authority.pem")
    old.eu.approved("principal", "create", user("new"), "--kind", "user", "--out", "new")
    # The principal `revoked` has certificates of the Region, and `outside` has never had one.
    names = ["outside", "revoked", "new"]
    assert [certifies(earlier, name) for name in names] == [True, True, False]
    assert [certifies(later, name) for name in names] == [True, False, False]
    for name in names[:2]:
        old.eu.approved("user", "tag", name, "team=shop")
        old.eu.approved("principal", "renew", user(name), "--out", f"{name}-renewed")
    assert [certifies(later, name) for name in names] == [True, False, False]
