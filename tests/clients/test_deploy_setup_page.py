"""Runs the commands of docs/operate/setup.md and emergencies.md unchanged, on five machines with their names.

The machines are systemd-nspawn containers, on a bridge in a network namespace of its own. That needs root.
"""

import base64
import contextlib
import json
import os
import pathlib
import re
import shutil
import subprocess
import sys
from datetime import UTC, datetime

import containers
import pytest
from containers import Machine, unique_name
from support import ROOT, TIMEOUT_SECONDS, run, wait_until

pytestmark = pytest.mark.integration

PAGE = ROOT / "docs/operate/setup.md"
REPAIRS = ROOT / "docs/operate/emergencies.md"
OPERATOR, FRONT = "operator.example.com", "kms.example.com"
NODES = [f"kms-{number}.example.com" for number in (1, 2, 3)]
ADDRESSES = {name: f"10.0.0.{number}" for number, name in enumerate([FRONT, *NODES], 10)}
ADDRESSES = {OPERATOR: "10.0.0.20"} | ADDRESSES
HOSTS = "127.0.0.1 localhost\n" + "".join(f"{address} {name}\n" for name, address in ADDRESSES.items())
# The machines reach no mirror, so they already have what the page installs from Debian.
PACKAGES = f"{containers.DEBIAN_PACKAGES},apt,haproxy,prometheus,openssh-server,openssh-client"
DEGRADED = 5
VERIFY = f"rm -rf eu-west-1; scp -r {FRONT}:/var/backups/keyward/eu-west-1 .; keyward backup verify --from eu-west-1"
JOB_FILES = {"ca": "ca.pem", "cert": "backup.pem", "key": "backup.key"}
NEXT_STEP = "--- next step ---"
# Calls until its input ends, and repeats no call. It prints a line after the first round, and the count at the end.
CALLER = """
import select, sys, boto3, botocore.config
kms = boto3.client("kms", config=botocore.config.Config(retries={"total_max_attempts": 1}))
key, rounds = kms.create_key()["KeyMetadata"]["KeyId"], 0
while not select.select([sys.stdin], [], [], 0.05)[0]:
    blob = kms.encrypt(KeyId=key, Plaintext=b"secret")["CiphertextBlob"]
    assert kms.decrypt(CiphertextBlob=blob)["Plaintext"] == b"secret"
    rounds += 1
    if rounds == 1:
        print("calling", flush=True)
print(rounds)
"""


def commands(page):
    """Returns the commands under each heading of a page."""
    sections = re.findall(r"^#{1,3} (.*?)\n(.*?)(?=^###? |\Z)", page.read_text(), re.DOTALL | re.MULTILINE)
    return {
        title: "".join(re.findall(r"^```sh\n(.*?)^```", text, re.DOTALL | re.MULTILINE)) for title, text in sections
    }


class Site:
    """A network for the page's machines. Clients call from its bridge, as 10.0.0.1."""

    def __init__(self, directory, packages):
        self.directory, self.packages, self.namespace = directory, packages, unique_name()
        self.machines, self.stacks = {}, {}

    def __enter__(self):
        (self.directory / "hosts").write_text(HOSTS)
        with contextlib.ExitStack() as self.stack:
            run("ip", "netns", "add", self.namespace)
            self.stack.callback(run, "ip", "netns", "delete", self.namespace)
            self.ip("link add name switch up type bridge")
            self.ip("address add 10.0.0.1/24 dev switch")
            for name in ADDRESSES:
                self.boot(name)
            self.stack = self.stack.pop_all()
        return self

    def __exit__(self, *_):
        self.stack.close()

    def ip(self, command):
        run("ip", "-n", self.namespace, *command.split())

    def boot(self, name):
        """Adds a new machine, which the operator's reaches with ssh."""
        directory = self.directory / unique_name()
        directory.mkdir()
        stack = self.stacks[name] = self.stack.enter_context(contextlib.ExitStack())
        groups = stack.enter_context(ControlGroups())
        with groups.entered():
            machine = self.machines[name] = stack.enter_context(Machine(directory, self.packages, PACKAGES))
        self.ip(f"link add name {directory.name} up master switch type veth peer name eth0 netns {machine.init}")
        # A replacement has the same hardware address, so that no ARP cache is outdated.
        address = ADDRESSES[name]
        for command in [
            f"address add {address}/24 dev eth0",
            f"link set eth0 up address 02:00:00:00:00:{address[-2:]}",
        ]:
            run("nsenter", "--target", machine.init, "--net", "ip", *command.split())
        (machine.root / "etc/hosts").write_text(HOSTS)
        if name == FRONT:
            # The machines share this host's disk, but a store must not be on a node's.
            machine.run("mount -t tmpfs -o mode=755 store /var/backups")
        else:
            machine.run("systemctl disable --now haproxy prometheus")
        if name == OPERATOR:
            machine.run("ssh-keygen -q -t ed25519 -N '' -f .ssh/id_ed25519; cp /mnt/keyward_*.deb .")
            (machine.root / "root/.ssh/config").write_text("StrictHostKeyChecking accept-new\n")
        else:
            shutil.copy(
                self.machines[OPERATOR].root / "root/.ssh/id_ed25519.pub", machine.root / "root/.ssh/authorized_keys"
            )

    def replace(self, *names):
        """Destroys machines with their disks, and boots new ones."""
        for name in names:
            self.stacks[name].close()
        for name in names:
            self.boot(name)
            self.machines[OPERATOR].run(f"ssh-keygen -R {name}")

    def client(self, *command):
        """Returns a command that runs a program of this machine in the network, with the page's names."""
        hosts = ["sh", "-c", 'mount --bind "$0" /etc/hosts && exec "$@"', self.directory / "hosts"]
        return ["nsenter", f"--net=/run/netns/{self.namespace}", "unshare", "--mount", *hosts, *command]

    def get(self, url):
        """Returns the body of a successful response, or nothing."""
        command = self.client("curl", "--silent", "--fail", "--noproxy", "*", "--max-time", "10", url)
        return subprocess.run(command, check=False, capture_output=True, text=True).stdout

    def prometheus(self, path):
        return json.loads(wait_until(lambda: self.get(f"http://{FRONT}:9090/api/v1/{path}")))["data"]

    def operator(self, script):
        return self.machines[OPERATOR].run(f". region/env\n{script}")

    def status(self):
        """Returns the exit status of a check of the Region, through the shared name."""
        return self.machines[OPERATOR].shell(". region/env; keyward cluster status --check --voters 3").returncode

    def wait_for_balancer(self):
        """Waits until the Region is healthy, and HAProxy's last report of each node is that it is up."""

        def balanced():
            log = self.machines[FRONT].run("journalctl --unit haproxy --output cat")
            return "DOWN" not in dict(re.findall(r"Server keyward-aws/(\S+) is (UP|DOWN)", log)).values()

        wait_until(lambda: self.status() == 0 and balanced())

    def paste(self, title):
        """Runs a section of the repairs in an ordinary shell, which goes on after an error."""
        return self.machines[OPERATOR].shell(f"set +eu +o pipefail\n{commands(REPAIRS)[title]}")

    def repair(self, title):
        result = self.paste(title)
        assert result.returncode == 0, result.stdout + result.stderr
        self.wait_for_balancer()

    def members(self):
        nodes = json.loads(self.operator("keyward cluster status --output json"))["Nodes"]
        return [node["Node"] for node in nodes]

    def front(self, script):
        return self.machines[FRONT].run(script)

    def private_keys_in_the_region(self):
        find = "find /root /etc /var /tmp -name recovery.key -o -name operator.key"
        return "".join(self.machines[name].run(find) for name in [FRONT, *NODES])


class ControlGroups:
    """Control groups for one machine. In shared ones, the units of the same name on all machines would be one group."""

    def __enter__(self):
        name, self.own = unique_name(), []
        for line in pathlib.Path("/proc/self/cgroup").read_text().splitlines():
            _, controller, path = line.split(":", 2)
            for mount in {"name=systemd": ["systemd"], "": ["unified", ""]}.get(controller, []):
                if pathlib.Path("/sys/fs/cgroup", mount, "cgroup.procs").exists():
                    self.own.append(pathlib.Path("/sys/fs/cgroup", mount, path.lstrip("/")))
        self.new = [group / name for group in self.own]
        for group in self.new:
            group.mkdir()
        return self

    def __exit__(self, *_):
        for group in self.new:
            for directory, _, _ in os.walk(group, topdown=False):
                os.rmdir(directory)

    @contextlib.contextmanager
    def entered(self):
        """Processes that start meanwhile are in the groups."""
        try:
            for group in self.new:
                (group / "cgroup.procs").write_text(str(os.getpid()))
            yield
        finally:
            for group in self.own:
                (group / "cgroup.procs").write_text(str(os.getpid()))


@pytest.fixture(scope="module")
def site(binary, module_directory):
    packages = module_directory("packages")
    variables = {**os.environ, "DPKG_DEB_COMPRESSOR_LEVEL": "0"}
    run(ROOT / "deploy/package/deb.sh", pathlib.Path(binary).parent, packages, env=variables)
    with Site(module_directory("site"), packages) as site:
        yield site
    shutil.rmtree(packages)


def steps():
    found = {int(title[0]): script for title, script in commands(PAGE).items() if title[0].isdigit()}
    assert list(found) == [1, 2, 3, 4, 5, 6] and all(found.values())
    return found


@pytest.fixture(scope="module")
def printed(site):
    """Runs all steps in one shell, which ends at the first error. Returns the output of each step."""
    output = site.machines[OPERATOR].run(f"echo '{NEXT_STEP}'\n".join(steps().values()))
    return dict(zip(steps(), output.split(NEXT_STEP), strict=True))


@pytest.fixture(scope="module")
def application(site, printed):
    """The variables of step 6, and none of the developer's."""
    site.wait_for_balancer()
    access_key = dict(re.findall(r"^(AccessKeyId|SecretAccessKey)\s+(\S+)", printed[6], re.MULTILINE))
    return {
        "PATH": os.environ["PATH"],
        "AWS_CONFIG_FILE": os.devnull,
        "AWS_SHARED_CREDENTIALS_FILE": os.devnull,
        "AWS_EC2_METADATA_DISABLED": "true",
        "AWS_ACCESS_KEY_ID": access_key["AccessKeyId"],
        "AWS_SECRET_ACCESS_KEY": access_key["SecretAccessKey"],
        "AWS_CA_BUNDLE": str(site.machines[OPERATOR].root / "root/region/ca.pem"),
        **dict(re.findall(r"`(AWS_\w+)=(\S+)`", PAGE.read_text())),
    }


@pytest.fixture(scope="module")
def aws(site, application):
    def aws(*arguments):
        return json.loads(run(*site.client(sys.executable, "-m", "awscli", *arguments), env=application))

    return aws


def encrypt_with_new_key(aws, file):
    """Returns a function that tells whether the ciphertext still decrypts."""
    key = aws("kms", "create-key")["KeyMetadata"]["KeyId"]
    blob = aws("kms", "encrypt", "--key-id", key, "--plaintext", "secret")["CiphertextBlob"]
    file.write_bytes(base64.b64decode(blob))
    decrypt = ["kms", "decrypt", "--ciphertext-blob", f"fileb://{file}"]
    return lambda: base64.b64decode(aws(*decrypt)["Plaintext"]) == b"secret"


@pytest.fixture
def decrypts(aws, tmp_path):
    return encrypt_with_new_key(aws, tmp_path / "blob")


@pytest.fixture
def backups(site, printed):
    """Pauses the backup job, and returns a function that lists the files of the store."""
    site.front("systemctl stop keyward-backup-follow keyward-backup")
    yield lambda: site.front("find /var/backups/keyward -type f | sort")
    site.front("systemctl start keyward-backup-follow")
    site.operator("until keyward backup status; do sleep 1; done")


def findings(diagnosis):
    return re.findall(r"^(warning|problem|unknown) +(\S+)", diagnosis, re.MULTILINE)


def test_each_task_takes_few_commands():
    def count(script):
        return len(re.sub(r"(?s)<<'END'.*?END", "", script).splitlines())

    assert sum(count(script) for number, script in steps().items() if number < 6) <= 10
    repairs = commands(REPAIRS)
    assert count(repairs["One node is lost"]) <= 3 and count(repairs["All nodes are lost"]) <= 6


def test_the_nodes_start_at_boot_and_have_no_private_keys_of_others(site, printed):
    assert len(site.members()) == 3
    for name in NODES:
        node = site.machines[name]
        assert node.run("systemctl is-enabled keyward") == "enabled"
        assert node.run("cd /etc/keyward; echo *.key") == "node.key"
    assert site.private_keys_in_the_region() == ""


def test_the_backup_is_continuous_whole_and_opens_with_the_recovery_key(site, printed):
    assert site.front("systemctl is-active keyward-backup-follow") == "active"
    assert re.search(r"^RuleEnabled +true", site.operator("keyward backup status"), re.MULTILINE)
    verified = site.operator(VERIFY)
    assert re.findall(r"^node-(\d) +\d +intact", verified, re.MULTILINE) == ["1", "2", "3"]
    assert re.search(r"^Passed +true", printed[5], re.MULTILINE)


def test_diagnose_warns_only_of_the_single_operator(printed):
    assert findings(printed[5]) == [("warning", "operators")]


def test_the_page_can_be_pasted_again_and_restarts_nothing(site, printed):
    def processes():
        units = "haproxy prometheus keyward-backup-follow keyward"
        return [it.run(f"systemctl show --property MainPID {units}") for it in site.machines.values()]

    before = site.members(), processes()
    for _ in range(2):
        output = site.machines[OPERATOR].run("".join(steps()[number] for number in [1, 2, 3, 4, 5]))
        assert (site.members(), processes()) == before
    assert output.count("is up to date") == 4


def test_prometheus_has_three_targets_and_no_false_alert(site, printed):
    def health():
        return {
            target["labels"]["instance"]: target["health"] for target in site.prometheus("targets")["activeTargets"]
        }

    def rules():
        return [rule for group in site.prometheus("rules")["groups"] for rule in group["rules"]]

    wait_until(lambda: health() == {f"{name}:7200": "up" for name in NODES})
    scraped = datetime.now(UTC)
    wait_until(lambda: all(datetime.fromisoformat(rule["lastEvaluation"]) > scraped for rule in rules()))
    assert {rule["health"] for rule in rules()} == {"ok"}

    def has_only_true_alerts():
        # The machines are on this host's disk, which may really be low. Reserved blocks are no part of its size.
        disk = shutil.disk_usage(site.machines[OPERATOR].root)
        alerts = {alert["labels"]["alertname"] for alert in site.prometheus("alerts")["alerts"]}
        print("alerts:", alerts)
        return alerts == ({"KeywardDiskLow"} if disk.free < (disk.used + disk.free) / 10 else set())

    # An evaluation before the first scrape leaves pending alerts, until the next one.
    wait_until(has_only_true_alerts)


def test_the_aws_cli_needs_only_the_variables_of_the_page(aws, decrypts):
    assert aws("sts", "get-caller-identity")["Arn"] == "arn:aws:iam::111122223333:user/app"
    assert decrypts()


def test_no_call_fails_while_the_nodes_restart_one_by_one(site, application):
    site.wait_for_balancer()
    options = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE, "text": True}
    with subprocess.Popen(site.client(sys.executable, "-c", CALLER), env=application, **options) as caller:
        assert caller.stdout.readline() == "calling\n", caller.stderr.read()
        for name in NODES:
            site.machines[name].run("systemctl restart keyward")
            site.wait_for_balancer()
        rounds, errors = caller.communicate(timeout=TIMEOUT_SECONDS)
    assert caller.returncode == 0, errors
    assert int(rounds) > len(NODES)


def test_a_rehearsal_runs_on_a_node_under_its_unit(site, decrypts):
    node = site.machines[NODES[0]]
    site.front("systemctl start keyward-backup")
    site.operator(f"scp -3 -r {FRONT}:/var/backups/keyward/eu-west-1 {NODES[0]}:/var/backups/store")
    node.run("chown -R keyward /var/backups/store")
    node.run("echo KEYWARD_BACKUP_STORE=/var/backups/store >/etc/keyward-rehearsal.env")
    log = "journalctl --sync; journalctl --unit keyward-rehearsal --output cat"
    for _ in range(2):
        assert node.shell("systemctl start keyward-rehearsal").returncode == 0, node.run(log)
    assert len(re.findall(r"^MaterialsPassed +[1-9]", node.run(log), re.MULTILINE)) == 2
    node.run("test ! -e /run/keyward-rehearsal; systemctl enable --now keyward-rehearsal.timer")
    assert site.status() == 0 and decrypts()


def test_a_lost_operator_key_is_replaced_twice(site, decrypts):
    for _ in range(2):
        site.operator("rm $KEYWARD_OPERATOR_KEY")
        site.repair("No operator has a valid certificate")
        assert site.private_keys_in_the_region() == ""
    assert decrypts()


def test_a_backup_by_root_leaves_the_store_to_the_job(site, decrypts):
    files = " ".join(f"--{it} /var/lib/keyward-backup/{file}" for it, file in JOB_FILES.items())
    run_job = f"keyward backup run --to /var/backups/keyward/eu-west-1 --endpoint {FRONT}:7100 {files}"
    site.front(f"{run_job}; systemctl start keyward-backup")
    assert site.front("find /var/backups/keyward/eu-west-1 ! -user keyward-backup") == ""


def test_a_lost_node_is_replaced(site, decrypts):
    site.replace(NODES[1])
    wait_until(lambda: site.status() == DEGRADED)
    members = site.members()
    key = site.operator("echo $KEYWARD_OPERATOR_KEY")
    site.operator(f"keyward cluster prepare wrong; mv {key} right.key; mv wrong/operator.key {key}")
    result = site.paste("One node is lost")
    site.operator(f"mv right.key {key}")
    assert result.returncode != 0, result.stdout + result.stderr
    assert site.members() == members
    site.repair("One node is lost")
    assert decrypts()
    site.operator(VERIFY)
    assert findings(site.operator("keyward diagnose")) == [("warning", "operators")]


def test_the_backup_and_the_recovery_key_replace_all_nodes(site, aws, tmp_path):
    """The second time, the Region must also have the key that was made after the first."""
    checks = []
    for loss in ["first", "second"]:
        checks.append(encrypt_with_new_key(aws, tmp_path / loss))
        site.replace(*NODES)
        site.repair("All nodes are lost")
        assert all(decrypts() for decrypts in checks)
        site.operator(f"keyward diagnose; {VERIFY}")
        assert site.private_keys_in_the_region() == ""


@pytest.mark.parametrize("title", ["All nodes are lost", "One node is lost"])
def test_a_repair_that_is_pasted_again_leaves_the_working_region_alone(site, decrypts, backups, title):
    before = site.members(), backups()
    result = site.paste(title)
    assert result.returncode != 0, result.stdout + result.stderr
    assert (site.members(), backups()) == before
    assert site.private_keys_in_the_region() == ""
    site.wait_for_balancer()
    assert decrypts()


def test_a_restore_stops_at_a_failed_step_and_can_be_pasted_again(site, decrypts, backups):
    site.replace(*NODES)
    before = backups()
    site.operator("keyward cluster prepare other; mv region/recovery.key right.key; mv other/recovery.key region/")
    result = site.paste("All nodes are lost")
    site.operator("mv right.key region/recovery.key")
    assert result.returncode != 0, result.stdout + result.stderr
    assert backups() == before
    assert site.private_keys_in_the_region() == ""
    for name in NODES:
        site.machines[name].run("test ! -e /var/lib/keyward/state")

    site.front("systemctl start keyward-backup-follow")
    site.repair("All nodes are lost")
    assert decrypts()


def test_a_lost_front_is_replaced(site, aws, tmp_path):
    site.front("systemctl stop keyward-backup-follow")
    run("tar", "-cf", tmp_path / "kept.tar", "-C", f"/proc/{site.machines[FRONT].init}/root", "var/backups/keyward")
    site.replace(FRONT)
    run("tar", "-xf", tmp_path / "kept.tar", "-C", f"/proc/{site.machines[FRONT].init}/root")
    site.repair("The front is lost")
    assert encrypt_with_new_key(aws, tmp_path / "blob")()
