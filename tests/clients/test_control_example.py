"""An example to copy: tests of an application, with fixtures that start, break and reset Keyward.

In your copy, `binary` is "keyward", `SEED` is your seed file, and `base` is a fixed port such as 7100.
"""

import json
import subprocess
import urllib.request

import boto3
import pytest
from botocore.config import Config
from support import ROOT, reserve_ports

SEED = ROOT / "examples/chaos/seed.toml"


@pytest.fixture(scope="module")
def base():
    with reserve_ports() as ports:
        yield ports.getsockname()[1]


@pytest.fixture(scope="module")
def address(binary, base, module_directory):
    address = f"127.0.0.1:{base + 10}"
    data = f"--data={module_directory('keyward')}"
    options = [f"--seed={SEED}", f"--listen={address}", f"--port-base={base}", "--regions=us-east-1,eu-west-1"]
    with subprocess.Popen([binary, "dev", "up", data, "--any-credentials", "--control", "--no-ui", *options]) as up:
        try:
            subprocess.run([binary, "dev", "ready", data, "--wait=120"], check=True)
            yield address
        finally:
            up.terminate()


@pytest.fixture
def control(address):
    """Calls the control API. After each test, the Regions are as the seed describes them."""

    def post(route, **arguments):
        with urllib.request.urlopen(f"http://{address}/_keyward/{route}", json.dumps(arguments).encode()) as response:
            return json.load(response)

    yield post
    post("reset")


def kms(address, region="us-east-1"):
    session = boto3.Session("testing", "testing", region_name=region)
    return session.client("kms", endpoint_url=f"http://{address}", config=Config(retries={"mode": "standard"}))


def test_a_throttled_call_is_retried(address, control):
    control("rules/add", error="ThrottlingException", operation="Encrypt", count=1)
    assert kms(address).encrypt(KeyId="alias/orders", Plaintext=b"order")["ResponseMetadata"]["RetryAttempts"] >= 1


def test_the_other_region_reads_an_order(address, control):
    blob = kms(address).encrypt(KeyId="alias/orders", Plaintext=b"order")["CiphertextBlob"]
    control("faults/down", target="us-east-1")
    assert kms(address, "eu-west-1").decrypt(CiphertextBlob=blob)["Plaintext"] == b"order"
