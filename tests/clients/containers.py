"""Runs the image under runc, and the Debian package in systemd-nspawn. Both need root, and have a network of their own."""

import contextlib
import json
import os
import pathlib
import shutil
import signal
import subprocess
import uuid

from hsm_support import PIN, SOFTHSM, Token
from processes import Process
from programs import program
from root_support import write_secret
from support import ROOT, TIMEOUT_SECONDS, run, wait_until

# mmdebstrap takes a minute, so its result is kept.
DEBIAN_PACKAGES = "systemd,libstdc++6,adduser,procps"
DEBIAN_ROOTS = ROOT / "target/debian-roots"
TOKEN_CONFIGURATION = """
[node]
region = "eu-west-1"
listen = "127.0.0.1:7100"
advertise = "127.0.0.1:7100"
data = "/var/lib/keyward/data"
[tls]
certificate = "node.pem"
private_key = "node.key"
authority = "ca.pem"
[root]
provider = "pkcs11"
module = "/usr/lib/libsofthsm2.so"
token_label = "root"
key_label = "root"
pin_file = "/var/lib/keyward/token/pin"
"""


def unique_name():
    return f"kw{uuid.uuid4().hex[:10]}"


@contextlib.contextmanager
def linked_namespaces():
    """Returns the names of two new network namespaces with a link: 192.0.2.1 in the first, 192.0.2.2 in the second."""
    names = [unique_name(), unique_name()]
    with contextlib.ExitStack() as stack:
        for name in names:
            run("ip", "netns", "add", name)
            stack.callback(run, "ip", "netns", "delete", name)
        run("ip", "-n", names[0], "link", "add", "eth0", "type", "veth", "peer", "name", "eth0", "netns", names[1])
        for number, name in enumerate(names, 1):
            run("ip", "-n", name, "address", "add", f"192.0.2.{number}/24", "dev", "eth0")
            for device in ["lo", "eth0"]:
                run("ip", "-n", name, "link", "set", device, "up")
        yield names


class Container:
    """A run of an unpacked image: with a read-only root, without capabilities, and with 64 KiB of locked memory.

    `volume` is a directory for /var/lib/keyward, or "tmpfs", or None. `arguments` replace those of the image.
    """

    def __init__(self, bundle, directory, volume, *, namespace=None, arguments=None, variables=()):
        self.name = unique_name()
        self.directory = directory / self.name
        self.directory.mkdir()
        self.log = self.directory / "log"
        self.runc = [program("runc"), "--root", self.directory / "state"]
        config = json.loads((bundle / "config.json").read_text())
        config["root"] = {"path": str(bundle / "rootfs"), "readonly": True}
        process = config["process"]
        process.update(terminal=False, capabilities={}, noNewPrivileges=True)
        process["rlimits"] = [{"type": "RLIMIT_MEMLOCK", "soft": 65536, "hard": 65536}]
        process["env"] += variables
        if arguments is not None:
            process["args"][1:] = map(str, arguments)
        unwanted = ["/sys/fs/cgroup", "/var/lib/keyward"]
        config["mounts"] = [mount for mount in config["mounts"] if mount["destination"] not in unwanted]
        if volume is not None:
            kind, options = ("tmpfs", ["size=64m"]) if volume == "tmpfs" else ("bind", ["bind"])
            mount = {"destination": "/var/lib/keyward", "type": kind, "source": str(volume), "options": options}
            config["mounts"].append(mount)
        config["linux"].pop("resources", None)
        for entry in config["linux"]["namespaces"]:
            if entry["type"] == "network" and namespace:
                entry["path"] = f"/run/netns/{namespace}"
        (self.directory / "config.json").write_text(json.dumps(config))

    def __enter__(self):
        self.process = Process([*self.runc, "run", "--bundle", self.directory, self.name], self.log)
        return self

    def __exit__(self, *_):
        subprocess.run([*self.runc, "delete", "--force", self.name], check=False, capture_output=True)
        self.process.wait(TIMEOUT_SECONDS)

    def execute(self, *command):
        return subprocess.run([*self.runc, "exec", self.name, *command], check=False, capture_output=True, text=True)

    def wait_healthy(self, check):
        self.process.wait_until(lambda: self.execute(*check).returncode == 0)

    def stop(self):
        """Sends SIGTERM to process 1, and returns its exit status."""
        run(*self.runc, "kill", self.name, "TERM")
        return self.process.wait(TIMEOUT_SECONDS)


def debian_root(packages=DEBIAN_PACKAGES):
    """Returns a minimal root file system of this machine's Debian release, from the mirror of its apt."""
    targets = run("apt-get", "indextargets", "--format", "$(CODENAME) $(REPO_URI)", "Label: Debian").splitlines()
    assert targets, "apt knows no Debian mirror: run `apt-get update`"
    suite, mirror = min(targets).split()
    root = DEBIAN_ROOTS / f"{suite}-{packages.replace(',', '-')}"
    if not root.exists():
        draft = root.with_name(f"{root.name}.draft")
        shutil.rmtree(draft, ignore_errors=True)
        draft.mkdir(parents=True)
        run(program("mmdebstrap"), "--variant=essential", f"--include={packages}", suite, draft, mirror)
        draft.rename(root)
    return root


class Machine:
    """A new Debian system with a running systemd. It sees the directory `shared` as /mnt, read-only."""

    def __init__(self, directory, shared, packages=DEBIAN_PACKAGES):
        self.packages = packages
        self.root, self.log, self.shared = directory / unique_name(), directory / "console.log", shared

    def __enter__(self):
        run("cp", "-a", debian_root(self.packages), self.root)
        command = [program("systemd-nspawn"), "--directory", self.root, f"--bind-ro={self.shared}:/mnt"]
        command += ["--register=no", "--keep-unit", "--private-network", "--capability=CAP_IPC_LOCK"]
        command += ["--link-journal=no", "--resolv-conf=off", "--console=pipe", "--boot"]
        self.process = Process(command, self.log)
        try:
            self.init = wait_until(self._find_init)
            wait_until(lambda: self.shell("systemctl is-active multi-user.target").returncode == 0)
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_):
        for child in self._children():
            os.kill(int(child), signal.SIGKILL)
        self.process.wait(TIMEOUT_SECONDS)
        shutil.rmtree(self.root)

    def _children(self):
        return subprocess.run(
            ["pgrep", "-P", str(self.process.pid)], check=False, capture_output=True, text=True
        ).stdout.split()

    def _find_init(self):
        assert self.process.poll() is None, self.log.read_text()
        for child in self._children():
            with contextlib.suppress(OSError):
                if pathlib.Path(f"/proc/{child}/comm").read_text() == "systemd\n":
                    return child
        return None

    def shell(self, script):
        """Runs a script as root, in /root. It ends at the first error."""
        command = ["nsenter", "--target", self.init, "--all", "--root", "--wd"]
        command += ["env", "--chdir=/root", "bash", "-euo", "pipefail", "-c", script]
        variables = {"PATH": "/usr/sbin:/usr/bin:/sbin:/bin", "HOME": "/root"}
        options = {"stdin": subprocess.DEVNULL, "timeout": 5 * TIMEOUT_SECONDS}
        return subprocess.run(command, env=variables, check=False, capture_output=True, text=True, **options)

    def run(self, script):
        """Runs a script that must succeed, and returns its output."""
        result = self.shell(script)
        if result.returncode != 0:
            journal = self.shell("journalctl --no-pager --lines 30 --unit 'keyward*'").stdout
            raise AssertionError(f"{script}\n{result.stdout}{result.stderr}{journal}")
        return result.stdout.strip()


def add_token(root, volume):
    """Puts SoftHSM into a root file system, and a token into its /var/lib/keyward. Returns a configuration."""
    libraries = root / "usr/lib"
    libraries.mkdir(exist_ok=True)
    shutil.copy(SOFTHSM, libraries)
    shutil.copy(next(word for word in run("ldd", SOFTHSM).split() if "/libcrypto" in word), libraries)
    Token(volume / "token", "root")
    (root / "etc/softhsm").mkdir()
    (root / "etc/softhsm/softhsm2.conf").write_text("directories.tokendir = /var/lib/keyward/token/tokens\n")
    write_secret(volume / "token/pin", PIN)
    return TOKEN_CONFIGURATION
