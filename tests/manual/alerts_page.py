"""Writes docs/reference/alerts.md from the list of checks."""

import re
import textwrap
from typing import Any

import checks_page
from checks_page import LIST, RULES
from markup import page, prose, sentence, table
from pages import anchor

INTRODUCTION = f"""
These are the rules of [alerts.yml](../../{RULES}). [Monitoring](../operate/monitoring.md) says how to load them,
and [Metrics](metrics.md) explains what they read. Page somebody for a `critical` alert. A `warning` can wait for the
next working day. In a summary, a name in capitals stands for a label or the value of the alert.
"""


def groups() -> dict[str, list[dict[str, Any]]]:
    return {name.replace("-", " ").capitalize(): rules for name, rules in checks_page.groups().items()}


def link(rule: dict[str, Any], page_name: str = "") -> str:
    return f"[`{rule['alert']}`]({page_name}#{anchor(rule['alert'])})"


def without_templates(text: str) -> str:
    return prose(re.sub(r"\{\{ *\$(?:labels\.)?(\w+).*?\}\}", lambda found: found[1].upper(), text))


def describe(rule: dict[str, Any]) -> str:
    notes = rule["annotations"]
    when = f"once this has held for {rule['for']}" if "for" in rule else "as soon as this holds"
    return f"""### {rule["alert"]}

**{sentence(without_templates(notes["summary"]))}** {without_templates(notes["description"])}
See [{notes["manual"]}](../{notes["manual"]}).

It fires as `{rule["labels"]["severity"]}` {when}:

```text
{textwrap.fill(rule["expr"], 110, break_long_words=False, break_on_hyphens=False)}
```"""


def generate() -> dict[str, str]:
    def of(rules: list[dict[str, Any]], severity: str) -> str:
        return ", ".join(link(rule) for rule in rules if rule["labels"]["severity"] == severity)

    rows = [(name, of(rules, "critical"), of(rules, "warning")) for name, rules in groups().items()]
    blocks = [INTRODUCTION, table(["about", "critical", "warning"], rows)]
    for name, rules in groups().items():
        blocks += [f"## {name}", *map(describe, rules)]
    return {"alerts.md": page("Alerts", LIST, *blocks)}
