"""Measures how long the Tang server takes for 1,000 machines that boot at once, each from its own address."""

import argparse
import asyncio
import os
import resource
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import figures
from console import report

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "tests/clients"))
import history_support  # type: ignore[import-not-found]
import support  # type: ignore[import-not-found]
import tang_support  # type: ignore[import-not-found]

MACHINES, LIMIT_SECONDS = 1000, 30


def source(number: int) -> str:
    return f"127.1.{number // 250}.{number % 250 + 1}"


async def is_answered(address: str, number: int, unlock: Any) -> bool:
    """Makes one attempt."""
    host, port = address.split(":")
    reader, writer = await asyncio.open_connection(host, int(port), local_addr=(source(number), 0))
    writer.write(f"POST {unlock.path} HTTP/1.1\r\nContent-Length: {len(unlock.body)}\r\n\r\n{unlock.body}".encode())
    answer = await reader.read()
    writer.close()
    return unlock.x.encode() in answer


async def boot(title: str, address: str, unlocks: list[Any]) -> bool:
    began = time.monotonic()
    answered = sum(await asyncio.gather(*(is_answered(address, at, it) for at, it in enumerate(unlocks))))
    seconds = time.monotonic() - began
    is_met = answered == MACHINES and seconds <= LIMIT_SECONDS
    return report(title, f"{answered} unlocked in {seconds:.1f} s", f"all in {LIMIT_SECONDS} s", is_met)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, epilog="example: %(prog)s target/release/keyward")
    parser.add_argument("binary", type=os.path.abspath)
    binary = parser.parse_args().binary
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    with support.Regions(binary, "--nodes=3", names=[support.REGION]) as regions, tempfile.TemporaryDirectory() as path:
        site, names = history_support.Site(regions, support.REGION), [f"machine-{it}" for it in range(MACHINES)]
        with ThreadPoolExecutor(8) as pool:
            list(pool.map(lambda name: site(f"tang add {name}"), names))
        with tang_support.tang_server(binary, Path(path), tang_support.new_server_user(site, Path(path))) as server:
            met = []
            for title, chosen in [("a name for each", names), ("one name for all", names[:1] * MACHINES)]:
                unlocks = [tang_support.Unlock(server.address, name, source(at)) for at, name in enumerate(chosen)]
                met.append(asyncio.run(boot(f"{MACHINES} machines boot at once, {title}", server.address, unlocks)))
    figures.finish()
    return 0 if all(met) else 1


if __name__ == "__main__":
    sys.exit(main())
