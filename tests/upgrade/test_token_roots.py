"""Before Region version 9, a node gets only PKCS#11 roots that the previous release can use."""

import pytest
from stored_regions import Clock
from test_stored_data import empty, old  # noqa: F401
from tokens import SoftHsm

PIN = "pin-271828"


@pytest.mark.parametrize("commit", ["dc87631"])
def test_a_root_that_the_previous_release_cannot_use_waits_for_finalizing(old, tmp_path, monkeypatch):  # noqa: F811
    hsm, environment = SoftHsm(tmp_path / "hsm"), Clock.environment
    monkeypatch.setattr(Clock, "environment", lambda clock: environment(clock) | hsm.env)
    hsm.create("keyward", PIN)
    (tmp_path / "pin").touch(0o600)
    (tmp_path / "pin").write_text(PIN)
    old.eu.start()
    [member] = old.eu("cluster", "status")["Nodes"]

    def add(device, *options):
        token = ["--module", hsm.module(device), "--token-label", "keyward", "--pin-file", tmp_path / "pin"]
        return old.eu.approved("root", "add", member["Node"], "pkcs11", *token, "--key-label", device, *options)

    for waiting in [["cloudhsm"], ["luna"], ["tpm2"], ["softhsm", "--mechanism", "rsa-oaep-sha1"]]:
        with pytest.raises(AssertionError, match="keyward cluster upgrade finalize"):
            add(*waiting)
    assert hsm.objects("keyward", PIN) == ""
    add("softhsm", "--mechanism", "aes-key-wrap")
    old.eu.approved("cluster", "upgrade", "finalize", "--yes")
    add("luna")
