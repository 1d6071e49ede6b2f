"""Overloads a node with Encrypt from gRPC's Python library, which never limits its own calls."""

import asyncio
import collections
import itertools
import os
import subprocess
import sys
import time
from pathlib import Path

from console import report

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "tests/clients"))
import stubs  # type: ignore[import-not-found]

CHANNELS, TIMEOUT, SECONDS = 4, 2, 15
# As in the adaptive mode of AWS's SDKs, throttling cuts the rate of the whole client, which then grows again.
CUT, GROWTH_A_SECOND = 0.7, 1.1
NOT_MET = 3


class Crowd:
    def __init__(self, env: dict[str, str], key: str) -> None:
        grpc, self.request = stubs.grpc, stubs.messages.EncryptRequest(KeyId=key, Plaintext=b"x")
        tls = grpc.ssl_channel_credentials(*(Path(env[f"KEYWARD_{it}"]).read_bytes() for it in ["CA", "KEY", "CERT"]))
        apart = [("grpc.use_local_subchannel_pool", 1)]
        channels = [grpc.aio.secure_channel(env["KEYWARD_ENDPOINTS"], tls, apart) for _ in range(CHANNELS)]
        self.methods = itertools.cycle([stubs.services.KeyServiceStub(channel).Encrypt for channel in channels])
        self.counts: collections.Counter[str] = collections.Counter()
        self.abandoned = 0

    async def call(self) -> None:
        try:
            # One call that outlasts its deadline must not hang the benchmark.
            status = await asyncio.wait_for(next(self.methods)(self.request, timeout=TIMEOUT).code(), 5 * TIMEOUT)
        except TimeoutError:
            status = stubs.grpc.StatusCode.DEADLINE_EXCEEDED
            self.abandoned += 1
        self.counts[status.name] += 1

    async def capacity(self) -> float:
        async def caller(end: float) -> None:
            while time.monotonic() < end:
                await self.call()

        await asyncio.gather(*(caller(time.monotonic() + SECONDS) for _ in range(128)))
        return self.counts["OK"] / SECONDS

    async def offer(self, demand: float, slows_down: bool) -> collections.Counter[str]:
        """Begins with the whole demand, and returns the results of the second half of the run."""
        rate, began, seen = demand, time.monotonic(), [self.counts.copy()]
        async with asyncio.TaskGroup() as calls:
            for second in range(2 * SECONDS):
                for number in range(round(rate)):
                    if (pause := began + second + number / rate - time.monotonic()) > 0:
                        await asyncio.sleep(pause)
                    calls.create_task(self.call())
                seen.append(self.counts.copy())
                new = seen[-1] - seen[-2]
                is_cut = slows_down and new["RESOURCE_EXHAUSTED"]
                rate = max(1, rate * CUT) if is_cut else min(demand, rate * GROWTH_A_SECOND)
        return seen[-1] - seen[SECONDS]


async def main(key: str) -> None:
    crowd, met = Crowd(dict(os.environ), key), []
    capacity = await crowd.capacity()
    for slows_down, kind in [(True, "slows down when throttled"), (False, "never slows down")]:
        counts = await crowd.offer(3 * capacity, slows_down)
        share, late = counts["OK"] / SECONDS / capacity, counts["DEADLINE_EXCEEDED"] / counts.total()
        shown = f"{share:.0%} of {capacity:.0f}/s; {late:.0%} of calls time out"
        least = 0.8 if slows_down else 0.3
        met.append(report(f"Encrypt from a Python client that {kind}", shown, f"{least:.0%}", share >= least))
    if crowd.abandoned:
        print(f"warning: gRPC's library did not end {crowd.abandoned} calls at their deadline", file=sys.stderr)
    sys.stdout.flush()
    # With such calls, the library's shutdown never ends. So the clients have a process of their own.
    os._exit(0 if all(met) else NOT_MET)


def measure(env: dict[str, str], key: str) -> bool:
    process = subprocess.run([sys.executable, "-B", __file__, key], env=os.environ | env, check=False)
    if process.returncode != NOT_MET:
        process.check_returncode()
    return process.returncode == 0


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1]))
