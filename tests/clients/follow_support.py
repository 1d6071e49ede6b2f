"""A development Region with a recovery key and a backup identity, and restores of it on new machines."""

import contextlib
import datetime
import itertools

import boto3
import botocore.config
from backup_support import Job
from history_support import Site
from support import REGION, Regions, reserve_ports, wait_until
from test_recovery_key import Site as Machines

NUMBERS = itertools.count()


class Protected(Site):
    def __init__(self, regions, directory):
        super().__init__(regions, REGION)
        self.directory, self.job = directory, Job(regions, directory, needs_recovery_key=False)
        self.recovery_key = self.new_recovery_key()
        self(f"principal create {self.person('app').arn} --kind administrator --kind user --out {directory}/app")

    def new_recovery_key(self):
        file = self.directory / f"recovery-{next(NUMBERS)}.key"
        self(f"recovery-key create {file}")
        self(f"recovery-key set {file}.pub")
        return file

    def enable_rule(self):
        # On a busy machine, the job can be too slow for one attempt.
        wait_until(lambda: self.works("backup rule enable"))

    def until_stored(self):
        """Waits until a job has stored all changes, and returns a time after that."""
        wait_until(lambda: self("backup status", status=None)["UnstoredChanges"] == 0)
        return datetime.datetime.now(datetime.UTC).isoformat()

    def kms(self, attempts=10, service="kms"):
        return boto3.session.Session().client(
            service,
            REGION,
            endpoint_url=self.env["AWS_ENDPOINT_URL_KMS"],
            aws_access_key_id=self.env["AWS_ACCESS_KEY_ID"],
            aws_secret_access_key=self.env["AWS_SECRET_ACCESS_KEY"],
            config=botocore.config.Config(retries={"total_max_attempts": attempts}),
        )

    def new_key(self):
        return self("key create")["KeyId"]

    def encrypt(self, key):
        return self(f"key encrypt {key}", stdin="secret")["CiphertextBlob"]

    @contextlib.contextmanager
    def restored(self, options="", store=None, snapshot=None, settings=""):
        """Yields the report of a restore, and the principal `app` of the restored Region."""
        with reserve_ports() as ports:
            machines, name = Machines(self.regions.binary, self.directory, ports.getsockname()[1] + 1), next(NUMBERS)
            command = f"snapshot restore {snapshot}" if snapshot else f"backup restore --from {store or self.job.store}"
            command += f" --recovery-key {self.recovery_key} {machines.first_machine(f'new-{name}')} {options}"
            report = machines.nobody(command)
            with (self.directory / f"new-{name}/keyward.toml").open("a") as config:
                config.write(settings)
            with machines.running(f"new-{name}") as operator:
                yield report, operator.person("app")


def decrypts(person, blob):
    return person.run("key decrypt", stdin=blob, status=None).stdout == "secret"


@contextlib.contextmanager
def protected(binary, directory, *options, names=(REGION,)):
    """All machines and roots are gone when this ends. Only `directory` stays."""
    with Regions(binary, *options, names=names) as regions:
        yield Protected(regions, directory)
