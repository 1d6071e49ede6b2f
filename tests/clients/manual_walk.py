"""One walk of test_manual_walk.py. It runs on a machine of manual_walk_machine.py, and prints what is wrong."""

import json
import re
import shutil
import subprocess
import sys
from pathlib import Path

from manual_walk_expected import LEAVES_RISKS, refusal, why_not_run
from manual_walk_inputs import ALWAYS, FUNCTIONS, IAM, ONCE, with_values
from manual_walk_machine import HOME
from manual_walk_region import AWS_URL, RECOVERY_KEY, Node, OtherRegion, Region
from manual_walk_shell import Shell
from manual_walk_witness import Witness
from support import ACCOUNT, OTHER_REGION, REGION, wait_until

Result = subprocess.CompletedProcess[str]
NEEDS_OTHER_REGION = rf"keyward (region|key|tang) .*{OTHER_REGION}|region (add|promote)"
FOR_OTHER_REGION = rf"region (add {REGION}\.bundle|promote --lost {REGION})"


class Walk:
    """The reader types as the operator, and as a principal that may manage and use keys."""

    def __init__(self, name: str) -> None:
        self.name, self.region, self.other, self.is_linked = name, Region(), None, False
        self.stopped: list[Node] = []
        self.prepared: set[object] = set()
        self.problems: list[str] = []
        Path("/tmp/functions").write_text(FUNCTIONS)
        operator = self.region.shell
        self.witness = Witness(operator)
        operator(f"keyward principal create {IAM}:user/reader --kind administrator --kind user --out /tmp/reader")
        operator("keyward policy attach AdministratorAccess user/reader")
        key = operator.json(f"access-key create {IAM}:user/reader")
        self.shell = Shell(
            HOME,
            **operator.variables,
            KEYWARD_CERT="/tmp/reader.pem",
            KEYWARD_KEY="/tmp/reader.key",
            AWS_ACCESS_KEY_ID=key["AccessKeyId"],
            AWS_SECRET_ACCESS_KEY=key["SecretAccessKey"],
            AWS_DEFAULT_REGION=REGION,
            AWS_ENDPOINT_URL=AWS_URL,
            AWS_CA_BUNDLE=operator.variables["KEYWARD_CA"],
        )

    def type(self, statement: str) -> None:
        command = with_values(statement)
        self.prepare(command)
        result = self.run(command)
        words, output = refusal(self.name, statement), result.stdout[-1000:] + result.stderr
        if bool(result.returncode) != bool(words) or not re.search(words or "", output):
            expected = f"fail with '{words}'" if words else "succeed"
            self.problems.append(f"`{statement}` must {expected}, but has status {result.returncode}:\n{output}")
        if result.returncode == 0:
            self.follow_up(command)
        if self.region.nodes[0].runs():
            self.witness.look(again=bool(re.search("rotate|import", command)))

    def follow_up(self, command: str) -> None:
        """Does what the manual's text, or a command for another machine, does next."""
        if found := re.search(r"recovery-key set (\S+)\.pub(\S*)", command):
            self.shell(f"install -m 600 {found[1]}{found[2]} {RECOVERY_KEY}")
            self.witness.use_new_key()
        if command.endswith(f"region add {REGION}.bundle"):
            wait_until(lambda: self.shell.works("keyward secrets status"))
        if "--replace front" in command:
            self.region.replace_job()

    def prepare(self, command: str) -> None:
        if re.search(NEEDS_OTHER_REGION, command):
            self.other = self.other or OtherRegion(self.region)
            if not self.is_linked and f"region add {OTHER_REGION}" not in command:
                self.shell(f"keyward region add {OTHER_REGION}.bundle --accounts {ACCOUNT}")
                wait_until(
                    lambda: all(it.works("keyward region status --alarm 60") for it in [self.shell, self.other.shell])
                )
            self.is_linked = True
        if re.search(r"\$NODE|recover-operator|secrets replace$", command):
            self.region.refill()
            self.shell.variables["NODE"] = str(self.region.members()[self.region.nodes[2].address]["Node"])
        once = [it for it in ONCE if it not in self.prepared and re.search(it[0], command)]
        self.prepared.update(once)
        self.shell.variables["COMMAND"] = command
        for _, step in [*once, *(it for it in ALWAYS if re.search(it[0], command))]:
            step() if callable(step) else self.shell(f". /tmp/functions; {step}")
        if once or "$" in command:
            self.witness.look()

    def run(self, command: str) -> Result:
        """Runs a command where, and in the situation for which, the manual's text gives it."""
        first, *others = self.region.nodes
        if re.search(FOR_OTHER_REGION, command):
            self.other.shell(f"cp {HOME}/*.bundle .")
            return self.other.shell.type(command)
        if "region forget" in command:
            self.other.node.kill()
            wait_until(lambda: self.shell.works(f"keyward region promote --lost {OTHER_REGION}"))
        if "$NODE --lost" in command:
            others[1].kill()
            wait_until(lambda: not self.region.members()[others[1].address]["Up"])
        if "secrets replace" in command:
            return self.shell.confirm(command)
        if re.search(r"^mv .*/var/lib/keyward |(backup|snapshot) restore (?!.*--rehearsal)", command):
            return self.run_after_disaster(command)
        if not re.search(r"cluster (recover|resume|readdress)", command):
            return self.shell.type(command)
        self.region.until_stored()
        if "--lost" in command:
            for node in others:
                node.lose()
        first.kill()
        result = self.shell.type(command)
        self.region.start(first)
        self.witness.use_new_key()
        return result

    def run_after_disaster(self, command: str) -> Result:
        """If the command restores nothing, the nodes that it was to replace come back."""
        first = self.region.nodes[0]
        if first.runs():
            self.region.until_stored()
            self.stopped = [node for node in self.region.nodes if node.runs()]
            self.region.stop()
            for former in first.data.parent.glob("keyward.*"):
                shutil.rmtree(former)
        if command.startswith("mv "):
            return self.shell.type(command)
        if first.data.exists():
            first.data.rename(f"{first.data}.lost")
        result = self.shell.type(command)
        if result.returncode == 0 and "--dry-run" not in command:
            self.region.start(first)
        else:
            [disk] = first.data.parent.glob("keyward.*")
            disk.rename(first.data)
            self.region.start(*self.stopped)
        self.witness.use_new_key()
        return result

    def check_risks(self, may_have_some: bool) -> None:
        shell = self.region.shell
        risks = shell.json("risk list")["Risks"]
        if any(it["AcceptedBy"] or not it["Fault"] or not may_have_some for it in risks):
            self.problems.append(f"risks without a flag: {risks}")
        check = shell.type("keyward cluster status --check", KEYWARD_OUTPUT="json")
        named = set(re.findall(r"\brisk (?!accept|list)([a-z-]+)", " ".join(json.loads(check.stdout)["Reasons"])))
        if named != {it["Name"] for it in risks if it["Fault"]} or (named and check.returncode == 0):
            self.problems.append(f"`cluster status --check` disagrees with {risks}: {check.stderr}")
        if "no-recovery-key" in named:
            self.region.set_new_recovery_key()

    def check_keys(self) -> None:
        witness = self.witness
        witness.look(again=True)
        counted = int(re.search(r"  keys: (\d+)", self.region.shell("keyward cluster status"))[1])
        assert counted == len(witness.keys), f"the Region has {counted} keys, and the witness knows {len(witness.keys)}"
        self.problems += witness.exposed()
        before = witness.states()
        self.region.until_stored()
        # Only the backup rule gets this key into the store in time.
        witness.use_new_key()
        self.region.destroy()
        self.region.restore()
        self.problems += witness.lost(before) + witness.exposed()


def main() -> None:
    name, statements = json.load(sys.stdin)
    walk, statements = Walk(name), [it for it in statements if not why_not_run(it)]
    try:
        for statement in statements:
            walk.type(statement)
        walk.check_risks(may_have_some=any(re.search(LEAVES_RISKS, it) for it in statements))
        walk.check_keys()
    finally:
        print(*walk.problems, sep="\n")
    sys.exit(bool(walk.problems))


if __name__ == "__main__":
    main()
