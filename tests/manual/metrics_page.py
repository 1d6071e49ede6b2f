"""Writes docs/reference/metrics.md from the node's help texts, and from the kinds and labels in tests/surface."""

import re

import checks_page
import lists
import sources
from markup import codes, page, prose, sentence, table
from pages import ROOT

INTRODUCTION = """
A node serves these metrics for Prometheus at `/metrics` on the address `observe.listen`.
[Monitoring](../operate/monitoring.md) says how to scrape them. The series of a removed member, root, link or quota
disappear. The counters that the [alerts](checks.md) read begin at 0, and those of a quota appear with its first call.
"""
FAILURES = """
`keyward_authentication_failures_total` counts calls. `keyward_connections_rejected_total` counts clients that fail
earlier, for example with a foreign certificate. Health checks count in neither.
"""


def pairs(file: str, constant: str) -> dict[str, str]:
    return dict(re.findall(r'"(\w+)",\s*"(.*)"', sources.block(sources.rust(file), f"const {constant}:")))


def texts(file: str, constant: str) -> list[str]:
    return re.findall(r'"(\w+)"', sources.block(sources.rust(file), f"const {constant}:"))


def with_values(note: str) -> str:
    return re.sub(r"\{(\S+) (\w+)\}", lambda found: codes(texts(found[1], found[2])), note)


def failed_authentication() -> list[str]:
    reasons = texts("service/pipeline/failed_authentication.rs", "AUTHENTICATION_FAILURES")
    meanings = sources.descriptions("authentication_failures", reasons)
    rows = [(f"`{reason}`", meanings[reason]) for reason in reasons]
    return ["## Failed authentication", FAILURES, table(["`reason`", "the caller"], rows)]


def generate() -> dict[str, str]:
    helps = pairs("node/metric_help.rs", "HELP")
    # The tests of tests/surface compare this list with a running node.
    listed = lists.read(ROOT / "tests/surface/metrics.txt")
    entries = [entry.split() for entry in sorted(listed)]
    kinds = {entry[0]: entry[1] for entry in entries if len(entry) == 2}
    differing = sorted(set(kinds) ^ set(helps))
    assert not differing, f"these metrics lack a help text, or `make surface` has not listed them: {differing}"
    labels = {name: [it[2] for it in entries if it[0] in (name, f"{name}_count") and it[2:]] for name in helps}
    notes = {name: with_values(note) for name, note in sources.descriptions("metrics", helps).items()}
    rules = [rule for rules in checks_page.groups().values() for rule in rules]

    def row(name: str, about: str) -> tuple[str, ...]:
        alerts = [
            checks_page.link(it["alert"], "checks.md") for it in rules if re.search(rf"{name}(_bucket)?\b", it["expr"])
        ]
        meaning = [sentence(prose(helps[name])), notes.get(name), alerts and f"Alerts: {', '.join(alerts)}."]
        unexplained = [label for label in labels[name] if f"`{label}`" not in f"{notes.get(name)} {about}"]
        assert not unexplained, f"explain the labels {unexplained} of {name} in descriptions.toml"
        kind = " by ".join(filter(None, [kinds[name], codes(labels[name])]))
        return f"`{name}`", kind, " ".join(filter(None, meaning))

    blocks, left = [INTRODUCTION], sorted(helps)
    for group in sources.table_of("metric_groups"):
        names = [name for name in left if re.match(group["names"], name.removeprefix("keyward_"))]
        left = [name for name in left if name not in names]
        rows = table(["metric", "kind and labels", "meaning"], [row(name, group["about"]) for name in names])
        blocks += [f"## {group['title']}", group["about"], rows]
    assert not left, f"add these metrics to one of the metric_groups of descriptions.toml: {left}"
    source = "crates/server/node/src/metric_help.rs and tests/manual/descriptions.toml"
    return {"metrics.md": page("Metrics", source, *blocks, *failed_authentication())}
