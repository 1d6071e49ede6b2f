"""This version restores and continues the continuous backup of 0.19.0, which has two histories."""

import base64
import shutil

import pytest
from stored_objects import PLAINTEXT
from stored_objects_0_19 import KEYS, RECOVERY_KEY, STORE, THIRD_REGION, encrypt_with_new_key, follow, third_node
from stored_regions import HOST, WRITTEN_PORT
from support import wait_until
from test_stored_data import empty, old

__all__ = ["empty", "old"]

pytestmark = pytest.mark.parametrize("commit", ["76fa964"])


@pytest.fixture
def node(old):
    node = third_node(old)
    node.config.write_text(node.config.read_text().replace(f"{HOST}:{WRITTEN_PORT + 6}", node.address))
    return node


def assert_restores_all_histories(node, names):
    shutil.rmtree(node.directory / "data")
    options = ["--config", node.config, f"--recovery-key={RECOVERY_KEY}", "--operator-out=restored", "--refuse-losses"]
    restored = node("backup", "restore", "--from", STORE, *options)
    assert (restored["Verdict"], len(restored["HistoriesMerged"])) == ("complete", 1)
    node.start()
    for name in names:
        plaintext = node("key", "decrypt", f"files/history-{name}.ciphertext")["Plaintext"]
        assert base64.b64decode(plaintext).decode() == PLAINTEXT
    denied = node.run("key", "decrypt", "files/history-both.ciphertext", caller=f"{THIRD_REGION}/dismissed")
    assert "is disabled" in denied.stderr


def test_the_store_restores_both_histories(node):
    assert_restores_all_histories(node, KEYS)


def test_the_job_continues_the_store_and_reports_the_first_history(node):
    node.open()
    job = follow(node)
    encrypt_with_new_key(node, "continued")
    assert "lacks keys or revocations" in node.run("backup", "status").stderr
    job.stop()
    node.stop()
    assert_restores_all_histories(node, [*KEYS, "continued"])
    follow(node)
    wait_until(lambda: node.succeeds("backup", "status"))
