"""Measures the web console on a large Region. Fails if a first page takes over 1 s, or the process over 100 MB.

A Region with one key, measured in the same run, is the baseline. Each time is the slowest of three requests, from
connecting to the last byte of the HTML.
"""

import argparse
import collections
import json
import os
import sys
import time
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from typing import Any, NamedTuple

import figures

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "tests/clients"))
import stubs  # type: ignore[import-not-found]
import support  # type: ignore[import-not-found]
from console_support import Console, as_user  # type: ignore[import-not-found]

SECONDS_MAX = 1.0
BYTES_MAX = 100_000_000
REPEATS = 3
IN_FLIGHT = 128
# The load uses this many keys, and calls as this many principals.
USED_KEYS, CALLERS = 20, 100
# An account can have this many users, and as many roles.
USERS_MAX = 5000
IAM = f"arn:aws:iam::{support.ACCOUNT}"
FIRST_KEY = "/keys/alias%2Fservice-000000"


class View(NamedTuple):
    name: str
    path: str
    # True if the large Region must show rows, and False if it must show none.
    has_rows: bool | None = True
    needs_operator: bool = False


VIEWS = [
    View("overview", "/", None),
    View("keys", "/keys"),
    View("keys, a search without a result", "/keys?search=absent", False),
    View("keys, a tag that none has", "/keys?tag=team%3Dabsent", False),
    View("keys, used within a day", "/keys?use=1d"),
    View("who can use a key", FIRST_KEY),
    View("who can use a key, a search without a result", f"{FIRST_KEY}?search=absent", False),
    View("identities", "/identities"),
    View("identities, a search without a result", "/identities?search=absent", False),
    View("audit", "/audit", needs_operator=True),
    View("audit, a search without a result", "/audit?principal=user%2Fabsent", False, needs_operator=True),
    View("approvals", "/approvals", None),
    View("quotas", "/quotas", None, needs_operator=True),
    View("cost", "/cost"),
]


class Timing(NamedTuple):
    first: float
    # Until the page has all its rows, and the longest wait for progress on the way.
    complete: float
    step: float


def log(text: str) -> None:
    print(text, file=sys.stderr, flush=True)


def send_all(method: Callable[..., Any], requests: Iterable[object]) -> Iterator[Any]:
    """Yields the responses in the order of the requests."""
    waiting: collections.deque[Any] = collections.deque()
    for request in requests:
        waiting.append(method(request, timeout=support.TIMEOUT_SECONDS, wait_for_ready=True))
        if len(waiting) == IN_FLIGHT:
            yield waiting.popleft().result()
    yield from (call.result() for call in waiting)


def create_keys(regions: Any, count: int, first: int = 0) -> list[str]:
    """Gives each key an alias, a description and a tag. The aliases are numbered from `first`."""
    messages, kms = stubs.messages, stubs.services.KeyServiceStub(stubs.channels(regions.env[support.REGION])[0])
    requests = (
        messages.CreateKeyRequest(
            Description=f"Data of service {number}", Tags=[{"TagKey": "team", "TagValue": f"team-{number % 50}"}]
        )
        for number in range(count)
    )
    keys = [response.KeyMetadata.KeyId for response in send_all(kms.CreateKey.future, requests)]
    aliases = (
        messages.CreateAliasRequest(AliasName=f"alias/service-{number:06}", TargetKeyId=key)
        for number, key in enumerate(keys, first)
    )
    collections.deque(send_all(kms.CreateAlias.future, aliases), maxlen=0)
    return keys


def create_principals(regions: Any, count: int) -> None:
    """Each of them may use every key."""
    kinds = ["role" if number < USERS_MAX else "user" for number in range(count)]
    requests = (
        stubs.operator_messages.CreatePrincipalRequest(Arn=f"{IAM}:{kind}/workload-{number:05}", Kinds=["user"])
        for number, kind in enumerate(kinds)
    )
    collections.deque(send_all(stubs.operator_stub(regions).CreatePrincipal.future, requests), maxlen=0)


def record_count(regions: Any) -> int:
    return int(json.loads(regions.keyward("audit", "verify", "--timeout=60", "--output=json"))["Nodes"][0]["Last"])


def make_calls(regions: Any, keys: list[str], records: int) -> int:
    """Makes calls until the audit trail has this many records, and returns their number."""
    options = ["--streams", "--in-flight=256", "--warm-up=0s", "--mix=encrypt=3,decrypt=2,generate-data-key=1"]
    options += [f"--principals={CALLERS}", *(f"--key-id={key}" for key in keys)]
    count, seconds = record_count(regions), 2
    while True:
        regions.keyward("bench", f"--duration={seconds}s", *options)
        before, count = count, record_count(regions)
        if count >= records:
            return count
        seconds = min(120, int((records - count) * seconds / (count - before)) + 1)


def fill(regions: Any, keys: int, principals: int, records: int) -> int:
    """Returns the number of audit records."""
    began = time.monotonic()
    regions.keyward("quota", "budget", "set", f"--account={support.ACCOUNT}", "--limit=4GiB")
    created = create_keys(regions, keys)
    log(f"{time.monotonic() - began:.0f} s: {keys:,} keys")
    # The Region has `dev` and `operator`, and the load creates its callers.
    create_principals(regions, principals - CALLERS - 2)
    log(f"{time.monotonic() - began:.0f} s: {principals:,} principals")
    count = make_calls(regions, created[:USED_KEYS], records)
    log(f"{time.monotonic() - began:.0f} s: {count:,} audit records")
    return count


def growing(page: Any, name: str | None = None) -> Any:
    """Returns the part of a page that the script would replace at once, or None."""
    parts = [one for one in page.all("div") if one["data-follow"] and one["data-after"] in (None, "0")]
    return next((one for one in parts if name in (None, one["id"])), None)


def measure(client: Any, view: View, is_large: bool) -> Timing:
    pages = [client.get(view.path) for _ in range(REPEATS)]
    first, pages = max(page.seconds for page in pages), pages[-1:]
    part = growing(pages[0])
    while part:
        if not part.all("progress"):
            sys.exit(f"error: {pages[-1].path} is incomplete, and shows no progress")
        pages.append(client.get(part["data-follow"]))
        part = growing(pages[-1], part["id"])
    if problems := [one.text for page in pages for one in page.all(".notice.bad")]:
        sys.exit(f"error: {view.path} shows a problem: {problems[0]}")
    rows = sum(len(page.rows) for page in pages)
    if is_large and view.has_rows not in (None, rows > 0):
        sys.exit(f"error: {view.path} shows {rows} rows: {pages[-1].one('main').text[:500]}")
    return Timing(first, sum(page.seconds for page in pages), max(page.seconds for page in pages))


def visit_all(regions: Any, is_large: bool) -> tuple[dict[str, Timing], int]:
    """Returns the slower times of a console with an operator and one without, and the higher peak of memory."""
    env, peak = regions.env[support.REGION], 0
    timings: dict[str, list[Timing]] = {view.name: [] for view in VIEWS}
    for has_operator in [True, False]:
        with Console(regions.binary, env if has_operator else as_user(env)) as console:
            for view in VIEWS:
                if has_operator or not view.needs_operator:
                    timings[view.name].append(measure(console.client, view, is_large))
            while has_operator and "The trail verifies" not in (page := console.client.get("/audit/verification")).text:
                if not page.all("progress"):
                    sys.exit(f"error: the trail does not verify: {page.one('main').text}")
                time.sleep(0.5)
            peak = max(peak, console.peak_memory())
    return {name: Timing(*map(max, zip(*found, strict=True))) for name, found in timings.items()}, peak


def report(name: str, value: str, limit: str = "", is_met: bool = True) -> bool:
    limit = limit and f"{limit}: {'met' if is_met else 'NOT MET'}"
    figures.append(name, value, limit)
    print(f"{name}: {value}" + (f"; limit {limit}" if limit else ""), flush=True)
    return is_met


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, epilog="example: %(prog)s target/release/keyward")
    parser.add_argument("keyward", help="the binary")
    sizes = {
        "keys": (100_000, 1, 1_000_000),
        "principals": (10_000, CALLERS + 2, 2 * USERS_MAX),
        "records": (1_000_000, 1, 100_000_000),
    }
    for name, (default, least, most) in sizes.items():
        parser.add_argument(f"--{name}", type=int, default=default, help=f"{least} to {most} (default: {default})")
    arguments = parser.parse_args()
    for name, (_, least, most) in sizes.items():
        if not least <= getattr(arguments, name) <= most:
            parser.error(f"--{name} must be from {least} to {most}")
    return arguments


def main() -> None:
    arguments = parse_arguments()
    support.ignore_aws_configuration()
    binary = os.path.abspath(arguments.keyward)
    with support.Regions(binary, names=[support.REGION], flag="--region") as regions:
        create_keys(regions, 1)
        base, base_peak = visit_all(regions, is_large=False)
    with support.Regions(binary, names=[support.REGION], flag="--region") as regions:
        records = fill(regions, arguments.keys, arguments.principals, arguments.records)
        timings, peak = visit_all(regions, is_large=True)
    report("the Region", f"{arguments.keys:,} keys, {arguments.principals:,} principals, {records:,} audit records")
    met = []
    for name, (first, complete, step) in timings.items():
        value = f"{first * 1000:.0f} ms; {first / base[name].first:.1f} x"
        if complete > step:
            value += f"; complete after {complete:.1f} s, with progress at least every {step:.1f} s"
        met.append(report(name, value, f"{SECONDS_MAX:.0f} s", first <= SECONDS_MAX))
    memory = f"{peak / 1e6:.0f} MB; {peak / base_peak:.1f} x"
    met.append(report("peak memory of the console", memory, f"{BYTES_MAX / 1e6:.0f} MB", peak <= BYTES_MAX))
    figures.finish()
    if not all(met):
        sys.exit("error: a limit is not met")


if __name__ == "__main__":
    main()
