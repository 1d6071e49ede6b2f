"""Writes docs/reference/grpc.md from the comments and the options in proto/."""

import re
from collections.abc import Iterator

import routes
import sources
from markup import page, prose, table
from pages import ROOT

INTRODUCTION = """
A node serves these RPCs on the address `node.listen`. The path of an RPC is `/keyward.v1.SERVICE/RPC`, and the file
of each service describes its messages. [Call Keyward over gRPC](../develop/grpc.md) has examples, and
[Errors](errors.md) has the status codes. If the response to an RPC that *changes* state is lost, the change may
have been made. An operation whose notes name no key states works in all of them.
"""
CALLERS = """
Each RPC declares who may call it, in an option that [options.proto](../../proto/keyward/options.proto) defines. The
server enforces these declarations, and the tables below show them:
"""
ACTIONS = """
`AccessService.CallAction` calls these actions by their name without the prefix. Policies name them with the prefix.
Operators may add the parameter `Account` to each of them.
"""
RPC = re.compile(r"((?:  //.*\n)*)  rpc (\w+)\(([^)]*)\)\s+returns\s+\(([^)]*)\) \{\s+option [^{]*\{([^}]*)\}")


def comment(lines: str) -> str:
    paragraphs = re.sub(r"(?m)^ *// ?", "", lines).split("\n\n")
    return "\n\n".join(map(prose, paragraphs))


def row(found: re.Match[str], callers: dict[str, list[str]]) -> tuple[str, ...]:
    options = dict(re.findall(r'(\w+): (\[[^\]]*\]|"?\w+"?)', found[5]))
    who = callers[options["access"]][0] + ", backup" * ("backup" in options)
    # A first line of a few words is the title of a group of RPCs.
    notes = [comment(re.sub(r"\A  //(?: [\w-]+,?){1,4}\.\n", "", found[1])).replace("\n\n", " ")]
    notes += [f"The {side} is a stream." for side, it in [("request", 3), ("response", 4)] if "stream " in found[it]]
    if "usage" in options:
        notes.append(f"Key usage: `{options['usage']}`.")
    if "states" in options:
        states = [state.title().replace("_", "") for state in re.findall(r"\w+", options["states"])]
        notes.append(f"Key states: {', '.join(states)}.")
    notes += ["Takes an alias."] * ("alias" in options) + ["Works across accounts."] * ("cross_account" in options)
    notes += ["Works on a node without a serving lease."] * ("without_lease" in options)
    # A Region below version 18 serves no operation.
    notes += [f"Needs Region version {options['since']}."] if int(options.get("since", 0)) > 18 else []
    return f"`{found[2]}`", who, "yes" * ("changes" in options), " ".join(filter(None, notes))


def services(callers: dict[str, list[str]]) -> Iterator[str]:
    files = sorted(ROOT.glob("proto/keyward/v1/*.proto"), key=lambda file: (file.stem != "kms", file.stem))
    for file in files:
        text = file.read_text()
        for own, name, body in re.findall(r"(?ms)((?:^//[^\n]*\n)*)^service (\w+) \{\n(.*?)^\}", text):
            yield f"## {name}"
            yield comment(own or text.partition("syntax =")[0])
            yield f"Messages: [{file.name}](../../{file.relative_to(ROOT).as_posix()})."
            yield table(["RPC", "who may call", "changes", "notes"], [row(it, callers) for it in RPC.finditer(body)])


def actions() -> Iterator[tuple[str, ...]]:
    entries = [entry.split(" ", 2)[1:] for entry in routes.entries(ROOT) if re.match(r"keyward \w+:", entry)]
    for name, rest in entries:
        if rest.startswith("needs ["):
            required = re.findall(r"\w+", rest)[1:]
            optional = [it for other, it in entries if other == name and it != rest and it not in required]
            yield f"`{name}`", ", ".join(required), ", ".join(optional)


def generate() -> dict[str, str]:
    enum = sources.block((ROOT / "proto/keyward/options.proto").read_text(), "enum Access")
    callers = sources.descriptions("callers", [*re.findall(r"(\w+) = \d", enum), "backup"])
    blocks = [
        *(INTRODUCTION, "## Who may call", CALLERS, table(["in the tables", "means"], callers.values())),
        *services(callers),
        *("## Actions", ACTIONS, table(["action", "required parameters", "optional parameters"], actions())),
    ]
    return {"grpc.md": page("gRPC API", "proto/ and crates/contract/api/src/actions/calls.rs", *blocks)}
