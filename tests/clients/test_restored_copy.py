"""A restore or a recovery never costs the former nodes their data (docs/operate/emergencies.md)."""

import json
import re
import signal
import subprocess
import time

import pytest
from production import USER, Node, Region
from support import OTHER_REGION, REGION, TIMEOUT_SECONDS, run, wait_until

REJECTED = 3
# Longer than an election, and than the 2 s between two messages of a restored node.
OUTAGE_SECONDS = 5


@pytest.fixture
def region(binary, tmp_path):
    with Region(binary, tmp_path) as region:
        region.operator("snapshot", "save", tmp_path / "backup")
        yield region


def kms(region, node):
    return region.boto(f"https://127.0.0.1:{node.aws_port}")


def new_ciphertext(region):
    client = kms(region, region.nodes[0])
    return client.encrypt(KeyId=client.create_key()["KeyMetadata"]["KeyId"], Plaintext=b"secret")["CiphertextBlob"]


def assert_decrypts(region, nodes, ciphertext):
    for node in nodes:
        node.wait_ready()
        assert kms(region, node).decrypt(CiphertextBlob=ciphertext)["Plaintext"] == b"secret"


def start_copy(region, *options):
    """Restores the backup on a fourth machine. The Region stops it with its own nodes."""
    copy = Node(region, 4)
    addresses = ["--address", copy.address, "--listen", copy.address, "--observe", f"127.0.0.1:{copy.observe_port}"]
    files = ["--config", copy.config, "--data", copy.directory / "data", "--roots-of", region.nodes[0].config]
    copy.directory.mkdir()
    (copy.directory / "ca.pem").write_bytes(region.ca.read_bytes())
    run(region.binary, "snapshot", "restore", region.directory / "backup", *files, *addresses, *options)
    copy.start()
    region.nodes.append(copy)
    copy.wait_ready()
    return copy


def kill(node):
    node.process.kill()
    node.process.wait()


def offline(node, *command):
    arguments = [node.region.binary, "cluster", *command, "--config", node.config, "--output", "json"]
    return subprocess.run(arguments, check=False, capture_output=True, text=True, timeout=TIMEOUT_SECONDS)


def suspend(node):
    """Starts a former node alone, beside the copy."""
    node.start()
    assert node.process.wait(TIMEOUT_SECONDS) == REJECTED


def test_a_restored_copy_does_not_stop_the_running_region(region):
    ciphertext, nodes = new_ciphertext(region), list(region.nodes)
    start_copy(region, "--allow-running-region")
    for alone in nodes[:2]:
        others = [node.process for node in nodes if node is not alone]
        for process in others:
            process.send_signal(signal.SIGSTOP)
        time.sleep(OUTAGE_SECONDS)
        for process in others:
            process.send_signal(signal.SIGCONT)
        assert_decrypts(region, nodes, ciphertext)
    for node in nodes:
        kill(node)
        node.start()
        assert_decrypts(region, nodes, ciphertext)
    for node in nodes:
        wait_until(lambda node=node: "the Region exists twice" in node.log.read_text())
        assert re.search(r"^keyward_recovered_node_requests_total\S* [1-9]", wait_for_alarm(node), re.MULTILINE)


def test_a_rehearsal_reaches_no_node(region):
    ciphertext, nodes = new_ciphertext(region), list(region.nodes)
    copy = Node(region, 4)
    addresses = ["--address", copy.address, "--listen", copy.address, "--observe", f"127.0.0.1:{copy.observe_port}"]
    files = ["--config", copy.config, "--data", copy.directory / "data", "--roots-of", nodes[0].config]
    run(region.binary, "snapshot", "restore", region.directory / "backup", "--rehearsal", *files, *addresses)
    copy.start()
    region.nodes.append(copy)
    copy.wait_ready()
    operator = ["--cert", copy.directory / "operator.pem", "--key", copy.directory / "operator.key"]
    connection = ["--endpoint", copy.address, "--ca", copy.directory / "ca.pem", *operator]
    assert USER in run(region.binary, "principal", "list", *connection)
    for node in nodes:
        kill(node)
    nodes[0].start()
    time.sleep(OUTAGE_SECONDS)
    for node in nodes[1:]:
        node.start()
    assert_decrypts(region, nodes, ciphertext)
    assert not any("exists twice" in node.log.read_text() for node in nodes)


def wait_for_alarm(node):
    """Returns the metrics, once they have caught up with the log."""
    zero = re.compile(r"^keyward_recovered_node_requests_total\S* 0$", re.MULTILINE)
    return wait_until(lambda: not zero.search(metrics := node.ask("/metrics")[1]) and metrics)


@pytest.fixture
def replaced(region):
    """Nodes 1 and 2 have met a restored copy, which is gone again. Returns a ciphertext that the backup lacks."""
    ciphertext = new_ciphertext(region)
    for node in region.nodes:
        kill(node)
    copy = start_copy(region)
    for node in region.nodes[:2]:
        suspend(node)
    kill(copy)
    return ciphertext


def test_suspended_nodes_return_with_their_data_when_a_person_says_so(region, replaced):
    nodes = region.nodes[:2]
    text = nodes[0].config.read_text()
    nodes[0].config.write_text(text.replace(f'"{REGION}"', f'"{OTHER_REGION}"'))
    assert f"belongs to the Region {REGION}" in offline(nodes[0], "resume", "--yes").stderr
    nodes[0].config.write_text(text)
    for node in nodes:
        shown = offline(node, "resume")
        assert json.loads(shown.stdout)["Suspended"] and "Nothing was changed" in shown.stderr
        suspend(node)
        log = node.log.read_text()
        assert "keyward cluster resume" in log and "mpty its data directory" not in log
        for resumed in [True, False]:
            assert json.loads(offline(node, "resume", "--yes").stdout)["Resumed"] is resumed
    for node in nodes:
        node.start()
    assert_decrypts(region, nodes, replaced)
    trail = nodes[0].directory / "data/audit"
    records = run(region.binary, "audit", "query", "--event", "ResumeNode", "--directory", trail, "--output", "json")
    assert len(records.splitlines()) == 1


def test_a_suspended_node_can_be_recovered(region, replaced):
    node = region.nodes[0]
    recovered = offline(node, "recover", "--lost", "2,3")
    assert recovered.returncode == 0, recovered.stderr
    node.start()
    assert_decrypts(region, [node], replaced)


def test_a_removed_node_is_neither_resumed_nor_recovered(region):
    node = next(node for node in region.nodes if node is not region.leader())
    kill(node)
    region.operator("cluster", "remove", str(node.number))
    node.start()
    assert node.process.wait(TIMEOUT_SECONDS) == REJECTED
    others = [other for other in region.nodes if other is not node]
    for other in others:
        kill(other)
    for command in [["resume", "--yes"], ["recover", "--lost", ",".join(str(other.number) for other in others)]]:
        refused = offline(node, *command)
        assert refused.returncode == 1 and "was removed" in refused.stderr, refused.stderr
