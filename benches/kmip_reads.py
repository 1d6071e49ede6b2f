"""Compares the CPU time of KMIP with PyKMIP's server and with Decrypt, and measures how objects scale."""

import argparse
import os
import statistics
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import figures
from console import report, send_all
from pods import cpu_seconds, resident_bytes

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "tests/clients"))
import history_support  # type: ignore[import-not-found]
import kmip_support  # type: ignore[import-not-found]
import stubs  # type: ignore[import-not-found]
import support  # type: ignore[import-not-found]

ROUNDS, ROUND_SECONDS = 5, 2.0
FEW, MANY = 10_000, 100_000
# A server's process, and one use of it.
Load = tuple[int, Callable[[], object]]


def cpu_of(load: Load) -> float:
    """Returns the server's CPU time for one use, with one in flight."""
    (pid, use), count = load, 0
    before, end = cpu_seconds(pid), time.monotonic() + ROUND_SECONDS
    while time.monotonic() < end:
        use()
        count += 1
    return (cpu_seconds(pid) - before) / count


def compare(name: str, load: Load, baseline: Load, limit: float) -> bool:
    ratios = [cpu_of(load) / cpu_of(baseline) for _ in range(ROUNDS)]
    ratio = statistics.median(ratios)
    return report(name, f"{ratio:.3f} x ({min(ratios):.3f} to {max(ratios):.3f})", str(limit), ratio <= limit)


def repeated(connection: Any, *operations: tuple[str, dict[str, Any]]) -> Callable[[], object]:
    """Returns a function that sends each operation in a message of its own."""
    messages = [kmip_support.request(it, minor=2) for it in operations]
    assert all(kmip_support.result(*connection.send(it)) for it in messages)
    return lambda: [connection.exchange(it) for it in messages]


def locate(name: str) -> tuple[str, dict[str, Any]]:
    return "locate", {"attribute": kmip_support.attributes(name=kmip_support.name(name))}


def reads(pid: int, connection: Any) -> tuple[Load, Load]:
    """Returns the loads Get, and Locate then Get, among 100 objects."""
    ids = [connection.create(name=kmip_support.name(f"disk-{at}"), cryptographic_usage_mask=12) for at in range(100)]
    get = ("get", {"unique_identifier": ids[0]})
    return (pid, repeated(connection, get)), (pid, repeated(connection, locate("disk-0"), get))


def filled(site: Any, kms: Any, count: int) -> Callable[[], object]:
    """Returns a Locate by name among this many objects of a new key."""
    client = kmip_support.Client(site)
    form = {"KeyId": client.key, "ObjectType": "SymmetricKey", "Algorithm": 3, "Length": 256}
    requests = (
        stubs.messages.CreateObjectRequest(ObjectId=f"{at:036}", Attributes={"Name": f"volume-{at}"}, **form)
        for at in range(count)
    )
    for _ in send_all(kms.CreateObject.future, requests):
        pass
    return repeated(client.connect(), locate(f"volume-{count // 2}"))


def node_pid(site: Any) -> int:
    return int(support.run("pgrep", "-f", f"dev node --config {site.node}/"))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, epilog="example: %(prog)s target/release/keyward")
    parser.add_argument("keyward", type=os.path.abspath, help="the binary")
    os.environ["KEYWARD_LAZY_RSA_STOCK"] = "1"
    with support.Regions(parser.parse_args().keyward, "--kmip", names=[support.REGION]) as regions:
        site = history_support.Site(regions, support.REGION)
        site("quota budget set --each-account --limit=2GiB")
        client, pid, empty = kmip_support.Client(site), node_pid(site), resident_bytes(node_pid(site))
        kms = stubs.services.KeyServiceStub(stubs.channels(site.env)[0])
        blob = kms.Encrypt(stubs.messages.EncryptRequest(KeyId=client.key, Plaintext=bytes(32))).CiphertextBlob
        decrypt = stubs.messages.DecryptRequest(CiphertextBlob=blob)
        get, locate_then_get = reads(pid, client.connect())
        with support.reserve_ports() as ports:
            port = ports.getsockname()[1] + 1
            with kmip_support.pykmip_server(regions.data, port, client.authority) as server:
                theirs = reads(server.pid, client.connect(f"127.0.0.1:{port}", authority=regions.data / "server.pem"))
                verdicts = [
                    compare("Get, compared with PyKMIP", get, theirs[0], 0.02),
                    compare("Locate then Get, compared with PyKMIP", locate_then_get, theirs[1], 0.02),
                ]
        verdicts.append(compare("Get, compared with a Decrypt", get, (pid, lambda: kms.Decrypt(decrypt)), 1.5))
        few, many = filled(site, kms, FEW), filled(site, kms, MANY)
        verdicts.append(compare("Locate among 100,000 objects, compared with 10,000", (pid, many), (pid, few), 1.1))
        regions.restart()
        size = (resident_bytes(node_pid(site)) - empty) / (FEW + MANY)
        verdicts.append(report("memory for an object, after a restart", f"{size:.0f} bytes", "1000", size < 1000))
    figures.finish()
    if not all(verdicts):
        sys.exit("error: a limit is not met")


if __name__ == "__main__":
    main()
