"""Builds the parity table from the calls of the tests.

A successful call alone does not prove that the server has read a member. So a call is evidence only for the names
in the test's `@shows`, which lists what the test asserts the effect of:

* an operation, which includes its required members;
* an optional member of these operations, which includes the enum values that the test sends in it;
* a member of a request that returns DryRunOperation;
* an enum value in a response, such as `KeyState.Enabled`.

`Kms.fails` is evidence for an error, and `Kms.refuses` for a refusal. All evidence must come from both protocols.

An action of IAM or STS needs less: tests that name it in `@shows` must call it, and send each of its parameters.

The rows about resources and condition keys come from `conditions.py`, and `test_conditions.py` shows them.
"""
import collections
import typing

from . import actions, conditions, model, reasons
from .protocols import PROTOCOLS


class Row(typing.NamedTuple):
    kind: str  # operation, member, error, value, action, parameter, resource or key
    parent: str  # an operation, an enum, an action or a condition key
    name: str = ""


class Result(typing.NamedTuple):
    status: str  # implemented, refused or cannot occur
    detail: str  # the test, the error or the reason


def all_rows():
    for operation in sorted(model.OPERATIONS):
        yield Row("operation", operation)
        yield from (Row("member", operation, name) for name in model.members(operation))
        yield from (Row("error", operation, name) for name in model.errors(operation))
    for enum, values in sorted(model.ENUMS.items()):
        yield from (Row("value", enum, value) for value in values)
    for name, action in sorted(actions.ACTIONS.items()):
        yield Row("action", name)
        # Some lists never have a second page.
        yield from (Row("parameter", name, parameter) for parameter in action.optional if parameter != "Marker")
    for action in conditions.keyward_actions():
        yield from (Row("resource", action, name) for name in conditions.TYPES_OF.get(action, ["not in conditions.py"]))
    for key, holders in (conditions.ACTION_KEYS | conditions.CALLER_KEYS).items():
        yield from (Row("key", key, holder) for holder in holders)
    yield from (Row("key", key) for key in conditions.ABSENT_KEYS)


def value_rows(shape, value):
    return [Row("value", *pair) for pair in model.enum_values(shape, value)]


def member_rows(operation, member, value):
    return [Row("member", operation, member), *value_rows(model.members(operation)[member], value)]


class Evidence:
    """The rows that one run of a test has shown over one protocol."""

    def __init__(self, test, protocol, shown):
        self.test, self.protocol, self.shown = test, protocol, shown
        self.implemented, self.refused = set(), {}

    def _add_members(self, operation, request, members):
        for member in request.keys() & members:
            self.implemented.update(member_rows(operation, member, request[member]))

    def _add_action(self, action, request):
        if action in self.shown:
            self.implemented.update([Row("action", action), *(Row("parameter", action, name) for name in request)])

    def success(self, operation, request, response):
        if operation in actions.ACTIONS:
            self._add_action(operation, request)
        elif operation in self.shown:
            self.implemented.add(Row("operation", operation))
            self._add_members(operation, request, {*self.shown, *model.required(operation)})
        if output := model.OPERATIONS.get(operation, {}).get("output"):
            rows = value_rows(output["shape"], response)
            self.implemented.update(row for row in rows if f"{row.parent}.{row.name}" in self.shown)

    def error(self, operation, request, error):
        self.implemented.add(Row("error", operation, error))
        if reasons.ALWAYS_FAILS.get(operation) == error:
            self._add_action(operation, request)
        if error == "DryRunOperation":
            self._add_members(operation, request, self.shown)

    def refusal(self, operation, request, member, error):
        self.error(operation, request, error)
        self.refused.update(dict.fromkeys(member_rows(operation, member, request[member]), error))


def best_tests(all_evidence):
    """Returns a test for each implemented row. Prefers tests that show many related rows, to keep the page short."""
    runs = collections.defaultdict(lambda: {protocol: set() for protocol in PROTOCOLS})
    for evidence in all_evidence:
        runs[evidence.test][evidence.protocol] |= evidence.implemented

    def group(row):
        return row.name if row.kind == "error" else row.parent

    candidates = collections.defaultdict(list)
    for test, by_protocol in runs.items():
        rows = set.intersection(*by_protocol.values())
        rows |= {row for row in by_protocol["aws"] if reasons.NOT_IN_GRPC & {row.parent, row.name}}
        rows |= {row for row in by_protocol["aws"] if row.kind in ["resource", "key"]}
        sizes = collections.Counter(map(group, rows))
        for row in rows:
            candidates[row].append((-sizes[group(row)], test))
    return {row: min(tests)[1] for row, tests in candidates.items()}


def build(all_evidence):
    """Returns the result of each row, and a list of problems."""
    tests = best_tests(all_evidence)
    refused = {row: error for evidence in all_evidence for row, error in evidence.refused.items()}
    written = {Row(*row): Result(*result) for row, result in reasons.results()}
    table, problems = {}, []
    for row in all_rows():
        if row in tests:
            table[row] = Result("implemented", tests[row])
        elif row in refused:
            table[row] = Result("refused", refused[row])
        elif row in written:
            table[row] = written.pop(row)
        else:
            problems.append(f"no evidence: {' '.join(row)}")
    problems += [f"stale entry in reasons.py: {' '.join(row)}" for row in written]
    return table, problems
