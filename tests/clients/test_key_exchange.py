"""Each port chooses the hybrid key exchange if the client offers it (docs/govern/threat-model.md)."""

import socket
import urllib.parse

import pytest
from support import REGION, TIMEOUT_SECONDS, Regions

HYBRID, X25519 = b"\x11\xec", b"\x00\x1d"
KEY_SHARE = b"\x00\x33"


def sized(width, content):
    return len(content).to_bytes(width, "big") + content


def chosen_group(port, groups):
    """Offers groups without a key share, so that the server names its choice in a HelloRetryRequest."""
    extensions = {
        b"\x00\x2b": sized(1, b"\x03\x04"),
        b"\x00\x0a": sized(2, groups),
        b"\x00\x0d": sized(2, b"\x04\x03"),
        KEY_SHARE: sized(2, b""),
    }
    hello = b"\x03\x03" + bytes(32) + sized(1, b"") + sized(2, b"\x13\x01\x13\x02") + sized(1, b"\x00")
    hello += sized(2, b"".join(name + sized(2, value) for name, value in extensions.items()))
    with socket.create_connection(("127.0.0.1", port), TIMEOUT_SECONDS) as connection:
        connection.sendall(b"\x16\x03\x01" + sized(2, b"\x01" + sized(3, hello)))
        return connection.recv(4096).partition(KEY_SHARE + b"\x00\x02")[2][:2]


@pytest.fixture(scope="module")
def regions(binary):
    with Regions(binary, "--s3", names=[REGION]) as regions:
        for config in regions.data.rglob("keyward.toml"):
            config.write_text(config.read_text().replace("tls = false", "tls = true"))
        regions.restart()
        yield regions


@pytest.mark.parametrize("variable", ["KEYWARD_ENDPOINTS", "AWS_ENDPOINT_URL_KMS", "AWS_ENDPOINT_URL_S3"])
def test_the_hybrid_is_preferred_and_optional(regions, variable):
    port = urllib.parse.urlsplit("//" + regions.env[REGION][variable].split("//")[-1]).port
    assert chosen_group(port, HYBRID + X25519) == HYBRID
    assert chosen_group(port, X25519) == X25519
