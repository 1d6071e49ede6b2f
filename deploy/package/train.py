#!/usr/bin/env python3
"""Puts a typical load on a temporary Region, so that an instrumented binary writes its profile.

The loads mix operations, keys, sizes and contexts. The benchmarks use other loads, with one operation each.
"""

import argparse
import os
import re
import socket
import ssl
import sys
import urllib.parse
from pathlib import Path
from typing import Any

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "tests/clients"))
import support  # type: ignore[import-not-found]

CALLS = "--mix=encrypt=4,decrypt=4,generate-data-key=2,re-encrypt=1"
SHAPE = "--size=24=4,300=2,2000=1 --keys=50"
CONTEXT = "--context=tenant=training --context=table=orders"
# Each load runs over gRPC, and over AWS's protocol with and without TLS.
LOADS = [
    f"{CALLS} {SHAPE} --in-flight=48",
    f"{CALLS},describe-key=1,generate-random=1 {SHAPE} {CONTEXT} --in-flight=16",
    "--mix=sign,verify,generate-mac,verify-mac --in-flight=2",
]
GRPC_LOADS = [
    f"{CALLS} {SHAPE} --streams --connections=2",
    f"{CALLS} {SHAPE} {CONTEXT} --streams",
    "--mix=create-key=4,update-key-description --keep-keys",
]
HANDSHAKES = 1000


def load(regions: Any, options: str) -> None:
    print(f"training: keyward bench {options}", flush=True)
    regions.keyward("bench", *options.split(), "--duration=4s", "--warm-up=0s")


def restart(regions: Any, tls: bool) -> None:
    """Small segments make the nodes compress their trails during the training."""
    for config in regions.data.glob("*/node-*/keyward.toml"):
        text = re.sub(r"\[audit\][^[]*", "[audit]\ncompress = true\nsegment_bytes = 4194304\n\n", config.read_text())
        config.write_text(text.replace("tls = false", "tls = true") if tls else text)
    regions.restart()


def shake_hands(url: str, authority: str) -> None:
    context, address = ssl.create_default_context(cafile=authority), urllib.parse.urlsplit(url)
    for _ in range(HANDSHAKES):
        with socket.create_connection((address.hostname, address.port)) as connection:
            context.wrap_socket(connection, server_hostname=address.hostname).close()


def train(regions: Any) -> None:
    variables = regions.env[support.REGION]
    regions.keyward("quota", "set", "--each-principal", "--limit=1000000/s")
    restart(regions, tls=False)
    for options in [*LOADS, *GRPC_LOADS, *(f"--protocol=aws {options}" for options in LOADS)]:
        load(regions, options)
    restart(regions, tls=True)
    url = variables["AWS_ENDPOINT_URL_KMS"].replace("http:", "https:")
    for options in [*LOADS, f"{LOADS[0]} --http=2"]:
        load(regions, f"--protocol=aws --endpoint-url={url} {options}")
    shake_hands(url, variables["KEYWARD_CA"])
    regions.keyward("quota", "set", "--each-principal", "--limit=100/s")
    load(regions, LOADS[0])
    regions.keyward("audit", "query", "--event=CreateKey")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, epilog="deploy/package/optimise.sh calls this program.")
    parser.add_argument("binary", type=os.path.abspath, help="the instrumented keyward")
    binary = parser.parse_args().binary
    support.ignore_aws_configuration()
    for name in [name for name in os.environ if name.startswith("KEYWARD_")]:
        del os.environ[name]
    os.environ["KEYWARD_LAZY_RSA_STOCK"] = "1"
    with support.Regions(binary, "--nodes=3", "--no-ui", names=[support.REGION]) as regions:
        train(regions)


if __name__ == "__main__":
    main()
