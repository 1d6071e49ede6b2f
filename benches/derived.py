"""Calculates the parts of README.md and docs/test/sizing.md that follow from docs/reference/figures.md.

Such a part stands between the lines `<!-- make bench: NAME -->` and `<!-- end -->`.
"""

import re
from collections.abc import Callable, Mapping

# The measured values, by benchmark and figure.
Values = Mapping[str, Mapping[str, str]]

PAGES = ["README.md", "docs/test/sizing.md"]
PART = re.compile(r"(<!-- make bench: (\w+) -->\n).*?(<!-- end -->)", re.DOTALL)
RATES = [1_000, 10_000, 100_000]
KEYS = [100_000, 1_000_000, 10_000_000]
MEASURED_KEYS = 1_000_000
# Of three nodes, one is lost. The others use this share of their cores for calls.
SERVING_NODES, UTILIZATION = 2, 0.6


def number(value: str, unit: str) -> float:
    """Returns the first number with this unit."""
    if found := re.search(rf"(\d+(?:\.\d+)?) {unit}\b", value):
        return float(found[1])
    raise ValueError(f"the figure '{value}' has no number with the unit {unit}")


def table(title: str, sizes: list[int], rows: Mapping[str, float]) -> str:
    """Each row has its amount for a size of one. The results have two significant digits."""
    lines = [[title, *(f"{size:,}" for size in sizes)], ["---"] * (1 + len(sizes))]
    lines += [[name, *(f"{float(f'{each * size:.2g}'):,g}" for size in sizes)] for name, each in rows.items()]
    return "".join(f"| {' | '.join(line)} |\n" for line in lines)


def calls(values: Values) -> str:
    def cores(value: str) -> float:
        return number(value, "µs") / 1e6 / UTILIZATION / SERVING_NODES

    record = number(values["recording"]["size of the record of an Encrypt"], "bytes")
    rows = {
        "cores of each node, with AWS's protocol": cores(values["aws"]["CPU time of Encrypt"]),
        "with gRPC": cores(values["quick"]["CPU time of Encrypt"]),
        "with streams": cores(values["quick"]["CPU time of Encrypt on one stream"]),
        "audit records on each node, MB/s": record / 1e6 / SERVING_NODES,
        "audit records of the Region, GB a day": record * 86_400 / 1e9,
    }
    return table("Encrypt calls a second", RATES, rows)


def keys(values: Values) -> str:
    measured = values["keys"]
    join = max(number(measured[f"node {node} joins and serves"], "s") for node in (2, 3))
    rows = {
        "memory for idle keys, MB": number(measured["memory after a restart"], "bytes") / 1e6,
        "memory under load, MB": number(measured["ten times the size: memory under load"], "MB") / MEASURED_KEYS,
        "restart after a crash, s": number(measured["restart after kill -9"], "s") / MEASURED_KEYS,
        "join of a new node, s": join / MEASURED_KEYS,
    }
    return table("keys", KEYS, rows)


def headlines(values: Values) -> str:
    lines = ["| Encrypt over HTTPS, 64 in flight | calls a second | p50 | p99 |", "| --- | --- | --- | --- |"]
    # The benchmark also runs without OpenBao.
    for name in ["Keyward", "OpenBao"]:
        if value := values["aws"].get(f"{name}: rate, p50 and p99"):
            rate, p50, p99 = value.split("; ")
            lines.append(f"| {name} | {round(number(rate, 'calls'), -2):,.0f} | {p50} | {p99} |")
    memory, restart = (values["keys"][name] for name in ["memory after a restart", "restart after kill -9"])
    size = f"A node with a million keys restarts in {number(restart, 's'):.0f} s, with {number(memory, 'MB'):.0f} MB."
    return "\n".join([*lines, "", size, ""])


PARTS: dict[str, Callable[[Values], str]] = {"calls": calls, "keys": keys, "headlines": headlines}


def recalculate(page: str, values: Values) -> str:
    """Returns the page with its parts calculated from the values."""
    return PART.sub(lambda part: f"{part[1]}\n{PARTS[part[2]](values)}\n{part[3]}", page)
