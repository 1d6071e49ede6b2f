"""SeaweedFS as a backup store, for tests and benchmarks."""

import contextlib
import json
import os
import pathlib
from collections.abc import Iterator

import boto3
import botocore.config
import botocore.exceptions
from processes import Process
from programs import program
from support import accepts_connections, reserve_ports

NAME, ACCESS_KEY, SECRET = "bucket", "test", "a-secret-that-no-message-shows"


class Bucket:
    """The only bucket of a server. `env` and `options` each let `keyward backup` use it."""

    def __init__(self, endpoint: str, credentials: pathlib.Path) -> None:
        credentials.write_text(f"[default]\naws_access_key_id={ACCESS_KEY}\naws_secret_access_key={SECRET}\n")
        self.url, self.options = f"s3://{NAME}/eu", [f"--s3-endpoint={endpoint}", f"--s3-credentials={credentials}"]
        self.env = {"KEYWARD_BACKUP_STORE": self.url, "KEYWARD_BACKUP_S3_ENDPOINT": endpoint}
        self.env |= {"AWS_ACCESS_KEY_ID": ACCESS_KEY, "AWS_SECRET_ACCESS_KEY": SECRET}
        self.client = boto3.session.Session(ACCESS_KEY, SECRET).client(
            "s3", "us-east-1", endpoint_url=endpoint, config=botocore.config.Config(retries={"total_max_attempts": 1})
        )

    def can_store(self) -> bool:
        """The S3 port opens before there are volumes."""
        with contextlib.suppress(botocore.exceptions.ClientError):
            self.client.create_bucket(Bucket=NAME)
        with contextlib.suppress(botocore.exceptions.ClientError):
            return bool(self.client.put_object(Bucket=NAME, Key="probe", Body=b"x"))
        return False

    def keep_versions(self) -> None:
        self.client.put_bucket_versioning(Bucket=NAME, VersioningConfiguration={"Status": "Enabled"})

    def names(self, text: str) -> list[str]:
        """Returns the names that contain a text."""
        pages = self.client.get_paginator("list_objects_v2").paginate(Bucket=NAME)
        return [it["Key"] for page in pages for it in page.get("Contents", []) if text in it["Key"]]

    def overwrite_and_delete(self, text: str) -> None:
        """Does that to each object whose name contains a text."""
        names = self.names(text)
        assert names
        for name in names:
            self.client.put_object(Bucket=NAME, Key=name, Body=b"ransom")
            self.client.delete_object(Bucket=NAME, Key=name)


@contextlib.contextmanager
def seaweedfs(directory: pathlib.Path) -> Iterator[Bucket]:
    """Runs a server whose files are in a new directory."""
    (directory / "data").mkdir(parents=True)
    user = {"name": "test", "credentials": [{"accessKey": ACCESS_KEY, "secretKey": SECRET}], "actions": ["Admin"]}
    (directory / "s3.json").write_text(json.dumps({"identities": [user]}))
    with reserve_ports() as reserved:
        port = reserved.getsockname()[1] + 1
        listeners = [f"{part}.port{kind}" for part in ["s3", "master", "volume", "filer"] for kind in ["", ".grpc"]]
        command = [program("weed"), "server", "-dir=data", "-ip=127.0.0.1", "-ip.bind=127.0.0.1", "-s3"]
        command += ["-s3.config=s3.json", "-master.telemetry=false", "-master.volumeSizeLimitMB=8"]
        command += ["-s3.port.iceberg=0", *(f"-{name}={port + number}" for number, name in enumerate(listeners))]
        env = os.environ | {"HOME": str(directory)}
        with Process(command, directory / "weed.log", cwd=directory, env=env) as weed:
            weed.wait_until(lambda: accepts_connections(port))
            bucket = Bucket(f"http://127.0.0.1:{port}", directory / "credentials")
            weed.wait_until(bucket.can_store)
            yield bucket
