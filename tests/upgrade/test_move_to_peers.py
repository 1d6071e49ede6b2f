"""A Region of 0.20.0 moves from roots in files to roots that its nodes unlock."""

import pytest
from root_support import open_site
from support import wait_until
from test_node_keys import join
from test_sealed_node_keys import FINALIZE, REPLACED, old, run_with

__all__ = ["old"]
PEERS = {"provider": "peers"}


@pytest.fixture
def site(old, tmp_path):
    with open_site(old, tmp_path) as site:
        yield site


def test_the_roots_move_once_the_upgrade_is_finalized_and_an_earlier_backup_restores_to_peers(site, binary):
    first = site.machine().initialize()
    nodes = [first, join(site, first), join(site, first)]
    first("recovery-key create recovery.key")
    first("recovery-key set recovery.key.pub")
    first("snapshot save snapshot")
    run_with(binary, nodes)
    site.binary = binary
    assert "upgrade finalize" in first.fails("root move-to-peers")
    assert "upgrade finalize" in site.machine(PEERS).fails("cluster join", stdin=first("cluster invite")["Token"])
    wait_until(lambda: first.run("cluster status --check").returncode == 0)

    first(FINALIZE)
    wait_until(lambda: all(REPLACED in node.log.read_text() for node in nodes))
    wait_until(lambda: "root move-to-peers" in first.run("cluster status --check").stderr)
    assert "risk no-backup-rule" in first.fails("cluster status --check")
    first("risk accept no-backup-rule")
    listed = first("root move-to-peers")["Roots"]
    assert [(it["Root"].split(":")[0], it["FreshDisk"]) for it in listed] == [("peers", False)] * 3
    for node in nodes:
        node.kill()
        (node.directory / "root.key").unlink()
    for node in nodes:
        node.launch()
    wait_until(lambda: first.run("cluster status --check").returncode == 0)
    assert first.decrypts()

    for node in nodes:
        node.kill()
    restored, key = site.machine(PEERS), f"--recovery-key {first.directory}/recovery.key"
    restored(f"snapshot restore {first.directory}/snapshot {key}")
    assert "PRIVATE KEY" not in (restored.directory / "node.key").read_text()
    restored.operator = first.operator
    restored.launch()
    restored(f"root unlock {restored.address} {key}")
    restored(FINALIZE)
    join(site, restored, PEERS)
    assert [it["FreshDisk"] for it in restored("root list")["Roots"]] == [False, True]
