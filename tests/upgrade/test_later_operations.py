"""Until a Region is finalized, the operations on custom key stores leave nothing that the previous binary lacks."""

import pytest
from test_stored_data import empty, old

__all__ = ["empty", "old"]


@pytest.mark.parametrize("commit", ["62cb4af"])
def test_key_stores_wait_for_finalizing(old, commit):
    node, store = old.eu, "cks-" + "0" * 17

    def mentions():
        """Returns whether a built-in policy, the quotas of a profile, and the usage report name the new things."""
        node.approved("quota", "profile", "apply", "aws-us-east-1")
        quotas = node.text("quota", "list")
        return [
            "CustomKeyStore" in node.text("policy", "show", "KeywardKeyAdministrator"),
            "CustomKeyStore" in quotas,
            "each-key-store" in quotas,
            "CustomKeyStore" in node.text("usage", "report", "--by", "operation"),
        ]

    node.start()
    for command in [
        ["key-store", "list"],
        ["key-store", "create", "a", "--hsm", "cluster-abcdefghijk", "--pin-file", "-"],
        ["key-store", "update", store, "--name", "b"],
        *(["key-store", verb, store] for verb in ["connect", "disconnect", "delete"]),
        ["key", "create", "--key-store", store],
        ["key", "random", "--key-store", store],
        ["quota", "set", "--each-key-store", "--limit", "9/s"],
        ["quota", "set", "--each-account", "--covers", "CreateCustomKeyStore", "--limit", "9/s"],
    ]:
        assert "needs Region version 9" in node.run(*command, stdin="1234567").stderr, command
    assert mentions() == [False] * 4

    node.approved("snapshot", "save", "before.snapshot")
    node.approved("cluster", "upgrade", "finalize", "--yes")
    assert node("key-store", "list") == {"CustomKeyStores": []}
    assert mentions() == [True] * 4
