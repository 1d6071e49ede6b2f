"""Development Regions, and helpers for all client tests. The S3 demo and benchmark use them too."""
import datetime
import json
import os
import pathlib
import random
import shlex
import socket
import subprocess
import sys
import tempfile
import time
import urllib.parse

ROOT = pathlib.Path(__file__).resolve().parents[2]
AWS_CLI = pathlib.Path(sys.executable).with_name("aws")
JAVASCRIPT = ROOT / "tests/clients/javascript"
ACCOUNT = "111122223333"
REGION, OTHER_REGION = "eu-west-1", "us-east-1"
# Long enough for a busy machine. Only a failing test waits that long.
TIMEOUT_SECONDS = int(os.environ.get("KEYWARD_TEST_TIMEOUT", 120))
# For a command that must succeed. A busy node can take longer than the default to generate an RSA key.
PATIENT = {"KEYWARD_TIMEOUT": "60"}
# `keyward dev up` needs this many ports for three Regions.
PORTS = 320


def run(*command, **options):
    """Runs a command that must succeed, and returns its output."""
    result = subprocess.run(command, capture_output=True, text=True, timeout=5 * TIMEOUT_SECONDS, **options)
    assert result.returncode == 0, result.stdout + result.stderr
    return result.stdout


def wait_until(condition):
    """Polls a function until it returns a true value, and returns the value."""
    began = time.monotonic()
    while not (value := condition()):
        waited = time.monotonic() - began
        assert waited < TIMEOUT_SECONDS, f"the condition is still false after {TIMEOUT_SECONDS} s"
        time.sleep(min(0.03 + waited / 20, 0.25))
    return value


def ignore_aws_configuration():
    """Keeps AWS's clients away from the developer's AWS account."""
    for name in [name for name in os.environ if name.startswith("AWS_")]:
        del os.environ[name]
    os.environ.update(AWS_CONFIG_FILE=os.devnull, AWS_SHARED_CREDENTIALS_FILE=os.devnull,
                      AWS_EC2_METADATA_DISABLED="true")


def accepts_connections(port):
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


def is_free(port):
    with socket.socket() as probe:
        # As servers do, so that the connections of an earlier test in TIME_WAIT do not count.
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind(("127.0.0.1", port))
        except OSError:
            return False
    return True


def reserve_ports():
    """Returns a socket on the first port of a free range. Other test runs skip the range while it is open."""
    # Above the ports of tests/region, and below the ephemeral ports of Linux.
    bases = list(range(22_000, 32_000, PORTS))
    random.shuffle(bases)
    return wait_until(lambda: next(filter(None, map(reserve_range, bases)), None))


def reserve_range(base):
    """Takes the first port before it checks the others, so that two runs cannot both choose the range."""
    try:
        first = socket.create_server(("127.0.0.1", base))
    except OSError:
        return None
    if all(map(is_free, range(base + 1, base + PORTS))):
        return first
    first.close()
    return None


class Regions:
    """The Regions of one `keyward dev up`. A context manager."""

    def __init__(self, binary, *options, names=(REGION, OTHER_REGION), flag="--regions"):
        assert len(names) <= 3, "more Regions need more PORTS"
        self._flag = flag
        self.binary, self.names, self._options = binary, names, options
        self._clock_offset = datetime.timedelta()

    def __enter__(self):
        self._directory, self._ports = tempfile.TemporaryDirectory(), reserve_ports()
        self.data = pathlib.Path(self._directory.name) / "data"
        try:
            self._start()
            self.env = {name: self._variables(name) for name in self.names}
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_):
        self._stop()
        self._ports.close()
        self._directory.cleanup()

    def _start(self):
        log = self.data.with_name("up.log")
        with log.open("w") as output:
            self._process = subprocess.Popen(
                [self.binary, "dev", "up", self._flag, ",".join(self.names), "--data", self.data,
                 "--port-base", str(self._ports.getsockname()[1]), *self._options], stdout=output, stderr=output)
        wait_until(lambda: "keyward dev env" in log.read_text() or self._process.poll() is not None)
        assert self._process.poll() is None, log.read_text()

    def _stop(self):
        self._process.terminate()
        self._process.wait()

    def _variables(self, name):
        lines = run(self.binary, "dev", "env", "--data", self.data, "--region", name).splitlines()
        return dict(shlex.split(line)[1].split("=", 1) for line in lines if line.startswith("export "))

    def restart(self, options=None):
        self._stop()
        if options is None:
            self._start()
        else:
            self._options = options
            self._start()
            self.env = {name: self._variables(name) for name in self.names}

    def kill(self):
        """Kills the supervisor."""
        self._process.kill()
        self._process.wait()

    def keyward(self, *arguments, region=REGION):
        """Runs the command line in a Region."""
        return run(self.binary, *arguments, env={**PATIENT, **os.environ, **self.env[region]})

    def fault(self, *arguments):
        self.keyward("dev", "fault", "--data", self.data, *arguments)

    def advance_clock(self, **period):
        """Advances the clock of every Region. The arguments are those of `timedelta`."""
        period = datetime.timedelta(**period)
        for name in self.names:
            self.keyward("dev", "clock", "advance", f"{period.total_seconds():.0f}s", region=name)
        self._clock_offset += period

    def time_in(self, **period):
        """Returns the time of the Regions after a period, in whole seconds."""
        now = datetime.datetime.now(datetime.timezone.utc).replace(microsecond=0)
        return now + self._clock_offset + datetime.timedelta(**period)

    def is_listening(self, region, node=1):
        return accepts_connections(int(self.env[region]["KEYWARD_ENDPOINTS"].split(",")[node - 1].split(":")[1]))

    def is_s3_listening(self, region=REGION):
        return accepts_connections(urllib.parse.urlsplit(self.env[region]["AWS_ENDPOINT_URL_S3"]).port)

    def s3_pid(self, region=REGION):
        return int((self.data / "s3" / region / "server.pid").read_text())

    def s3_peak_memory(self):
        """Returns the peak resident memory of the first S3 server, in bytes."""
        status = pathlib.Path(f"/proc/{self.s3_pid()}/status").read_text()
        return int(status.split("VmHWM:")[1].split()[0]) * 1024

    def kms_calls(self, key):
        """Returns the number of KMS calls on a key so far."""
        # The default period would begin again at the end of a month.
        since = f"{self.time_in(days=-1) - self._clock_offset:%FT%H}:00:00Z"
        report = self.keyward("usage", "report", "--key-id", key, "--since", since, "--output", "json")
        return json.loads(report)["Total"]["Calls"]
