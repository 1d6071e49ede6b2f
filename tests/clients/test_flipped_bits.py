"""Bits flip in the memory of a node under load, also inside the libraries' keys (docs/concepts/guarantees.md)."""

import contextlib
import ctypes
import ctypes.util
import hashlib
import hmac
import os
import re
import secrets
import signal
import threading
import tomllib
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from botocore.exceptions import ClientError
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, padding, rsa
from root_support import open_site
from support import wait_until

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="only root can write to a node's memory")
MESSAGE = b"a message"


@pytest.fixture
def node(binary, tmp_path):
    with open_site(binary, tmp_path) as site:
        yield site.machine(observe={"listen": f"127.0.0.1:{next(site.ports)}"}).initialize()


def imported(node, material, **kind):
    key = node.new_key(Origin="EXTERNAL", **kind)
    node(f"key import {key} --encoding hex --cert app.pem --key app.key", stdin=material.hex())
    return key


def flip(node, find):
    """Flips a bit at each offset that `find` returns for a writable mapping."""
    process, flipped = Path(f"/proc/{node.process.pid}"), 0
    with (process / "mem").open("r+b", buffering=0) as memory:
        for line in (process / "maps").read_text().splitlines():
            start, end = (int(number, 16) for number in line.split()[0].split("-"))
            # A mapping can go meanwhile.
            with contextlib.suppress(OSError):
                content = os.pread(memory.fileno(), end - start, start) if " rw-p " in line else b""
                for at in find(content):
                    flipped += os.pwrite(memory.fileno(), bytes([content[at] ^ 2]), start + at)
    assert flipped


def copies_of(secret):
    return lambda content: [found.start() for found in re.finditer(re.escape(secret), content)]


def damaged(node):
    address = tomllib.loads((node.directory / "keyward.toml").read_text())["observe"]["listen"]
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(f"http://{address}/metrics") as page:
        return sum(map(float, re.findall(r"(?m)^keyward_unsealed_damaged_total\S* (.+)", page.read().decode())))


def under_load(node, call, find, between_calls=False):
    """Returns all results of calls, from before the flip until after the node has replaced the key."""
    results, done, locks = [], threading.Event(), [threading.Lock(), threading.Lock()]

    def repeat(lock):
        while not done.wait(0.01):
            try:
                with lock:
                    results.append(call())
            except ClientError as error:
                assert error.response["ResponseMetadata"]["HTTPStatusCode"] == 500

    with ThreadPoolExecutor(2) as pool:
        callers = [pool.submit(repeat, lock) for lock in locks]
        try:
            wait_until(lambda: len(results) > 4)
            with contextlib.ExitStack() as held:
                for lock in locks if between_calls else []:
                    held.enter_context(lock)
                node.process.send_signal(signal.SIGSTOP)
                os.waitid(os.P_PID, node.process.pid, os.WSTOPPED)
                flip(node, find)
                node.process.send_signal(signal.SIGCONT)
            wait_until(lambda: damaged(node) or callers[0].done())
            enough = len(results) + 8
            wait_until(lambda: len(results) > enough or callers[0].done())
        finally:
            done.set()
    for caller in callers:
        caller.result()
    return results


def assert_decrypt_after_a_restart(node, responses):
    node.restart()
    for made in responses:
        assert node.kms.decrypt(CiphertextBlob=made["CiphertextBlob"])["Plaintext"] == made["Plaintext"]


def test_a_backing_key(node):
    key = imported(node, material := secrets.token_bytes(32))
    made = under_load(node, lambda: node.kms.generate_data_key(KeyId=key, KeySpec="AES_256"), copies_of(material))
    assert_decrypt_after_a_restart(node, made)


def test_a_domain_key(node):
    node.kms.encrypt(KeyId=imported(node, material := secrets.token_bytes(32)), Plaintext=MESSAGE)

    def first_slot(content):
        """The domain key was the first secret in the memory that has the backing keys."""
        return [0] if material in content[:4096] else []

    made = under_load(node, lambda: node.kms.generate_data_key(KeyId=node.new_key(), KeySpec="AES_256"), first_slot)
    assert_decrypt_after_a_restart(node, made)


def test_the_expanded_form_of_an_hmac_key(node):
    key = imported(node, material := secrets.token_bytes(32), KeySpec="HMAC_256", KeyUsage="GENERATE_VERIFY_MAC")
    library, state = ctypes.CDLL(ctypes.util.find_library("crypto")), ctypes.create_string_buffer(128)
    library.SHA256_Init(state)
    library.SHA256_Transform(state, bytes(byte ^ 0x36 for byte in material.ljust(64, b"\0")))
    request = {"KeyId": key, "Message": MESSAGE, "MacAlgorithm": "HMAC_SHA_256"}
    macs = under_load(node, lambda: node.kms.generate_mac(**request)["Mac"], copies_of(state.raw[:32]))
    assert set(macs) == {hmac.digest(material, MESSAGE, hashlib.sha256)}


def pkcs8(key):
    return key.private_bytes(
        serialization.Encoding.DER, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )


def test_a_private_key_that_signs(node):
    own = ec.generate_private_key(ec.SECP256R1())
    key = imported(node, pkcs8(own), KeySpec="ECC_NIST_P256", KeyUsage="SIGN_VERIFY")
    request = {"KeyId": key, "Message": MESSAGE, "SigningAlgorithm": "ECDSA_SHA_256"}
    scalar = own.private_numbers().private_value.to_bytes(32, "little")
    signatures = under_load(node, lambda: node.kms.sign(**request)["Signature"], copies_of(scalar))
    own.public_key().verify(signatures[-1], MESSAGE, ec.ECDSA(hashes.SHA256()))


@pytest.mark.parametrize("part", ["exponent", "modulus"])
def test_an_rsa_key_that_encrypts(node, part):
    own = rsa.generate_private_key(65537, 2048)
    key = imported(node, pkcs8(own), KeySpec="RSA_2048", KeyUsage="ENCRYPT_DECRYPT")
    request = {"KeyId": key, "EncryptionAlgorithm": "RSAES_OAEP_SHA_256"}
    oaep, numbers = padding.OAEP(padding.MGF1(hashes.SHA256()), hashes.SHA256(), None), own.private_numbers()
    if part == "exponent":
        request["CiphertextBlob"], find = own.public_key().encrypt(MESSAGE, oaep), numbers.dmp1.to_bytes(128, "little")
        plaintexts = under_load(node, lambda: node.kms.decrypt(**request)["Plaintext"], copies_of(find))
    else:
        request["Plaintext"], find = MESSAGE, numbers.public_numbers.n.to_bytes(256, "little")
        # Each call parses a copy of its own. Damage to that copy does not last, so no check can find it.
        blobs = under_load(
            node, lambda: node.kms.encrypt(**request)["CiphertextBlob"], copies_of(find), between_calls=True
        )
        plaintexts = [own.decrypt(blob, oaep) for blob in blobs]
    assert set(plaintexts) == {MESSAGE}
