"""Writes docs/reference/errors.md from the error codes, and from how each protocol and the command line report them."""

import re

import sources
from markup import page, prose, table

INTRODUCTION = """
An error has the name that AWS KMS gives it, over AWS's protocol, over gRPC and on the command line. Decide by that
name, and not by the message, which is for people. If a node or a Region misbehaves, start at
[Troubleshooting](../operate/troubleshooting.md).
"""
CODES = """
Where the column *retry* says yes, the same call may succeed later without any change.

Over gRPC, the status has an `ErrorDetail` in its details, with the name in `Code` and that column in `Retryable`. If a
change may have taken effect although the call has failed, `OutcomeUnknown` is true and the status is `DEADLINE_EXCEEDED`.
If a quota has throttled the call, `Throttle` names the quota and says how long to wait.
"""
QUERY = """
Over AWS's protocol, IAM and STS have names of their own. They drop the ending `Exception` and keep the HTTP status,
except for these errors:
"""
EXIT = """
A command that has succeeded exits with 0. [Scripts](../operate/README.md#scripts) says how to react to the others.
"""


def arms(body: str) -> list[tuple[str, str]]:
    """Returns the pattern and the result of each arm of a `match` whose results have no braces."""
    return re.findall(r"(?s)\s*(.*?) => (?:\{\s*)?([^\n]*?)(?:,\n|\n *\})", body.partition("{\n")[2])


def by_code(body: str) -> dict[str, str]:
    return {code: result for pattern, result in arms(body) for code in re.findall(r"(?<=::)\w+|\b_\b", pattern)}


def query_names() -> list[tuple[str, ...]]:
    body = sources.block(sources.rust("api/error_names.rs"), "pub fn aws_error")
    cases = sources.table_of("error_cases")
    rows = []
    for pattern, result in arms(body):
        if not (found := re.fullmatch(r'\((?:"(\w+)"|short), (\d+)\)', result)):
            continue
        service = next((name.upper() for name in ("Sts", "Iam") if f"({name}," in pattern), "both")
        for code in re.findall(r"E::(\w+)", pattern):
            # An earlier arm wins.
            left = "IAM" if (f"`{code}`", "STS") in [row[:2] for row in rows] else service
            name = found[1] or code.removesuffix("Exception")
            case = f", {cases[name]}" if " if " in pattern else ""
            rows.append((f"`{code}`{case}", left, f"`{name}`", found[2]))
    return sorted(rows, key=lambda row: row[0].partition(",")[0])


def generate() -> dict[str, str]:
    model = sources.rust("model/error_code.rs")
    meanings = sources.comments(sources.block(model, "error_codes! "))
    meanings |= sources.descriptions("errors", meanings)
    http = by_code(sources.block(model, "fn http_status"))
    grpc = by_code(sources.block(sources.rust("server-grpc/errors.rs"), "fn grpc_code"))
    retryable = re.findall(r"Self::(\w+)", sources.block(model, "fn is_retryable"))
    rows = []
    for code, meaning in sorted(meanings.items()):
        status = re.sub(r"\B(?=[A-Z])", "_", grpc[code].removeprefix("Code::")).upper()
        rows.append(
            (f"`{code}`", prose(meaning), http.get(code, http["_"]), f"`{status}`", "yes" * (code in retryable))
        )
    exits = sources.block(sources.rust("terminal/failure.rs"), "pub enum Exit")
    comments = sources.comments(exits)
    comments |= sources.descriptions("exits", comments)
    statuses = [(number, prose(comments[name])) for name, number in re.findall(r"(\w+) = (\d+),", exits)]
    blocks = [
        *(INTRODUCTION, "## Errors of calls", CODES, table(["error", "meaning", "HTTP", "gRPC", "retry"], rows)),
        *("## Names in IAM and STS", QUERY, table(["error", "in", "is called", "HTTP"], query_names())),
        *("## Exit status", EXIT, table(["status", "meaning"], statuses)),
    ]
    return {
        "errors.md": page("Errors", "crates/contract/model/src/error_code.rs and the code that reports errors", *blocks)
    }
