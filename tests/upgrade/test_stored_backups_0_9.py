"""`backup restore` reads the backup store of 0.9.0, also after this version's job has continued it."""

import base64
import shutil

import pytest
from stored_objects import PLAINTEXT, user
from stored_objects_0_9 import BACKUPS
from support import REGION
from test_stored_data import NEWEST_VERSION, OLDEST_SERVED, assert_same_files, empty, old

__all__ = ["empty", "old"]

pytestmark = pytest.mark.parametrize("commit", ["b3a7e88"])


@pytest.mark.parametrize("runs", [0, 1, 2], ids=["as-written", "continued", "continued-twice"])
def test_the_store_restores(old, runs):
    node, later = old.eu, []
    if runs:
        node.open()
        node.approved("principal", "create", user("dismissed"), "--kind", "user", "--out", "dismissed")
        for run in range(runs):
            later.append(node("key", "encrypt", node("key", "create")["KeyId"], "files/message")["CiphertextBlob"])
            if run == runs - 1:
                node.approved("principal", "disable", user("dismissed"), "--no-wait")
            assert node("backup", "run", "--to", BACKUPS, caller=f"{REGION}/backup")["Problems"] == []
        node.stop()

    shutil.rmtree(node.directory / "data")
    options = ["--config", node.config, f"--recovery-key=safe/{REGION}.key", "--operator-out=restored"]
    restored = node("backup", "restore", "--from", BACKUPS, "--refuse-losses", *options)
    assert restored["Verdict"] == "complete-until"
    assert restored["HistoriesMerged"] == restored["KeysKeptDisabled"] == []
    old.open()
    old.link()
    assert node("cluster", "upgrade", "status")["RegionVersion"] == (NEWEST_VERSION if runs else OLDEST_SERVED)
    assert_same_files(old)
    for blob in later:
        assert base64.b64decode(node("key", "decrypt", stdin=blob)["Plaintext"]).decode() == PLAINTEXT
    for caller in [f"{REGION}/disabled", *(["dismissed"] if runs else [])]:
        assert "is disabled" in node.run("key", "list", caller=caller).stderr
