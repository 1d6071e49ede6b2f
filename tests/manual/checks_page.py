"""Writes the alert rules, and docs/reference/checks.md, from the list of checks."""

import re
import string
import textwrap
import tomllib
from typing import Any

import yaml
from markup import page, prose, sentence, table
from pages import ROOT, anchor

LIST = "crates/tools/commands/checks.toml"
RULES = "deploy/prometheus/alerts.yml"
HEADER = f"""# Alert rules for Keyward. `make reference` writes this file from {LIST}.
#
# Each node needs the target label `kms_region`, as in prometheus.yml. Page somebody for `severity: critical`. A `warning`
# can wait for the next working day. The annotation `description` says what to do, and `manual` is a page in Keyward's
# directory docs.
"""
INTRODUCTION = f"""
`keyward cluster status --check`, [`keyward diagnose`](../operate/diagnose.md), the console and the alerts judge a Region by
this one list. The result says what the commands make of a condition:

| result | meaning |
|---|---|
| fails `--check` | A problem that the status of the nodes shows. `diagnose` and the console report it too. |
| problem | `diagnose` reports it, and fails. |
| warning | `diagnose` reports it, and fails only with `--strict`. |
| none | Only an alert reports it. |

A *finding* is a fault that a node reports by itself, usually after five to twenty seconds: in its status, in its log, and as the metric
`keyward_finding`.

The alerts are the rules of [alerts.yml](../../{RULES}). [Monitoring](../operate/monitoring.md) says how to load them, and [Metrics](metrics.md)
explains what they read. Page somebody for a `critical` alert. A `warning` can wait for the next working day. In a summary, a name in
capitals stands for a label or the value of the alert.
"""


def checks() -> list[dict[str, Any]]:
    """Returns the checks, with the limits and the findings put into their texts."""
    declared = tomllib.loads((ROOT / LIST).read_text())
    conditions = [condition for check in declared["check"] for condition in check["condition"]]
    for condition in conditions:
        condition["when"] = string.Template(condition["when"]).substitute(declared["limits"])
        if alert := condition.get("alert"):
            findings = [it["finding"] for it in conditions if "finding" in it and alert_of(it) == alert["name"]]
            alert["expr"] = string.Template(alert["expr"]).substitute(declared["limits"], findings="|".join(findings))
    unknown = {it["raises"] for it in conditions if "raises" in it} - {
        it["alert"]["name"] for it in conditions if "alert" in it
    }
    assert not unknown, f"no condition declares {unknown}"
    return list(declared["check"])


def alert_of(condition: dict[str, Any]) -> str:
    return str(condition["alert"]["name"] if "alert" in condition else condition.get("raises", ""))


def rule(condition: dict[str, Any]) -> dict[str, Any]:
    alert = condition["alert"]
    notes = {"summary": alert["summary"], "description": condition["advice"], "manual": condition["manual"]}
    waits = {"for": alert["for"]} if "for" in alert else {}
    return {
        "alert": alert["name"],
        "expr": " ".join(alert["expr"].split()),
        **waits,
        "labels": {"severity": alert["severity"]},
        "annotations": notes,
    }


def groups() -> dict[str, list[dict[str, Any]]]:
    """Returns the rules of each check that has any."""
    rules = {check["name"]: [rule(it) for it in check["condition"] if "alert" in it] for check in checks()}
    return {name: found for name, found in rules.items() if found}


def link(name: str, page_name: str = "") -> str:
    return f"[`{name}`]({page_name}#{anchor(name)})"


def describe(rule: dict[str, Any]) -> str:
    summary = re.sub(r"\{\{ *\$(?:labels\.)?(\w+).*?\}\}", lambda it: it[1].upper(), rule["annotations"]["summary"])
    when = f"once this has held for {rule['for']}" if "for" in rule else "as soon as this holds"
    return f"""### {rule["alert"]}

**{sentence(prose(summary))}** It fires as `{rule["labels"]["severity"]}` {when}:

```text
{textwrap.fill(rule["expr"], 110, break_long_words=False, break_on_hyphens=False)}
```"""


def row(condition: dict[str, Any]) -> tuple[str, ...]:
    finding = f" (finding `{condition['finding']}`)" if "finding" in condition else ""
    result = "fails `--check`" if condition["found_by"] == "status" else condition.get("result", "")
    name = alert_of(condition)
    alert = link(name) if name else prose(condition.get("no_alert", ""))
    advice = f"{prose(condition['advice'])} [More](../{condition['manual']})"
    return prose(condition["when"]) + finding, result, alert, advice


def generate() -> dict[str, str]:
    blocks = [INTRODUCTION]
    for check in checks():
        rows = map(row, check["condition"])
        blocks += [f"## {check['name']}", sentence(f"This check looks at {prose(check['looks_at'])}")]
        blocks.append(table(["condition", "result", "alert", "what to do"], rows))
        blocks += [describe(rule(it)) for it in check["condition"] if "alert" in it]
    named = [{"name": f"keyward-{name}", "rules": rules} for name, rules in groups().items()]
    rules = HEADER + yaml.safe_dump({"groups": named}, sort_keys=False, width=110)
    return {"checks.md": page("Checks and alerts", LIST, *blocks), f"../../{RULES}": rules}
