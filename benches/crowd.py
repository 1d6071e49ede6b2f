"""Overloads a node with Encrypt from gRPC's Python library, which never limits its own calls."""

import asyncio
import collections
import random
import sys
import time
from pathlib import Path
from typing import Any

from console import report

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "tests/clients"))
import stubs  # type: ignore[import-not-found]

CHANNELS, TIMEOUT, SECONDS = 8, 1, 8
BACKOFF_MAX = 20


async def outcomes(env: dict[str, str], key: str, callers: int) -> collections.Counter[str]:
    """Counts the results of the second half of a run. A caller backs off only after throttling."""
    grpc, request = stubs.grpc, stubs.messages.EncryptRequest(KeyId=key, Plaintext=b"x")
    tls = grpc.ssl_channel_credentials(*(Path(env[f"KEYWARD_{it}"]).read_bytes() for it in ["CA", "KEY", "CERT"]))
    apart = [("grpc.use_local_subchannel_pool", 1)]
    channels = [grpc.aio.secure_channel(env["KEYWARD_ENDPOINTS"], tls, apart) for _ in range(CHANNELS)]
    await asyncio.gather(*(channel.channel_ready() for channel in channels))
    methods = [stubs.services.KeyServiceStub(channel).Encrypt for channel in channels]
    counts: collections.Counter[str] = collections.Counter()
    chance, end = random.Random(1), time.monotonic() + 2 * SECONDS

    async def call(encrypt: Any) -> None:
        await asyncio.sleep(chance.uniform(0, SECONDS / 2))
        backoff = 1
        while time.monotonic() < end:
            status = (await encrypt(request, timeout=TIMEOUT).code()).name
            counts[status] += end - SECONDS <= time.monotonic() < end
            if status == "RESOURCE_EXHAUSTED":
                backoff = min(2 * backoff, BACKOFF_MAX)
                await asyncio.sleep(min(chance.uniform(0, backoff), end - time.monotonic()))
            else:
                backoff = 1

    await asyncio.gather(*(call(methods[number % CHANNELS]) for number in range(callers)))
    await asyncio.gather(*(channel.close() for channel in channels))
    return counts


def measure(env: dict[str, str], key: str) -> bool:
    capacity = asyncio.run(outcomes(env, key, 128))["OK"] / SECONDS
    counts = asyncio.run(outcomes(env, key, round(3 * capacity * TIMEOUT)))
    share, late = counts["OK"] / SECONDS / capacity, counts["DEADLINE_EXCEEDED"] / counts.total()
    name = "Encrypt from three times the Python callers that can be served in time"
    return report(name, f"{share:.0%} of {capacity:.0f}/s; {late:.0%} of calls time out", "80%", share >= 0.8)
