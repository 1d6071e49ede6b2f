"""Fixtures of the client tests."""
import contextlib
import json
import os

import boto3
import pytest

from support import OTHER_REGION, REGION, Regions


@pytest.fixture(scope="session")
def regions(binary):
    """Two linked Regions of one node each. A module that disturbs its Regions overrides this fixture."""
    with contextlib.ExitStack() as stack:
        with pytest.MonkeyPatch.context() as patch:
            # Many tests create RSA keys here, so these nodes keep a stock.
            patch.delenv("KEYWARD_LAZY_RSA_STOCK", raising=False)
            regions = stack.enter_context(Regions(binary))
        yield regions


@pytest.fixture(scope="session")
def s3_regions(binary):
    """Like `regions`, with S3 servers."""
    with Regions(binary, "--s3") as regions:
        yield regions


@pytest.fixture(scope="module")
def chromium():
    from console_support import Chromium

    with Chromium() as browser:
        yield browser


@pytest.fixture
def dev_env(regions, monkeypatch):
    """Sets the variables of `keyward dev env`: one URL and one access key."""
    for name, value in regions.env[REGION].items():
        monkeypatch.setenv(name, value)
    monkeypatch.setattr("boto3.DEFAULT_SESSION", None)
    return regions.env[REGION]


@pytest.fixture
def related_keys(regions):
    """The ARNs of a multi-Region primary key and its replica."""
    key = json.loads(regions.keyward("key", "create", "--multi-region", "--output", "json"))
    regions.keyward("key", "replicate", key["KeyId"], OTHER_REGION)
    change = json.loads(regions.keyward("key", "replication", key["KeyId"], "--output", "json"))["Change"]
    regions.keyward("key", "wait-for", change, region=OTHER_REGION)
    return key["Arn"], key["Arn"].replace(REGION, OTHER_REGION)


@pytest.fixture
def boto_kms(dev_env):
    """A client of boto3 that has only the variables of `keyward dev env`."""
    return boto3.client("kms")


@pytest.fixture
def key(boto_kms):
    """The ARN of a new symmetric key."""
    return boto_kms.create_key()["KeyMetadata"]["Arn"]


@pytest.fixture
def plain_file(tmp_path):
    path = tmp_path / "plain"
    path.write_bytes(os.urandom(300_001))
    return path
