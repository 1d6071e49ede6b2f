"""Calls that an old binary has responded to, in a form that a test can repeat and compare."""

import dataclasses
import datetime
import hashlib
import json
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from botocore.exceptions import ClientError
from stored_regions import Deployment


@dataclasses.dataclass
class Call:
    """A command of `keyward`, or with `request` a call of boto3, whose arguments are the service and the method."""

    region: str
    arguments: list[str]
    # The prefix of a certificate's files, or for boto3 the name of the credentials.
    caller: str = ""
    request: dict[str, Any] | None = None
    # Fields that depend on the moment, the ports or the binary.
    ignored: list[str] = dataclasses.field(default_factory=list)
    # False for what belongs to a node, because a restore creates a new one.
    in_snapshot: bool = True
    response: Any = None

    def __str__(self) -> str:
        return " ".join([f"{self.region}:", *self.arguments, self.caller, str(self.request or "")]).strip()

    def is_s3(self) -> bool:
        return self.arguments[0] == "s3"

    def send(self, deployment: Deployment) -> Any:
        """Returns the response as JSON. Of an error, only the code counts."""
        if self.request is not None:
            service, operation = self.arguments
            try:
                response = deployment.aws(self.region, service, self.caller, operation, **self.request)
            except ClientError as error:
                return {"Error": error.response["Error"]["Code"]}
            return without(self.ignored, json.loads(json.dumps(response, default=to_text)))
        result = deployment.nodes[self.region].run(*self.arguments, caller=self.caller, may_prompt=False)
        if result.returncode != 0:
            return {"Error": error_code(result.stderr)}
        try:
            return without(self.ignored, json.loads(result.stdout))
        except json.JSONDecodeError:
            return digest(result.stdout.encode())


def error_code(stderr: str) -> str:
    """Returns the code of a typed error, or else all of it. Commit 7133692 printed errors only as text."""
    code = re.search(r"\w+Exception", stderr)
    return code[0] if code else stderr


def digest(data: bytes) -> str:
    return f"sha256:{hashlib.sha256(data).hexdigest()}"


def to_text(value: bytes | datetime.datetime) -> str:
    return digest(value) if isinstance(value, bytes) else value.astimezone(datetime.UTC).isoformat()


def without(fields: list[str], value: Any) -> Any:
    if isinstance(value, dict):
        return {name: without(fields, item) for name, item in value.items() if name not in fields}
    if isinstance(value, list):
        return [without(fields, item) for item in value]
    return value


def differences(old: Any, new: Any, path: str = "") -> Iterator[str]:
    """Describes each value of `old` that `new` lacks or changes. `new` may have further fields."""
    if isinstance(old, dict) and isinstance(new, dict) and ("Error" in old) == ("Error" in new):
        for name, value in old.items():
            if name in new:
                yield from differences(value, new[name], f"{path}.{name}")
            else:
                yield f"{path}.{name} is missing"
    elif isinstance(old, list) and isinstance(new, list) and len(old) == len(new):
        for index, (old_item, new_item) in enumerate(zip(old, new, strict=True)):
            yield from differences(old_item, new_item, f"{path}[{index}]")
    elif old != new:
        yield f"{path} was {old!r}, and is {new!r}"


def save_calls(path: Path, calls: list[Call]) -> None:
    path.write_text("".join(json.dumps(dataclasses.asdict(call)) + "\n" for call in calls))


def with_current_names(call: Call) -> Call:
    """Returns a recorded call as this version spells it."""
    if call.arguments[:2] in (["key", "describe"], ["file", "inspect"], ["snapshot", "inspect"]):
        call.arguments[1] = "show"
    if call.arguments[:2] == ["key", "replication"]:
        for region in call.response.get("Regions", []):
            if "BeingMade" in region:
                former = region.pop("BeingMade")
                assert region.setdefault("Creating", former) == former
    return call


def load_calls(path: Path) -> list[Call]:
    """Earlier versions claimed of each gap in the usage that the trail has its calls."""
    text = path.read_text().replace("The audit trail has them", "A search of the audit trail shows which were recorded")
    return [with_current_names(Call(**json.loads(line))) for line in text.splitlines()]
