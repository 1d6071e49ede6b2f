"""`keyward dev up` as the image runs it, on a busy machine and over time; and what the binary needs without the sources."""

import contextlib
import glob
import json
import os
import shlex
import shutil
import subprocess
import tomllib
import urllib.request

import boto3
import pytest
import support
from botocore.config import Config
from botocore.exceptions import ClientError
from processes import Process
from support import REGION, ROOT, TIMEOUT_SECONDS, accepts_connections, reserve_ports, run, wait_until


class Dev:
    """A directory and ports for `keyward dev up`, and the processes that use them."""

    def __init__(self, binary, directory, base):
        self.binary, self.directory, self.base = binary, directory, base
        self.data, self.log = directory / "data", directory / "up.log"
        self.processes = []

    def spawn(self, *arguments, log=None):
        self.processes.append(Process([self.binary, *arguments], log or self.log))
        return self.processes[-1]

    def start(self, *options):
        return self.spawn("dev", "up", "--data", self.data, "--port-base", str(self.base), *options)

    def wait(self, process):
        process.wait_until(lambda: "Ctrl-C stops" in self.log.read_text())
        return process

    def up(self, *options):
        return self.wait(self.start(*options))

    def variables(self):
        lines = run(self.binary, "dev", "env", "--data", self.data).splitlines()
        return dict(shlex.split(line)[1].split("=", 1) for line in lines if line.startswith("export "))

    def keyward(self, *arguments):
        return run(self.binary, *arguments, env={**os.environ, **self.variables()})

    def fails(self, *arguments):
        result = subprocess.run(
            [self.binary, *arguments], check=False, capture_output=True, text=True, timeout=TIMEOUT_SECONDS
        )
        assert result.returncode != 0, result.stdout
        return result.stderr

    def up_fails(self, data, *options):
        return self.fails("dev", "up", "--data", data, "--port-base", str(self.base), *options)

    def block_first_start(self, node_directory):
        """Makes the supervisor wait when it opens the log of a node. Returns that pipe."""
        (self.data / node_directory).mkdir(parents=True)
        os.mkfifo(pipe := self.data / node_directory / "node.log")
        return pipe


@pytest.fixture
def dev(binary, tmp_path):
    with reserve_ports() as ports:
        dev = Dev(binary, tmp_path, ports.getsockname()[1])
        yield dev
        for process in dev.processes:
            process.terminate()
        for process in dev.processes:
            with contextlib.suppress(subprocess.TimeoutExpired):
                process.wait(TIMEOUT_SECONDS)
            process.kill()


def stop(process):
    process.terminate()
    assert process.wait(TIMEOUT_SECONDS) == 0


def client(port, service="kms", secret="test", **options):
    return boto3.client(
        service,
        endpoint_url=f"http://127.0.0.1:{port}",
        region_name=REGION,
        aws_access_key_id="test",
        aws_secret_access_key=secret,
        config=Config(retries={"max_attempts": 8, "mode": "standard"}),
        **options,
    )


def test_fixed_credentials_work_only_in_the_run_that_asks_for_them(dev):
    port, own_port = dev.base + 50, dev.base + 111
    up = dev.up("--listen", f"127.0.0.1:{port}", "--fixed-credentials")
    printed = dev.log.read_text()
    assert "WARNING: FOR DEVELOPMENT" in printed and "AWS_SECRET_ACCESS_KEY=test\n" in printed
    assert f"AWS_ENDPOINT_URL=http://127.0.0.1:{port}\n" in printed
    kms = client(port)
    blob = kms.encrypt(KeyId=kms.create_key()["KeyMetadata"]["KeyId"], Plaintext=b"secret")["CiphertextBlob"]
    assert kms.decrypt(CiphertextBlob=blob)["Plaintext"] == b"secret"
    assert client(port, "sts").get_caller_identity()["Arn"].endswith(":user/dev")
    with pytest.raises(ClientError, match="InvalidSignatureException"):
        client(port, secret="other").list_keys()
    with pytest.raises(ClientError, match="UnrecognizedClientException"):
        client(port, aws_session_token="token").list_keys()
    assert "192 h ahead" in run(dev.binary, "dev", "clock", "advance", "8d", "--data", dev.data)
    # They end with the stored access key for which they stand.
    dev.keyward("principal", "disable", "arn:aws:iam::111122223333:user/dev")
    with pytest.raises(ClientError):
        kms.list_keys()
    dev.keyward("principal", "enable", "arn:aws:iam::111122223333:user/dev")
    assert kms.list_keys()["Keys"]
    stop(up)

    config = dev.data / "node-1/keyward.toml"
    for start in [dev.up, lambda: dev.spawn("server", "--config", config)]:
        process = start()
        wait_until(lambda: accepts_connections(own_port))
        assert not accepts_connections(port)
        with pytest.raises(ClientError, match="UnrecognizedClientException"):
            client(own_port).list_keys()
        stop(process)
    assert tomllib.loads(config.read_text())["aws"] == {"listen": f"127.0.0.1:{own_port}", "tls": False}
    config.write_text(config.read_text().replace(f"127.0.0.1:{own_port}", f"0.0.0.0:{own_port}"))
    assert "only with TLS" in dev.fails("config", "check", "--config", config)


def test_a_region_without_options_has_faults(dev):
    dev.up()
    for _ in range(2):
        dev.keyward("dev", "fault", "--data", dev.data, "down", REGION)
        assert not accepts_connections(dev.base + 1)
        dev.keyward("dev", "fault", "--data", dev.data, "heal", "--wait")
        dev.keyward("key", "create")


def test_faults_end_with_a_supervisor_that_is_killed(dev):
    up = dev.up()
    dev.keyward("dev", "fault", "--data", dev.data, "down", REGION)
    up.kill()
    up.wait()
    dev.up()
    assert REGION not in dev.keyward("dev", "fault", "--data", dev.data, "list")
    dev.keyward("key", "create")


def test_no_node_is_destroyed_without_a_supervisor(binary):
    with support.Regions(binary, names=[REGION]) as regions:
        regions._stop()
        with pytest.raises(AssertionError, match="no `keyward dev up` runs"):
            regions.fault("destroy", REGION)


def test_a_port_of_a_node_cannot_be_published(dev):
    assert "a node uses that port" in dev.up_fails(dev.data, "--listen", f"127.0.0.1:{dev.base + 111}")
    assert "cannot listen on" in dev.up_fails(dev.data, "--listen", f"127.0.0.1:{dev.base}")
    assert not dev.data.exists()


def test_a_production_directory_is_refused(dev):
    volume = dev.directory / "volume"
    address = f"127.0.0.1:{dev.base + 1}"
    config = volume / "etc/keyward.toml"
    run(
        dev.binary,
        "cluster",
        "init",
        "--keys-may-be-lost",
        "--root=file",
        f"--operator-out={config.parent}",
        "--config",
        config,
        "--address",
        address,
        "--listen",
        address,
        "--data",
        volume / "db",
    )
    before = sorted(volume.rglob("*"))
    for directory in [volume, volume / "etc", volume / "db", volume / "db/new"]:
        for options in [[], ["--regions", REGION]]:
            assert "belongs to a production node" in dev.up_fails(directory, *options)
    assert "belongs to a production node" in dev.fails("dev", "demo", "--data", volume / "db")
    assert sorted(volume.rglob("*")) == before

    # In the place of a development node, its state gives it away.
    stop(dev.up())
    shutil.copytree(volume / "etc", dev.data / "node-1", dirs_exist_ok=True)
    assert "data directory of a production node" in dev.up_fails(dev.data, "--fixed-credentials")


def test_dev_env_waits_for_the_first_start(dev):
    pipe = dev.block_first_start("node-1")
    up = dev.start("--nodes", "2")
    wait_until((dev.data / "dev.json").exists)
    output = dev.directory / "env.log"
    env = dev.spawn("dev", "env", "--data", dev.data, log=output)
    assert "still starting" in wait_until(output.read_text)
    assert "still starting" in dev.fails("dev", "ready", "--data", dev.data)
    with subprocess.Popen(["cat", pipe], stdout=subprocess.DEVNULL) as reader:
        try:
            assert env.wait(TIMEOUT_SECONDS) == 0 and "export AWS_ACCESS_KEY_ID" in output.read_text()
            run(dev.binary, "dev", "ready", "--data", dev.data, "--wait", str(TIMEOUT_SECONDS))
            stop(up)
        finally:
            reader.kill()
    assert "no `keyward dev up` runs" in dev.fails("dev", "ready", "--data", dev.data)


@pytest.mark.parametrize(("options", "region"), [(["--nodes", "2"], "."), (["--regions", REGION], REGION)])
def test_an_interrupted_first_start_begins_again(dev, options, region):
    dev.block_first_start(f"{region}/node-1")
    up = dev.start(*options)
    wait_until((dev.data / region / "node-1/keyward.toml").exists)
    up.kill()
    up.wait()
    error = dev.fails("dev", "env", "--data", dev.data)
    assert "was interrupted" in error and "keyward dev up" in error
    dev.up("--nodes", "1")
    dev.keyward("key", "create")


def test_a_transient_error_is_retried_and_a_removed_node_stays_stopped(dev):
    dev.data.mkdir()
    (isolated := dev.data / "isolated-nodes").write_text("3")
    up = dev.start("--nodes", "3")

    def has_failed_to_add():
        with contextlib.suppress(OSError), urllib.request.urlopen(f"http://127.0.0.1:{dev.base + 101}/metrics") as page:
            return any(b"AddNode" in line and b"Exception" in line for line in page)

    wait_until(lambda: has_failed_to_add() or up.poll() is not None)
    isolated.unlink()
    dev.wait(up)

    def is_removed():
        # The leader cannot remove itself, and a busy machine can hold an election at any time.
        for command in [["transfer", "--to", "2"], ["remove", "1"]]:
            with contextlib.suppress(AssertionError):
                dev.keyward("cluster", *command)
        return "node 1" in dev.log.read_text()

    wait_until(is_removed)
    assert "stays stopped" in dev.log.read_text() and "starting it again" not in dev.log.read_text()
    stop(up)
    port = dev.base + 50
    dev.up("--listen", f"127.0.0.1:{port}", "--fixed-credentials")
    assert "is up: 2 node(s)" in dev.log.read_text()
    assert dev.variables()["AWS_ENDPOINT_URL_KMS"] == f"http://127.0.0.1:{dev.base + 112}"
    assert client(port).list_keys()["Keys"] == []


@pytest.mark.parametrize("nodes", ["1", "3"])
def test_the_certificates_of_the_callers_are_renewed(dev, monkeypatch, nodes):
    with monkeypatch.context() as past:
        past.setenv("LD_PRELOAD", glob.glob("/usr/lib/*/faketime/libfaketimeMT.so.1")[0])
        past.setenv("FAKETIME", "-100d")
        past.setenv("FAKETIME_DONT_FAKE_MONOTONIC", "1")
        past.setenv("FAKETIME_FORCE_MONOTONIC_FIX", "0")
        stop(dev.up("--nodes", nodes))
    files = [dev.data / "pki/dev.pem", dev.data / "pki/operator.pem"]

    def are_valid():
        return [
            subprocess.run(["openssl", "x509", "-checkend", "0", "-in", file], check=False).returncode == 0
            for file in files
        ]

    assert are_valid() == [False, False]
    dev.up()
    assert are_valid() == [True, True]
    dev.keyward("--timeout", "60", "key", "list")
    dev.keyward("--timeout", "60", "principal", "list")


def test_the_binary_contains_all_drills(dev, monkeypatch):
    monkeypatch.chdir(dev.directory)
    files = {path.stem: path.read_text() for path in (ROOT / "deploy/drills").iterdir()}
    drills = json.loads(run(dev.binary, "drill", "list", "--output", "json"))["Drills"]
    assert [drill["Name"] for drill in drills] == sorted(files)
    assert [drill["Name"] for drill in drills if drill["Needs"]] == ["rolling-upgrade"]
    for name, text in files.items():
        assert run(dev.binary, "drill", "show", name) == text
    # A report with the name of a drill does not hide the drill. A file does.
    (dev.directory / "leader-kill").mkdir()
    assert tomllib.loads(files["leader-kill"])["name"] in run(dev.binary, "drill", "check", "leader-kill")
    (dev.directory / "disk-full").write_text("wrong")
    assert "correct the file" in dev.fails("drill", "check", "disk-full")
    assert "keyward drill list" in dev.fails("drill", "run", "nothing")
    assert "only its name: failover" in dev.fails("drill", "run", "deploy/drills/failover.toml")
    assert "--old-binary" in dev.fails("drill", "run", "rolling-upgrade")
    # The only program that a shipped drill needs is in the binary too.
    loads = [load for text in files.values() for load in tomllib.loads(text).get("load", [])]
    assert {load["program"][0] for load in loads if "program" in load} == {"vault-of-files"}
    assert "Files per second" in run(dev.binary, "drill", "vault-of-files", "--", "exercise", "--help")


def test_every_visible_command_has_a_manual_page(dev):
    run(dev.binary, "manual", dev.directory / "man1")
    pages = {path.name: path.read_text() for path in (dev.directory / "man1").iterdir()}
    assert {"keyward.1", "keyward-server.1", "keyward-key-create.1"} <= pages.keys()
    assert "keyward-dev-node.1" not in pages and "keyward-help.1" not in pages
    assert "\n.nf\nExamples:\n" in pages["keyward-dev-up.1"]
