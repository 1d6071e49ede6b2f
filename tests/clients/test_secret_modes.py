"""Who may have access to a file with a secret (docs/reference/input-files.md)."""

import os
import re
import subprocess

import pytest
from support import REGION, TIMEOUT_SECONDS, Regions, reserve_ports, run, wait_until

FOREIGN_GROUP = 54321


@pytest.fixture(scope="module")
def node(binary, module_directory):
    """The directory of a stopped node."""
    directory = module_directory("node")
    with reserve_ports() as reserved:
        address = f"127.0.0.1:{reserved.getsockname()[1] + 1}"
        options = ["--address", address, "--listen", address, "--config", "keyward.toml", "--data", "data"]
        run(
            binary,
            "cluster",
            "init",
            "--keys-may-be-lost",
            "--root=file",
            "--operator-out=.",
            "--region",
            REGION,
            *options,
            cwd=directory,
        )
        yield directory


@pytest.fixture(params=["node.key", "root.key"])
def secret(node, request):
    path = node / request.param
    yield path
    os.chown(path, -1, os.getegid())
    path.chmod(0o600)


def start(binary, node, environment=(), **options):
    """Starts the node. Returns its error, or None once it has served a call."""
    command = [binary, "server", "--config", node / "keyward.toml"]
    with subprocess.Popen(command, stderr=subprocess.PIPE, text=True, env=dict(environment), **options) as server:
        wait_until(lambda: server.poll() is not None or status(binary, node).returncode == 0)
        failed = server.poll() is not None
        server.kill()
        return server.stderr.read() if failed else None


def status(binary, node):
    endpoint = re.search(r'listen = "(.*)"', (node / "keyward.toml").read_text())[1]
    files = ["--ca", "ca.pem", "--operator-cert", "operator.pem", "--operator-key", "operator.key"]
    command = [binary, "cluster", "status", "--endpoint", endpoint, "--timeout", "1", *files]
    return subprocess.run(command, cwd=node, capture_output=True, text=True, timeout=TIMEOUT_SECONDS, check=False)


def test_the_modes_and_links_of_kubernetes_are_accepted(binary, node):
    mount = node / "..data"
    mount.mkdir()
    for name, mode in [("node.key", 0o440), ("root.key", 0o660)]:
        (node / name).rename(mount / name).chmod(mode)
        (node / name).symlink_to(mount / name)
    assert start(binary, node) is None


@pytest.mark.parametrize("mode", [0o444, 0o602])
def test_access_for_all_users_is_refused(binary, node, secret, mode):
    secret.chmod(mode)
    error = start(binary, node)
    assert f"mode {mode:04o}, which lets all users" in error
    assert f"chmod 600 {secret}" in error


@pytest.mark.skipif(os.geteuid() != 0, reason="only the superuser can give a file to a foreign group")
def test_a_group_has_access_only_if_the_process_is_in_it(binary, node, secret):
    os.chown(secret, -1, FOREIGN_GROUP)
    secret.chmod(0o440)
    assert f"lets group {FOREIGN_GROUP} access" in start(binary, node)
    assert start(binary, node, extra_groups=[FOREIGN_GROUP]) is None


def test_a_client_warns_about_its_key(binary, node):
    key = node / "operator.key"
    key.chmod(0o644)
    assert "warning: operator.key: it has mode 0644" in status(binary, node).stderr
    key.chmod(0o440)
    assert "mode" not in status(binary, node).stderr


def test_a_node_warns_about_its_passphrase(binary, node, tmp_path):
    passphrase = tmp_path / "passphrase"
    passphrase.write_text("correct horse battery staple\n")
    passphrase.chmod(0o644)
    # The root has no place for its parameters, so the node stops after it has read the passphrase.
    root = {"PROVIDER": "passphrase", "CREDENTIAL": str(passphrase), "PARAMS": str(passphrase / "params")}
    environment = {"KEYWARD_NODE_DATA": str(tmp_path / "data")} | {f"KEYWARD_ROOT_{k}": v for k, v in root.items()}
    assert f"chmod 600 {passphrase}" in start(binary, node, environment)


def test_the_s3_server_warns_about_its_secrets(binary):
    with Regions(binary, "--s3", names=[REGION]) as regions:
        key = next((regions.data / "s3").rglob("server.key"))
        key.chmod(0o644)
        regions.restart()
        wait_until(lambda: "server.key: it has mode 0644" in (regions.data / "s3" / REGION / "server.log").read_text())
