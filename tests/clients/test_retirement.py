"""Planned replacements of nodes (docs/operate/nodes.md, "Retire")."""

import shutil

import production
import pytest
from support import TIMEOUT_SECONDS, run, wait_until


def join(region, node):
    node.set_up("join", input=region.operator("cluster", "invite")["Token"])
    node.start()
    node.wait_ready()
    region.wait_for_voters()


def id_of(region, node):
    return next(str(member["Node"]) for member in region.members() if member["Address"] == node.address)


def retire(region, node):
    region.operator("cluster", "retire", id_of(region, node))
    assert not any(member["Address"] == node.address and member["Role"] == "voter" for member in region.members())
    assert not list(node.directory.rglob("MANIFEST*"))
    node.process.wait(TIMEOUT_SECONDS)
    assert "EraseNodeData" in run(region.binary, "audit", "query", "--config", node.config, "--event=EraseNodeData")


@pytest.mark.parametrize("replacements", [3, pytest.param(50, marks=pytest.mark.integration)])
def test_the_first_ca_file_and_an_old_snapshot_outlive_all_nodes(binary, tmp_path, replacements):
    def kms(node):
        return region.boto(f"https://127.0.0.1:{node.aws_port}")

    with production.Region(binary, tmp_path) as region:
        region.ca = shutil.copy(region.ca, tmp_path / "first-ca.pem")
        region.operator("recovery-key", "create", tmp_path / "recovery.key")
        region.operator("recovery-key", "set", tmp_path / "recovery.key.pub")
        key = kms(region.nodes[0]).create_key()["KeyMetadata"]["KeyId"]
        blob = kms(region.nodes[0]).encrypt(KeyId=key, Plaintext=b"kept")["CiphertextBlob"]
        region.operator("snapshot", "save", tmp_path / "snapshot")
        for number in range(replacements):
            node = region.nodes[number % 3]
            retire(region, node)
            shutil.rmtree(node.directory)
            join(region, node)
            assert kms(node).decrypt(CiphertextBlob=blob)["Plaintext"] == b"kept"

        # Every TLS library sees what it saw on the first day.
        assert (node.directory / "ca.pem").read_text() == region.ca.read_text()
        shown = run("openssl", "s_client", "-showcerts", "-connect", f"127.0.0.1:{node.aws_port}", input="")
        assert shown.count("BEGIN CERTIFICATE") == 1
        region.operator("snapshot", "verify", tmp_path / "snapshot", "--recovery-key", tmp_path / "recovery.key")
        region.operator("cluster", "rotate-domain-key")


def test_a_node_that_was_away_follows_a_leader_that_it_has_never_seen(binary, tmp_path):
    with production.Region(binary, tmp_path) as region:
        region.nodes.append(production.Node(region, 4))
        _, _, away, new = region.nodes
        join(region, new)
        retire(region, new)
        new.start()
        assert new.process.wait(TIMEOUT_SECONDS) != 0 and "has retired" in new.log.read_text()
        shutil.rmtree(new.directory)
        away.stop()
        join(region, new)
        region.operator("cluster", "transfer", "--to", id_of(region, new))
        away.start()
        away.wait_ready()


def test_no_node_retires_while_its_data_may_be_needed(binary, tmp_path):
    def refused(node, why):
        with pytest.raises(AssertionError, match=why):
            region.operator("cluster", "retire", node)

    with production.Region(binary, tmp_path) as region:
        first, second, third = region.nodes
        refused("9", "not a member")
        third.stop()
        for node in "123":
            refused(node, "node 3 does not respond")
        third.start()
        third.wait_ready()
        retire(region, third)
        refused("3", "already retired")
        first.move_root(away=True)
        region.wait_for_failing_roots(1)
        refused("2", "node 1 is not in order")
        first.move_root(away=False)
        region.wait_for_failing_roots(0)
        retire(region, second)
        refused("1", "the only voter")
        wait_until(first.is_ready)
