"""Rehearsals (docs/operate/backups.md), beside a Region that has a link, a custom key store and an issuer."""

import concurrent.futures
import contextlib
import hashlib
import json
import os
import pathlib
import re
import select
import shutil
import signal
import socket
import subprocess
import tempfile
import time

import boto3
import grpc
import pytest
import stubs
from backup_support import Job
from issuer import AUDIENCE, Issuer
from parity.specs import SPECS_AND_USAGES
from processes import Process
from support import ACCOUNT, OTHER_REGION, PORTS, REGION, ROOT, TIMEOUT_SECONDS, Regions, reserve_ports, run, wait_until
from web_identity_support import exchange, web_trust
from xks_proxy import XksProxy, dev_options

PAGES = {"docs/operate/backups.md": "## Rehearse a restore", "docs/reference/backups.md": "### A rehearsal by hand"}
PLAINTEXT = b"the quarterly report"
REJECTED = 3
# Longer than the 2 s between two messages of a restored node.
QUIET_SECONDS = 3
REFUSAL = "this Region is a rehearsal"
snapshot_messages, snapshot_services = grpc.protos_and_services("keyward/v1/snapshot.proto")


def aws_client(service, env):
    keys = env["AWS_ACCESS_KEY_ID"], env["AWS_SECRET_ACCESS_KEY"]
    return boto3.Session(*keys, region_name=REGION).client(service, endpoint_url=env["AWS_ENDPOINT_URL_KMS"])


def digests(*paths):
    files = [file for path in paths for file in [path, *path.rglob("*")]]
    return {file: (file.stat().st_mtime_ns, file.is_file() and file.read_bytes()) for file in files}


class Site:
    """The real Region, and a backup of it with every kind of key."""

    def __init__(self, regions, proxy, issuer, directory):
        self.regions, self.proxy, self.issuer, self.directory = regions, proxy, issuer, directory
        self.binary, self.kms = regions.binary, aws_client("kms", regions.env[REGION])
        self.config = next((regions.data / REGION).glob("*/keyward.toml"))
        self.key = directory / "recovery.key"
        regions.keyward("recovery-key", "create", self.key)
        regions.keyward("recovery-key", "set", f"{self.key}.pub")
        run(self.binary, "recovery-key", "create", directory / "wrong.key", env={})
        self.job = Job(regions, directory)
        self.job("run", "--to", directory / "no-keys")
        self.untested = {self.new_key("--external")}
        self.job("run", "--to", directory / "no-materials")
        self.create_keys()
        self.add_issuer()
        self.job("run")

    def new_key(self, *options):
        return json.loads(self.regions.keyward("key", "create", *options, "--output", "json"))["Arn"]

    def create_keys(self):
        kms, keyward, directory = self.kms, self.regions.keyward, self.directory
        for spec, usage in SPECS_AND_USAGES:
            self.new_key("--spec", spec, "--usage", usage)
        rotated, disabled, doomed, denied = (self.new_key() for _ in range(4))
        shared, imported, emptied = self.new_key("--multi-region"), *(self.new_key("--external") for _ in range(2))
        keyward("key", "replicate", shared, OTHER_REGION)
        (directory / "report.pdf").write_bytes(PLAINTEXT)
        keyward("file", "encrypt", "--key-id", shared, directory / "report.pdf")
        self.blob = kms.encrypt(KeyId=rotated, Plaintext=PLAINTEXT)["CiphertextBlob"]
        kms.rotate_key_on_demand(KeyId=rotated)
        wait_until(lambda: kms.list_key_rotations(KeyId=rotated)["Rotations"])
        kms.disable_key(KeyId=disabled)
        kms.schedule_key_deletion(KeyId=doomed)
        nobody = {"Statement": [{"Effect": "Deny", "Principal": "*", "Action": "kms:*", "Resource": "*"}]}
        kms.put_key_policy(KeyId=denied, Policy=json.dumps(nobody), BypassPolicyLockoutSafetyCheck=True)
        for key in imported, emptied:
            (directory / "material").write_bytes(os.urandom(32))
            keyward("key", "import", key, directory / "material", "--encoding", "raw")
        kms.delete_imported_key_material(KeyId=emptied)
        self.store = kms.create_custom_key_store(CustomKeyStoreName="vault", **self.proxy.store_parameters())
        self.store = self.store["CustomKeyStoreId"]
        kms.connect_custom_key_store(CustomKeyStoreId=self.store)
        wait_until(lambda: kms.describe_custom_key_stores()["CustomKeyStores"][0]["ConnectionState"] == "CONNECTED")
        self.untested |= {emptied, self.new_key("--key-store", self.store, "--xks-key-id", self.proxy.add_key())}
        self.keys = len(SPECS_AND_USAGES) + 6 + len(self.untested)
        self.materials = self.keys - len(self.untested) + 1

    def add_issuer(self):
        issuer = self.issuer
        self.regions.keyward(
            "oidc-provider", "create", issuer.url, "--client-id", AUDIENCE, "--ca-file", issuer.ca_file
        )
        trust = web_trust(issuer.provider_arn(ACCOUNT), StringEquals={f"{issuer.name}:sub": "workload"})
        iam = aws_client("iam", self.regions.env[REGION])
        self.role = iam.create_role(RoleName="workload", AssumeRolePolicyDocument=trust)["Role"]["Arn"]
        port = int(self.regions.env[REGION]["AWS_ENDPOINT_URL_KMS"].rsplit(":", 1)[1])
        assert exchange(port, self.role, issuer.token()).status == 200

    def assert_serves(self):
        assert self.kms.decrypt(CiphertextBlob=self.blob)["Plaintext"] == PLAINTEXT
        assert not json.loads(self.regions.keyward("cluster", "status", "--check", "--output", "json"))["Rehearsal"]


@pytest.fixture(scope="module")
def site(binary, module_directory):
    directory = module_directory("site")
    options = [*dev_options(), "--allow-issuers", "127.0.0.1"]
    with XksProxy() as proxy, Issuer(directory) as issuer, Regions(binary, *options) as regions:
        yield Site(regions, proxy, issuer, directory)


class Rehearsals:
    """Runs `keyward backup rehearse`, without the credentials of any Region."""

    def __init__(self, site, memory, stack):
        self.site, self.memory, self.stack = site, memory, stack
        self.env = {"KEYWARD_BACKUP_STORE": str(site.job.store), "XDG_RUNTIME_DIR": str(memory)}

    def start(self, *options, **env):
        command = [self.site.binary, "backup", "rehearse", *map(str, options)]
        pipes = dict.fromkeys(["stdin", "stdout", "stderr"], subprocess.PIPE)
        process = self.stack.enter_context(subprocess.Popen(command, env=self.env | env, text=True, **pipes))
        self.stack.callback(process.kill)
        return process

    def __call__(self, *options, status=0, **env):
        """Returns the report and the error."""
        process = self.start(*options, "--output", "json", **env)
        report, error = process.communicate(timeout=TIMEOUT_SECONDS)
        assert process.returncode == status, report + error
        return report and json.loads(report), error

    def start_waiting(self):
        """Starts a run whose restore waits for the recovery key. Returns it, and a handle of its child."""
        process = self.start("--recovery-key", "-", "--output", "json")
        children = pathlib.Path(f"/proc/{process.pid}/task/{process.pid}/children")
        child = os.pidfd_open(int(wait_until(children.read_text)))
        self.stack.callback(os.close, child)
        return process, child

    def copies(self):
        return list(self.memory.glob("*/*"))


@pytest.fixture
def rehearse(site):
    with contextlib.ExitStack() as stack:
        memory = stack.enter_context(tempfile.TemporaryDirectory(dir="/dev/shm"))
        rehearsals = Rehearsals(site, pathlib.Path(memory), stack)
        yield rehearsals
        assert rehearsals.copies() == []


def has_ended(process_handle):
    return bool(select.select([process_handle], [], [], TIMEOUT_SECONDS)[0])


class Copy:
    """A rehearsal that was restored by hand."""

    def __init__(self, site, directory, base):
        self.binary, self.directory, self.config = site.binary, directory, directory / "keyward.toml"
        address, self.aws_port = f"127.0.0.1:{base + 1}", base + 2
        site.job("fetch", "--snapshot", directory / "snapshot")
        options = ["--config", self.config, "--data", directory / "data", "--operator-out", directory]
        options += ["--address", address, "--listen", address, "--aws", f"127.0.0.1:{self.aws_port}"]
        restore = ["snapshot", "restore", directory / "snapshot", "--rehearsal", "--recovery-key", site.key]
        run(self.binary, *restore, *options, env={})
        self.env = {
            "KEYWARD_ENDPOINTS": address,
            "KEYWARD_CA": str(directory / "ca.pem"),
            "KEYWARD_OPERATOR_CERT": str(directory / "operator.pem"),
            "KEYWARD_OPERATOR_KEY": str(directory / "operator.key"),
        }

    @contextlib.contextmanager
    def running(self):
        # These settings would allow the proxy and the issuer.
        env = {"KEYWARD_AWS_TLS": "false", "KEYWARD_WEB_IDENTITY_ALLOWED_ADDRESSES": "127.0.0.1"}
        env["KEYWARD_KEY_STORES_ALLOWED_ADDRESSES"] = "127.0.0.1"
        command, log = [self.binary, "server", "--config", self.config], self.directory / "log"
        with Process(command, log, env=env) as node:
            node.wait_until(lambda: self.call("cluster", "status", "--check").returncode == 0)
            yield self

    def call(self, *arguments, **env):
        command = [self.binary, *map(str, arguments)]
        options = {"capture_output": True, "text": True, "timeout": TIMEOUT_SECONDS, "cwd": self.directory}
        return subprocess.run(command, env=self.env | env, check=False, **options)

    def json(self, *arguments):
        result = self.call(*arguments, "--output", "json", "--timeout", "60")
        assert result.returncode == 0, result.stderr
        return json.loads(result.stdout)

    def new_kms_client(self):
        arn = f"arn:aws:iam::{ACCOUNT}:user/tester"
        self.json("principal", "create", arn, "--kind", "user", "--kind", "administrator", "--out", "tester")
        key = self.json("access-key", "create", arn)
        env = {"AWS_ACCESS_KEY_ID": key["AccessKeyId"], "AWS_SECRET_ACCESS_KEY": key["SecretAccessKey"]}
        return aws_client("kms", env | {"AWS_ENDPOINT_URL_KMS": f"http://127.0.0.1:{self.aws_port}"})


@pytest.fixture
def copy(site, tmp_path):
    with reserve_ports() as reserved:
        yield Copy(site, tmp_path, reserved.getsockname()[1])


def test_every_material_is_used_twice_beside_the_running_region_and_nothing_changes(site, rehearse):
    node = site.config.parent
    files = [site.job.store, site.config, *node.rglob("root*")]
    assert {"root.key", "roots.toml"} <= {file.name for file in files}
    before = digests(*files)
    # The variables of a real node must not lead a rehearsal to its data.
    real = {"KEYWARD_DATA": str(node / "data"), "KEYWARD_CONFIG": str(site.config), **site.regions.env[REGION]}
    for opener, env in [("--config", site.config), {}], [("--recovery-key", site.key), real]:
        report, errors = rehearse(*opener, "--max-age", "1d", **env)
        assert (report["Passed"], report["Failed"], report["Problems"], errors) == (True, [], [], "")
        assert (report["Keys"], report["MaterialsPassed"]) == (site.keys, site.materials)
        assert report["Snapshot"].endswith(site.job.snapshots()[-1])
        assert {finding["KeyArn"] for finding in report["Untested"]} == site.untested
        assert sum(site.store in finding["Reason"] for finding in report["Untested"]) == 1
        assert rehearse.copies() == []
    assert digests(*files) == before
    site.assert_serves()


def test_the_table_lists_what_is_untested(site, rehearse):
    table = rehearse.start("--config", site.config).communicate(timeout=TIMEOUT_SECONDS)[0]
    assert re.search(r"^Passed +true$", table, re.MULTILINE)
    assert set(re.findall(r"^arn:\S+", table.split("Untested:")[1], re.MULTILINE)) == site.untested


def test_an_old_snapshot_and_one_without_a_usable_material_do_not_pass(site, rehearse):
    report, error = rehearse("--config", site.config, "--max-age", "1ms", status=1)
    assert (report["Passed"], report["MaterialsPassed"]) == (False, site.materials) and "--max-age" in error
    report, error = rehearse("--config", site.config, "--from", site.directory / "no-materials", status=1)
    assert (report["Passed"], report["Keys"]) == (False, 1) and "no key material could be tested" in error
    report, _ = rehearse("--config", site.config, "--from", site.directory / "no-keys")
    assert report["Keys"] == 0 and "has no key" in report["Warnings"][0]


def test_several_sources_are_merged_as_in_a_restore(site, rehearse, tmp_path):
    site.job("fetch", "--from", site.directory / "no-keys", "--snapshot", tmp_path / "early")
    for first in [site.directory / "no-keys", tmp_path / "early"]:
        sources = ["--recovery-key", site.key, "--from", first, "--from", site.job.store]
        report, _ = rehearse(*sources)
        assert (report["Passed"], report["MaterialsPassed"]) == (True, site.materials)
    assert "one snapshot alone" in rehearse(*sources, "--name", "any", status=2)[1]


def test_a_wrong_key_and_the_root_of_another_region_fail(site, rehearse):
    other = next((site.regions.data / OTHER_REGION).glob("*/keyward.toml"))
    for opener in ("--recovery-key", site.directory / "wrong.key"), ("--config", other):
        report, error = rehearse(*opener, status=1)
        assert not report and "does not restore" in json.loads(error)["Error"]["Message"]
        assert rehearse.copies() == []


def test_a_damaged_snapshot_fails_although_an_older_one_works(site, rehearse, tmp_path):
    store = shutil.copytree(site.job.store, tmp_path / "store")
    older = shutil.copy(next((site.directory / "no-keys/snapshots").iterdir()), store / "snapshots")
    newest = store / "snapshots" / site.job.snapshots()[-1]
    content = bytearray(newest.read_bytes())
    content[len(content) // 2] ^= 1
    newest.write_bytes(content)
    report, error = rehearse("--config", site.config, "--from", store, status=1)
    assert not report and newest.name in error
    assert rehearse("--config", site.config, "--from", store, "--name", os.path.basename(older))[0]["Passed"]
    assert "no snapshot" in rehearse("--config", site.config, "--from", tmp_path, status=1)[1]


def test_the_root_is_only_written_to_a_private_directory_in_memory(site, rehearse):
    assert "not in memory" in rehearse("--config", site.config, "--work-dir", "/proc", status=2)[1]
    parent = rehearse.memory / f"keyward-rehearsals-{os.geteuid()}"
    parent.mkdir()
    parent.chmod(0o755)
    assert "not a private directory" in rehearse("--config", site.config, status=1)[1]


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
def test_a_signal_stops_the_restore_or_the_node_and_removes_the_copy(site, rehearse, number):
    process, child = rehearse.start_waiting()
    [directory] = rehearse.copies()
    assert directory.stat().st_mode & 0o777 == 0o700
    process.send_signal(number)
    assert process.wait(TIMEOUT_SECONDS) == 128 + number
    assert has_ended(child) and rehearse.copies() == []

    process = rehearse.start("--config", site.config)
    assert any(line.startswith("Starting the node") for line in process.stderr)
    process.send_signal(number)
    # On a busy machine, the run can end before the signal arrives.
    assert process.wait(TIMEOUT_SECONDS) in (128 + number, 0)


def test_a_run_removes_the_copy_of_a_killed_one_and_leaves_a_running_one_alone(site, rehearse):
    (running, _), (killed, child) = rehearse.start_waiting(), rehearse.start_waiting()
    killed.kill()
    killed.wait()
    assert has_ended(child) and len(rehearse.copies()) == 2
    assert rehearse("--config", site.config)[0]["RemovedLeftovers"] == 1
    assert len(rehearse.copies()) == 1
    with concurrent.futures.ThreadPoolExecutor() as pool:
        other = pool.submit(rehearse, "--config", site.config)
        report, error = running.communicate(site.key.read_text(), TIMEOUT_SECONDS)
        assert running.returncode == 0, error
        assert json.loads(report)["MaterialsPassed"] == other.result()[0]["MaterialsPassed"] == site.materials


@pytest.mark.skipif(os.geteuid() != 0, reason="a network namespace needs root")
def test_a_rehearsal_serves_only_on_loopback(copy):
    # In a namespace of its own, the wildcard address opens no port of this machine.
    isolated = ["unshare", "--net", "sh", "-c", 'ip link set lo up && exec "$@"', "sh"]
    for section in "node", "aws", "observe":
        env = {"PATH": os.environ["PATH"], f"KEYWARD_{section.upper()}_LISTEN": f"0.0.0.0:{copy.aws_port + 1}"}
        command = [*isolated, copy.binary, "server", "--config", copy.config]
        result = subprocess.run(command, env=env, capture_output=True, text=True, timeout=TIMEOUT_SECONDS, check=False)
        assert result.returncode == 1 and f"only on loopback, but {section}.listen is" in result.stderr, result.stderr


def test_a_rehearsal_says_what_it_is_and_lets_nothing_out(site, copy):
    bundle = copy.directory / "bundle"
    bundle.write_text(site.regions.keyward("region", "peer-bundle", region=OTHER_REGION))
    store = {path: content for path, (_, content) in digests(site.job.store).items()}
    with copy.running():
        assert copy.json("cluster", "status")["Rehearsal"]
        assert "This is a rehearsal" in copy.call("cluster", "status").stdout
        assert re.search("^warning +rehearsal", copy.call("diagnose").stdout, re.MULTILINE)
        node = copy.json("cluster", "status")["Nodes"][0]["Node"]
        for command in [
            ["cluster", "invite"],
            ["cluster", "add", node + 1, f"127.0.0.1:{copy.aws_port + 1}"],
            ["region", "peer-bundle"],
            ["region", "add", bundle, "--accounts", ACCOUNT],
            ["root", "add", node, "file", "--path", copy.directory / "second.key"],
            ["snapshot", "save", "saved"],
            ["recovery-key", "set", f"{site.directory}/wrong.key.pub"],
            ["backup", "run", "--to", site.job.store],
        ]:
            result = copy.call(*command)
            assert result.returncode == REJECTED and REFUSAL in result.stderr, (command, result.stderr)
    assert {path: content for path, (_, content) in digests(site.job.store).items()} == store
    assert not any((copy.directory / name).exists() for name in ["saved", "second.key"])


def test_neither_region_accepts_the_credentials_of_the_other(site, copy):
    real = site.regions.env[REGION]
    operator = {name: real[name] for name in ["KEYWARD_OPERATOR_CERT", "KEYWARD_OPERATOR_KEY"]}
    address = {name: real[name] for name in ["KEYWARD_ENDPOINTS", "KEYWARD_CA"]}
    with copy.running():
        assert copy.call("principal", "list").returncode == 0
        assert copy.call("principal", "list", **operator, **address).returncode == 0
        for mixed in operator, address, {"KEYWARD_CA": real["KEYWARD_CA"]}:
            assert copy.call("principal", "list", "--timeout", "2", **mixed).returncode != 0
        kms = aws_client("kms", real | {"AWS_ENDPOINT_URL_KMS": f"http://127.0.0.1:{copy.aws_port}"})
        with pytest.raises(kms.exceptions.ClientError, match="UnrecognizedClient"):
            kms.decrypt(CiphertextBlob=site.blob)
        assert copy.new_kms_client().decrypt(CiphertextBlob=site.blob)["Plaintext"] == PLAINTEXT
    site.assert_serves()


def test_the_real_region_does_not_use_keys_against_their_policies(site):
    credentials = ["KEYWARD_CA", "KEYWARD_OPERATOR_KEY", "KEYWARD_OPERATOR_CERT"]
    with stubs.channels(site.regions.env[REGION], credentials)[0] as channel:
        call = snapshot_services.SnapshotServiceStub(channel).TestKeyMaterials
        with pytest.raises(grpc.RpcError, match="only a rehearsal"):
            call(snapshot_messages.TestKeyMaterialsRequest(), timeout=TIMEOUT_SECONDS)


def test_the_commands_of_the_page_run_twice_and_leave_nothing_after_a_wrong_key(site, rehearse, tmp_path):
    sections = [(ROOT / page).read_text().split(heading)[1] for page, heading in PAGES.items()]
    blocks = [section.split("```sh\n")[1].split("```")[0] for section in sections]
    shutil.copy(site.directory / "report.pdf.kwd", tmp_path)
    env = {"PATH": f"{os.path.dirname(site.binary)}:{os.environ['PATH']}", **rehearse.env, **site.regions.env[REGION]}
    before = digests(site.job.store)

    def paste(block):
        with reserve_ports() as reserved:
            for old, new in {
                "/var/backups/keyward/eu-west-1": site.job.store,
                "/etc/keyward/keyward.toml": site.config,
                "/dev/shm": rehearse.memory,
                ":7900": f":{reserved.getsockname()[1] + 1}",
            }.items():
                block = block.replace(old, str(new))
            options = {"capture_output": True, "text": True, "timeout": TIMEOUT_SECONDS}
            return subprocess.run(["bash", "-c", block], cwd=tmp_path, env=env, check=False, **options)

    for key, works in (site.key, True), (site.directory / "wrong.key", False), (site.key, True):
        shutil.copy(key, tmp_path / "recovery.key")
        result = paste(blocks[-1])
        assert (result.returncode == 0) is works, result.stdout + result.stderr
        assert (hashlib.sha256(PLAINTEXT).hexdigest() in result.stdout) is works
        assert not list(rehearse.memory.iterdir())
    assert [paste(blocks[0]).returncode for _ in range(2)] == [0, 0]
    assert digests(site.job.store) == before
    site.assert_serves()


def test_many_keys_are_tested_in_pages_with_a_root_that_has_replaced_the_first(binary, rehearse, tmp_path):
    with Regions(binary, names=[REGION]) as regions:
        kms, keys = aws_client("kms", regions.env[REGION]), 1001
        with concurrent.futures.ThreadPoolExecutor(8) as pool:
            list(pool.map(lambda _: kms.create_key(), range(keys)))
        first = re.search(r"file:\w+", regions.keyward("root", "list"))[0]
        regions.keyward("root", "rotate", "1", first, "file", "--path", tmp_path / "second.key")
        job = Job(regions, tmp_path, needs_recovery_key=False)
        job.fails("run")
        report, _ = rehearse("--from", job.store, "--config", next((regions.data / REGION).glob("*/keyward.toml")))
    assert (report["Keys"], report["MaterialsPassed"]) == (keys, keys)
    assert "no recovery key" in report["Warnings"][0]


def test_a_rehearsal_contacts_no_node_link_key_store_or_issuer(site, rehearse, copy):
    """This test is the last, because listeners that count connections take the ports of both Regions."""
    site.regions._stop()
    base = site.regions._ports.getsockname()[1]
    with contextlib.ExitStack() as stack:
        ports = range(base + 1, base + PORTS)
        listeners = [stack.enter_context(socket.create_server(("127.0.0.1", port))) for port in ports]

        def contacts():
            return len(select.select(listeners, [], [], 0)[0]), site.proxy.connections, site.issuer.connections

        before = contacts()
        assert before[0] == 0 and all(before[1:])
        assert rehearse("--config", site.config)[0]["Passed"]
        with copy.running():
            kms = copy.new_kms_client()
            with pytest.raises(kms.exceptions.UnsupportedOperationException, match="contacts no custom key store"):
                kms.connect_custom_key_store(CustomKeyStoreId=site.store)
            shared = kms.create_key(MultiRegion=True)["KeyMetadata"]["KeyId"]
            with pytest.raises(kms.exceptions.UnsupportedOperationException, match="contacts no other Region"):
                kms.replicate_key(KeyId=shared, ReplicaRegion=OTHER_REGION)
            assert "contacts no issuer" in exchange(copy.aws_port, site.role, site.issuer.token()).members["Message"]
            time.sleep(QUIET_SECONDS)
        assert contacts() == before
        copy.call("cluster", "status", "--timeout", "1", **site.regions.env[REGION])
        assert contacts()[0] > 0, "the listeners notice a call to the real Region"
