"""The nodes of 0.20.0 replace their TLS keys, which were stored in clear, once the upgrade is finalized."""

import pathlib
import subprocess

import pytest
from node_keys import ask_as_node, clear_keys, presented_key
from root_support import open_site
from support import ROOT, wait_until
from test_node_keys import add_root_in_shares, create_keepers, join, launch_again, restart, roots_of

FINALIZE = "cluster upgrade finalize --yes"
REPLACED = "has replaced its TLS key"


@pytest.fixture(scope="module")
def old():
    directory = subprocess.check_output([ROOT / "tests/upgrade/build-release.sh", "f130d28e"], text=True)
    return pathlib.Path(directory.strip()) / "keyward"


@pytest.fixture
def site(old, tmp_path):
    with open_site(old, tmp_path) as site:
        yield site


def run_with(binary, nodes):
    for node in nodes:
        node.binary = binary
        restart(node)


@pytest.mark.parametrize("has_retired", [False, True])
def test_members_reject_the_clear_keys_after_finalizing(site, old, binary, has_retired):
    first = site.machine().initialize()
    nodes = [first, join(site, first)]
    run_with(binary, nodes)
    site.binary = binary
    nodes.append(join(site, first))
    if has_retired:
        join(site, first)
        first("cluster retire 4")
    # Every node can go back, also the one that has joined with the new binary.
    run_with(old, nodes)
    run_with(binary, nodes)
    stolen = [(nodes[1].directory / name).read_bytes() for name in ["node.pem", "node.key"]]
    assert not ask_as_node(first.address, 1, first.ca, *stolen)
    before = {presented_key(node.aws) for node in nodes}

    first(FINALIZE)
    wait_until(lambda: all(REPLACED in node.log.read_text() for node in nodes))
    for number, node in [(1, first), (3, nodes[2])]:
        assert "has replaced the key" in ask_as_node(node.address, number, first.ca, *stolen)
    for node in nodes:
        restart(node)
        keys = clear_keys(node.directory)
        assert presented_key(node.aws) not in before | keys
        assert not before & keys
    assert first.decrypts()
    join(site, first)

    assert "clients still accept the former key of" in first.run("diagnose").stdout
    first.run("secrets replace --yes")
    wait_until(lambda: "former key" not in first.run("diagnose").stdout)


def test_shares_start_a_node_that_has_sealed_its_key_while_they_were_not_submitted(site, binary):
    node = site.machine().initialize()
    create_keepers(node)
    root, shares = add_root_in_shares(node, 1, node)
    run_with(binary, [node])
    node.wait_for("shamir:", "failing")
    node(FINALIZE)
    wait_until(lambda: REPLACED in node.log.read_text())

    (node.directory / "root.key").unlink()
    for _ in range(2):
        launch_again(node)
        for share in shares:
            node(f"root submit-share 1 {root}", stdin=share)
        wait_until(lambda: presented_key(node.aws) not in clear_keys(node.directory))
        assert node.decrypts()


def test_finalizing_does_not_lock_a_region_whose_rule_guards_shares(site, binary):
    node = site.machine().initialize()
    create_keepers(node)
    [file] = roots_of(node, 1)
    root, shares = add_root_in_shares(node, 1, node)
    run_with(binary, [node])
    for share in shares:
        node(f"root submit-share 1 {root}", stdin=share)
    node.wait_for("shamir:", "healthy")
    node(f"root remove 1 {file['Root']}")
    node("approval require --allow-gaps SubmitShare")
    assert "nobody could unlock the Region" in node.fails(FINALIZE)
    assert node("cluster upgrade status")["RegionVersion"] == 18
