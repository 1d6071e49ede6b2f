"""Clients with TLS, and with the variables that docs/develop/sdks.md names."""
import pytest

from support import AWS_CLI, JAVASCRIPT, REGION, Regions, run


@pytest.fixture(scope="module")
def regions(binary):
    with Regions(binary, names=[REGION]) as regions:
        for config in regions.data.rglob("keyward.toml"):
            config.write_text(config.read_text().replace("tls = false", "tls = true"))
        regions.restart()
        env = regions.env[REGION]
        env.update(AWS_ENDPOINT_URL_KMS=env["AWS_ENDPOINT_URL_KMS"].replace("http:", "https:"),
                   AWS_CA_BUNDLE=env["KEYWARD_CA"], NODE_EXTRA_CA_CERTS=env["KEYWARD_CA"])
        yield regions


def test_boto3(boto_kms, key):
    assert boto_kms.describe_key(KeyId=key)["KeyMetadata"]["Enabled"]


def test_aws_cli(key):
    assert key in run(AWS_CLI, "kms", "list-keys")


def test_javascript(dev_env):
    run("node", JAVASCRIPT / "sdk.js")
