"""Tests of an application against Keyward, with a fixture that breaks and resets it. Needs `keyward` on the PATH."""

import json
import os
import pathlib
import subprocess
import urllib.request

import boto3
import pytest
from botocore.config import Config

PORT_BASE = int(os.environ.get("PORT_BASE", "7100"))
ADDRESS = f"127.0.0.1:{PORT_BASE + 10}"
SEED = pathlib.Path(__file__).parents[1] / "seed.toml"


@pytest.fixture(scope="session")
def regions(tmp_path_factory):
    data = f"--data={tmp_path_factory.mktemp('keyward')}"
    options = [f"--seed={SEED}", f"--listen={ADDRESS}", f"--port-base={PORT_BASE}", "--regions=us-east-1,eu-west-1"]
    with subprocess.Popen(["keyward", "dev", "up", data, "--any-credentials", "--control", "--no-ui", *options]) as up:
        try:
            subprocess.run(["keyward", "dev", "ready", data, "--wait=120"], check=True)
            yield
        finally:
            up.terminate()


@pytest.fixture
def control(regions):
    """Calls the control API. After each test, the Regions are as the seed describes them."""

    def post(route, **arguments):
        with urllib.request.urlopen(f"http://{ADDRESS}/_keyward/{route}", json.dumps(arguments).encode()) as response:
            return json.load(response)

    yield post
    post("reset")


def kms(region="us-east-1"):
    session = boto3.Session("testing", "testing", region_name=region)
    return session.client("kms", endpoint_url=f"http://{ADDRESS}", config=Config(retries={"mode": "standard"}))


def test_a_throttled_call_is_retried(control):
    control("rules/add", error="ThrottlingException", operation="Encrypt", count=1)
    assert kms().encrypt(KeyId="alias/orders", Plaintext=b"order")["ResponseMetadata"]["RetryAttempts"] >= 1


def test_the_other_region_reads_an_order(control):
    blob = kms().encrypt(KeyId="alias/orders", Plaintext=b"order")["CiphertextBlob"]
    control("faults/down", target="us-east-1")
    assert kms("eu-west-1").decrypt(CiphertextBlob=blob)["Plaintext"] == b"order"
