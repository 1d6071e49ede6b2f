"""The production Region of a walk. It is founded and restored with the commands of the manual."""

import os
import shutil
from pathlib import Path
from typing import Any

from manual_walk_machine import HOME
from manual_walk_shell import Shell
from manual_walk_sources import blocks, of_page
from processes import Process, probe
from support import ACCOUNT, OTHER_REGION, REGION, wait_until

STORE = f"/var/backups/keyward/{REGION}"
# The operator keeps only the newest one.
RECOVERY_KEY = "/media/recovery.key"
AWS_URL = "https://kms-1.example.com:7443"
CONFIGURATION = """
[node]
region = "{region}"
listen = "{listen}"
advertise = "{address}"
data = "{machine}/var/lib/keyward"
drain_seconds = 0
[tls]
certificate = "{machine}/etc/keyward/node.pem"
private_key = "{machine}/etc/keyward/node.key"
authority = "{machine}/etc/keyward/ca.pem"
names = ["kms.example.com"]
[aws]
listen = "{ip}:7443"
[kmip]
listen = "{ip}:5696"
[key_stores]
allowed_modules = ["/usr/lib/softhsm/libsofthsm2.so"]
[observe]
listen = "{observe}"
"""


def documented(page: str, words: str) -> str:
    """Returns the first statement of a page that has these words."""
    return next(it for it in of_page(f"operate/{page}.md") if words in it)


class Node:
    """The first node has the machine's own /etc and /var/lib. Each other one has these below its `machine`."""

    def __init__(self, region: str, address: str, ip: str, machine: str) -> None:
        self.address, self.log, self.process = address, Path(f"/{address}.log"), None
        self.files, self.data = Path(f"{machine}/etc/keyward"), Path(f"{machine}/var/lib/keyward")
        self.config = self.files / "keyward.toml"
        self.observe = f"{ip if machine else '127.0.0.1'}:7200"
        places = {"listen": f"{ip}:{address.split(':')[1]}", "observe": self.observe, "machine": machine, "ip": ip}
        self.sections = CONFIGURATION.format(region=region, address=address, **places)

    def configure(self, more: str) -> None:
        self.files.mkdir(parents=True, exist_ok=True)
        self.config.write_text(self.sections + more)

    def start(self) -> None:
        self.process = Process(["keyward", "server", "--config", self.config], self.log, "a")

    def runs(self) -> bool:
        return bool(self.process and self.process.poll() is None)

    def kill(self) -> None:
        if self.process:
            self.process.kill()

    def lose(self) -> None:
        """Leaves only the configuration, which the manual wants put in place on a new machine."""
        self.kill()
        config = self.config.read_text()
        for directory in [self.files, *self.data.parent.glob("keyward*")]:
            shutil.rmtree(directory)
        self.files.mkdir()
        self.config.write_text(config)

    def readiness(self) -> str:
        self.process.assert_runs()
        return probe(self.observe, "/readyz")[1]

    def until_ready(self, shell: Shell, unlock: str) -> None:
        """A node that is alone stays locked, and needs the command `unlock`."""
        if unlock:
            wait_until(lambda: (text := self.readiness()) == "ready\n" or "to unlock it" in text)
            shell(unlock)
        wait_until(lambda: self.readiness() == "ready\n")


def start_job(shell: Shell, store: str, certificate: str, key: str) -> Process:
    variables = {name: shell.variables[name] for name in ["KEYWARD_ENDPOINTS", "KEYWARD_CA"]}
    variables |= {"KEYWARD_CERT": certificate, "KEYWARD_KEY": key, "KEYWARD_BACKUP_STORE": store}
    log = Path(f"/job-{Path(store).name}.log")
    job = Process(["keyward", "backup", "run", "--follow"], log, env=os.environ | variables, cwd=shell.directory)
    # The job reports on its first run when that has ended.
    job.wait_until(lambda: "AuditRecords" in job.output() and shell.works("keyward backup status"))
    return job


class Region:
    """Three nodes that unlock each other, a recovery key, and a backup job. `shell` is the operator's."""

    def __init__(self) -> None:
        self.shell = shell = Shell(HOME)
        self.nodes = [
            Node(REGION, f"kms-{it}.example.com:7100", f"127.0.0.1{it}", f"/kms-{it}" * (it > 1)) for it in (1, 2, 3)
        ]
        shell(documented("bootstrap", "cluster prepare"))
        shell("cp -p region/{bootstrap.secret,operator.pub,backup.pub,recovery.key.pub} /etc/keyward")
        for node in self.nodes:
            node.configure(blocks("operate/bootstrap.md", "toml")[0])
            node.start()
        shell(documented("bootstrap", "cluster found"))
        shell(documented("bootstrap", "cluster claim"))
        shell("keyward cluster claim --secret-file region/bootstrap.secret --key region/backup.key --out job")
        wait_until(lambda: all(node.readiness() == "ready\n" for node in self.nodes))
        self.job = start_job(shell, STORE, "job/certificate.pem", "region/backup.key")
        shell(f"install -m 600 region/recovery.key {RECOVERY_KEY}")

    def replace_job(self) -> None:
        """Starts the job with the files of the front's kit."""
        self.job.kill()
        self.shell("keyward setup install region/kits/front.kit --into /front")
        files = "/front/var/lib/keyward-backup"
        self.job = start_job(self.shell, STORE, f"{files}/backup.pem", f"{files}/backup.key")

    def set_new_recovery_key(self) -> None:
        self.shell(f'keyward cluster ca --out "$KEYWARD_CA"; rm {RECOVERY_KEY}')
        self.shell(f"keyward recovery-key create {RECOVERY_KEY}; keyward recovery-key set {RECOVERY_KEY}.pub")

    def until_stored(self) -> None:
        """The rule covers key material. The job stores other changes, such as a revocation, a moment later."""
        self.job.wait_until(lambda: self.shell.json("backup status || true")["UnstoredChanges"] == 0)

    def stop(self) -> None:
        for node in self.nodes:
            node.kill()

    def start(self, *nodes: Node) -> None:
        for node in nodes:
            node.start()
        for node in nodes:
            is_alone = not any(it.runs() for it in self.nodes if it is not node)
            node.until_ready(self.shell, f"cd /media; {documented('roots', 'root unlock')}" * is_alone)

    def members(self) -> dict[str, Any]:
        return {it["Address"]: it for it in self.shell.json("cluster status")["Nodes"]}

    def refill(self) -> None:
        """Puts a new node in the place of each one that is no longer a member."""
        for node in [it for it in self.nodes if it.address not in self.members()]:
            node.lose()
            self.shell("(umask 077; keyward cluster invite > /etc/keyward/invitation)")
            self.start(node)
        wait_until(lambda: all(it["Role"] == "voter" and it["Up"] for it in self.members().values()))

    def destroy(self) -> None:
        """Leaves the store and the recovery key."""
        self.job.kill()
        self.stop()
        for node in self.nodes:
            node.lose()

    def restore(self) -> None:
        command = documented("restore", "backup restore").replace("kms-1:7100", self.nodes[0].address)
        self.shell(f"cd /media; {command}")
        self.start(self.nodes[0])


class OtherRegion:
    """A production Region of one node, for the examples that need two. It has added its half of the link."""

    def __init__(self, first: Region) -> None:
        self.shell = shell = Shell(Path("/home/other"))
        self.node = node = Node(OTHER_REGION, "us-1:7100", "127.0.0.21", "/us-1")
        node.configure('[root]\nprovider = "peers"\n')
        shell(
            f"keyward cluster init --region {OTHER_REGION} --config {node.config} --operator-out . --recovery-key recovery.key\n"
            f"KEYWARD_ENDPOINTS={node.address} KEYWARD_CA={node.files}/ca.pem\n"
            "KEYWARD_OPERATOR_CERT=$PWD/operator.pem KEYWARD_OPERATOR_KEY=$PWD/operator.key"
        )
        node.start()
        node.until_ready(shell, f"keyward root unlock {node.address} --recovery-key recovery.key")
        shell(f"keyward principal create arn:aws:iam::{ACCOUNT}:user/other-backup --kind backup --out job")
        start_job(shell, f"/var/backups/keyward/{OTHER_REGION}", "job.pem", "job.key")
        shell(f"keyward region peer-bundle > {HOME}/{OTHER_REGION}.bundle")
        first.shell(f"keyward region peer-bundle > {shell.directory}/first.bundle")
        shell(f"keyward region add first.bundle --accounts {ACCOUNT}")
