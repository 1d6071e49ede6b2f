"""What a thief finds of a node's TLS key, and what the members let such a key do."""

import base64
import contextlib
import json
import re
import ssl
from collections.abc import Iterator
from pathlib import Path

import grpc
from cryptography import x509
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric.types import PublicKeyTypes
from support import TIMEOUT_SECONDS

# The beginning of an elliptic curve key in PKCS #8, with the length of its content.
PKCS8 = re.compile(rb"\x30\x81(.)\x02\x01\x00\x30.\x06\x07\x2a\x86\x48\xce\x3d\x02\x01", re.DOTALL)


def _encoded(key: PublicKeyTypes) -> bytes:
    return key.public_bytes(serialization.Encoding.DER, serialization.PublicFormat.SubjectPublicKeyInfo)


def _readings(content: bytes) -> Iterator[bytes]:
    """Yields the content, and what its PEM blocks, tokens and JSON arrays encode."""
    yield content
    for block in re.findall(rb"-----\n([^-]+)-----END", content):
        yield base64.b64decode(block)
    for token in re.findall(rb"keyward-[a-z-]+-1\.([\w-]+)", content):
        yield from _readings(base64.urlsafe_b64decode(token + b"=="))
    for array in re.findall(rb"\[[0-9,]{200,}\]", content):
        with contextlib.suppress(ValueError):
            yield bytes(json.loads(array))


def clear_keys(directory: Path) -> set[bytes]:
    """Returns the public parts of the private keys that can be read in a directory."""
    keys = set()
    for path in directory.rglob("*"):
        # A running node deletes files.
        with contextlib.suppress(FileNotFoundError, IsADirectoryError):
            for reading in _readings(path.read_bytes()):
                for found in PKCS8.finditer(reading):
                    der = reading[found.start() : found.end(1) + ord(found[1])]
                    keys.add(_encoded(serialization.load_der_private_key(der, None).public_key()))
    return keys


def certified_key(certificate: bytes) -> bytes:
    return _encoded(x509.load_pem_x509_certificate(certificate).public_key())


def presented_key(address: str) -> bytes:
    """Returns the public key that a node presents."""
    host, port = address.split(":")
    return certified_key(ssl.get_server_certificate((host, int(port))).encode())


def ask_as_node(address: str, node: int, ca: Path, certificate: bytes, key: bytes) -> str:
    """Sends a message as another node does. Returns why it is rejected, or nothing."""
    credentials = grpc.ssl_channel_credentials(ca.read_bytes(), key, certificate)
    with grpc.secure_channel(address, credentials, [("grpc.enable_http_proxy", 0)]) as channel:
        call = channel.unary_unary("/keyward.v1.PeerService/Call")
        try:
            # The content does not matter, since the sender is authorized first.
            call(b"\x0a\x02\x01\x00", metadata=[("keyward-target", str(node))], timeout=TIMEOUT_SECONDS)
        except grpc.RpcError as error:
            return str(error.details())
    return ""
