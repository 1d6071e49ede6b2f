"""The process of a PKCS#11 module (docs/reference/hsm.md)."""

import os
import shutil
import signal
from pathlib import Path

import pytest
from hsm_support import PIN, Fault, Token, connect, create_key, create_store
from root_support import open_site, write_secret
from s3_support import succeeds
from support import run, wait_until
from tokens import SOFTHSM

# Says whether the module can open the memory of its own process's parent.
SPY = r"""
#include <fcntl.h>
#include <stdio.h>
#include <unistd.h>
__attribute__((constructor)) static void look(void) {
    char path[64];
    snprintf(path, sizeof path, "/proc/%d/mem", getppid());
    fprintf(stderr, "memory of %d: %s\n", getppid(), open(path, O_RDONLY) < 0 ? "closed" : "open");
}
"""


@pytest.fixture
def token(tmp_path):
    return Token(tmp_path / "token")


@pytest.fixture
def node(binary, tmp_path, token):
    """Its root is in one module, and its store in another."""
    token.add_token("root")
    root = {"provider": "pkcs11", "module": SOFTHSM, "token_label": "root", "key_label": "root"}
    root["pin_file"] = write_secret(tmp_path / "pin", PIN)
    with open_site(binary, tmp_path) as site:
        node = site.machine(root, key_stores={"allowed_modules": [token.module]})
        node.variables = token.variables
        node.initialize()(" ".join(token.registration()))
        node.store = store = create_store(node.kms)
        assert connect(node.kms, store)["ConnectionState"] == "CONNECTED"
        node.stored = node.kms.encrypt(KeyId=create_key(node.kms, store), Plaintext=b"x")["CiphertextBlob"]
        yield node


def process_of(node, module):
    # `ps` fails if it lists nothing, so it lists the node too.
    pid = str(node.process.pid)
    children = run("ps", "-ww", "--pid", pid, "--ppid", pid, "-o", "pid=,args=").splitlines()
    return next((int(line.split()[0]) for line in children if line.endswith(Path(module).name)), None)


def test_a_module_that_crashes_is_started_again_and_ends_with_its_node(node, token):
    for module, other in [(token.module, SOFTHSM), (SOFTHSM, token.module)] * 2:
        crashed, spared = process_of(node, module), process_of(node, other)
        os.kill(crashed, signal.SIGABRT)
        assert node.decrypts()
        wait_until(lambda: succeeds(node.kms.decrypt, CiphertextBlob=node.stored))
        wait_until(lambda module=module, crashed=crashed: process_of(node, module) not in (None, crashed))
        node.wait_for("pkcs11:", "healthy")
        assert process_of(node, other) == spared
    node("cluster rotate-domain-key")
    assert node.log.read_text().count("PKCS#11 module has ended with signal: 6") == 4
    node.kill()
    wait_until(lambda: str(token.module) not in run("ps", "-ww", "-eo", "args"))


def test_a_module_that_hangs_is_killed_and_started_again(node, token):
    hanging = process_of(node, token.module)
    os.kill(hanging, signal.SIGSTOP)
    node.run("hsm list")
    assert node.decrypts() and node.root("pkcs11:")["Health"] == "healthy"
    wait_until(lambda: succeeds(node.kms.decrypt, CiphertextBlob=node.stored))
    assert "it cannot use the HSM of a custom key store" in node.log.read_text()
    wait_until(lambda: "cannot use the HSM" not in node.run("cluster status --check").stdout)
    assert "was killed" in node.log.read_text() and not Path(f"/proc/{hanging}").exists()
    assert "cannot list" not in node.run("hsm list").stdout


def test_the_check_fails_until_a_failed_store_serves_again(node, token):
    def reconnect():
        node.kms.disconnect_custom_key_store(CustomKeyStoreId=node.store)
        return connect(node.kms, node.store)["ConnectionState"]

    def is_down():
        return "cannot use the HSM" in node.run("cluster status --check").stdout

    with token.fault(Fault.PULLED):
        assert reconnect() == "FAILED"
        node.restart()
        wait_until(is_down)
    assert reconnect() == "CONNECTED"
    wait_until(lambda: not is_down())


def test_a_module_may_take_longer_to_start_than_to_answer(node, token):
    with token.fault(Fault.SLOW_START):
        os.kill(process_of(node, token.module), signal.SIGKILL)
        wait_until(lambda: succeeds(node.kms.decrypt, CiphertextBlob=node.stored))
    assert "was killed" not in node.log.read_text()


def test_a_rejected_pin_is_not_tried_again_after_a_crash(node, token, tmp_path):
    write_secret(tmp_path / "pin", "a wrong PIN")
    for _ in range(2):
        os.kill(crashed := process_of(node, SOFTHSM), signal.SIGKILL)
        wait_until(lambda crashed=crashed: process_of(node, SOFTHSM) not in (None, crashed))
        node.wait_for("pkcs11:", "failing", "rejected this PIN, so it is not tried again")
    write_secret(tmp_path / "pin", PIN)
    node.wait_for("pkcs11:", "healthy")


def test_a_module_cannot_read_the_memory_of_its_node(node, tmp_path):
    (tmp_path / "spy.c").write_text(SPY)
    run("cc", "-shared", "-fPIC", "-o", tmp_path / "spy.so", tmp_path / "spy.c")
    options = f"--module {tmp_path}/spy.so --token-label a --key-label b --pin-file {tmp_path}/pin"
    assert "cannot be used as a PKCS#11 module" in node.fails(f"root add 1 pkcs11 {options}")
    assert f"memory of {node.process.pid}: closed" in node.log.read_text()


def test_a_restore_warns_if_a_file_replaces_the_token(binary, tmp_path, token):
    token.add_token("root")
    pin = write_secret(tmp_path / "pin", PIN)
    with open_site(binary, tmp_path) as site:
        node = site.machine()
        node.variables = token.variables
        node.initialize()("snapshot save with-file")
        node(f"root add 1 pkcs11 --module {SOFTHSM} --token-label root --key-label root --pin-file {pin}")
        node(f"root remove 1 {node.root('file:')['Root']}")
        node("snapshot save with-token")
        node.kill()
        (node.directory / "data").rename(node.directory / "lost")

        def warnings(snapshot):
            return str(node(f"snapshot restore {snapshot} --roots-of lost/roots.toml --dry-run")["Warnings"])

        assert "THE ROOT CHANGES" not in warnings("with-file")
        assert "one that you have removed" in warnings("with-token")
        (node.directory / "root.key").unlink()
        assert "No root of the snapshot is a plain file" in warnings("with-token")


def test_a_module_starts_again_after_an_upgrade_has_changed_its_link(binary, tmp_path, token):
    link, old, new = (tmp_path / f"module.so{ending}" for ending in ["", ".1", ".2"])
    link.symlink_to(shutil.copy(SOFTHSM, old))
    token.add_token("root")
    root = {"provider": "pkcs11", "module": str(link), "token_label": "root", "key_label": "root"}
    root["pin_file"] = write_secret(tmp_path / "pin", PIN)
    with open_site(binary, tmp_path) as site:
        node = site.machine(root)
        node.variables = token.variables
        node.initialize()
        running = process_of(node, old)
        link.unlink()
        link.symlink_to(old.rename(new))
        os.kill(running, signal.SIGKILL)
        wait_until(lambda: process_of(node, new))
        node.wait_for("pkcs11:", "healthy")
        node("cluster rotate-domain-key")
