"""Third parties' programs that use AWS KMS, with the settings that docs/develop/other-programs.md names."""

import base64
import contextlib
import json
import os
import socket
import subprocess
import urllib.parse

import boto3
import botocore.config
import botocore.exceptions
import pytest
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import load_pem_public_key
from processes import Process
from programs import INSTALLED, program
from support import REGION, TIMEOUT_SECONDS, Regions, accepts_connections, reserve_ports, run, wait_until

pytestmark = pytest.mark.integration

SECRET = "the plaintext of this test"


@pytest.fixture(scope="module")
def regions(binary):
    """One Region with TLS."""
    with Regions(binary, names=[REGION]) as regions:
        for config in regions.data.rglob("keyward.toml"):
            config.write_text(config.read_text().replace("tls = false", "tls = true"))
        regions.restart()
        env = regions.env[REGION]
        env.update({name: url.replace("http:", "https:") for name, url in env.items() if "ENDPOINT_URL" in name})
        env.update(AWS_CA_BUNDLE=env["KEYWARD_CA"])
        yield regions


@pytest.fixture
def offline(dev_env, tmp_path):
    """The environment of a program. Its proxy refuses connections, so it reaches only loopback addresses."""
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        proxy = f"http://127.0.0.1:{closed.getsockname()[1]}"
        proxies = {"HTTP_PROXY": proxy, "HTTPS_PROXY": proxy, "NO_PROXY": "127.0.0.1,localhost"}
        yield os.environ | proxies | {"HOME": str(tmp_path), "CHECKPOINT_DISABLE": "1"}


@pytest.fixture
def port():
    """The first of many free ports."""
    with reserve_ports() as reserved:
        yield reserved.getsockname()[1] + 1


@contextlib.contextmanager
def server(command, port, directory, env):
    """Runs a server, which is ready once it listens on the port."""
    with Process(command, directory / "server.log", env=env, cwd=directory) as process:
        process.wait_until(lambda: accepts_connections(port))
        yield


def test_mongodb_client_side_encryption(boto_kms, key, offline, port, tmp_path):
    from bson.codec_options import CodecOptions
    from pymongo import MongoClient
    from pymongo.encryption import Algorithm, ClientEncryption
    from pymongo.errors import EncryptionError

    options = ["--dbpath", tmp_path, "--bind_ip", "127.0.0.1", "--port", str(port), "--nounixsocket"]
    with server([program("mongod"), *options], port, tmp_path, offline), MongoClient("127.0.0.1", port) as mongo:

        def encryption():
            """Returns a new client, which has no data key in its cache."""
            access_key = {
                "accessKeyId": offline["AWS_ACCESS_KEY_ID"],
                "secretAccessKey": offline["AWS_SECRET_ACCESS_KEY"],
            }
            tls = {"aws": {"tlsCAFile": offline["AWS_CA_BUNDLE"]}}
            return ClientEncryption({"aws": access_key}, "encryption.keys", mongo, CodecOptions(), kms_tls_options=tls)

        endpoint = urllib.parse.urlsplit(offline["AWS_ENDPOINT_URL_KMS"]).netloc
        data_key = encryption().create_data_key("aws", {"region": REGION, "key": key, "endpoint": endpoint})
        encrypted = encryption().encrypt(SECRET, Algorithm.AEAD_AES_256_CBC_HMAC_SHA_512_Random, data_key)
        assert SECRET.encode() not in encrypted and encryption().decrypt(encrypted) == SECRET
        boto_kms.disable_key(KeyId=key)
        with pytest.raises(EncryptionError, match="is disabled"):
            encryption().decrypt(encrypted)


def test_cosign(boto_kms, offline, plain_file, tmp_path):
    uri, signature = "awskms:///alias/cosign", tmp_path / "signature"
    without_sigstore = ["--use-signing-config=false", "--new-bundle-format=false", "--tlog-upload=false"]
    run(program("cosign"), "generate-key-pair", "--kms", uri, env=offline, cwd=tmp_path)
    signing = ["sign-blob", "--key", uri, *without_sigstore, "--output-signature", signature, plain_file]
    run(program("cosign"), *signing, env=offline)
    public_key = (tmp_path / "cosign.pub").read_bytes()
    signed = base64.b64decode(signature.read_text())
    load_pem_public_key(public_key).verify(signed, plain_file.read_bytes(), ec.ECDSA(hashes.SHA256()))
    assert boto_kms.describe_key(KeyId="alias/cosign")["KeyMetadata"]["KeyUsage"] == "SIGN_VERIFY"


def test_opentofu_state_encryption(boto_kms, key, offline, tmp_path):
    (tmp_path / "main.tf").write_text(f"""
        terraform {{
          encryption {{
            key_provider "aws_kms" "keyward" {{
              kms_key_id = "{key}"
              region     = "{REGION}"
              key_spec   = "AES_256"
            }}
            method "aes_gcm" "keyward" {{
              keys = key_provider.aws_kms.keyward
            }}
            state {{
              method = method.aes_gcm.keyward
            }}
          }}
        }}
        output "secret" {{
          value = "{SECRET}"
        }}
    """)
    options = {"env": offline | {"AWS_ENDPOINT_URL": offline["AWS_ENDPOINT_URL_KMS"]}, "cwd": tmp_path}
    for command in [["init"], ["apply", "-auto-approve"]]:
        run(program("tofu"), *command, **options)
    state = (tmp_path / "terraform.tfstate").read_text()
    assert "encrypted_data" in state and SECRET not in state
    read = [program("tofu"), "output", "-no-color", "-raw", "secret"]
    assert run(*read, **options) == SECRET
    boto_kms.disable_key(KeyId=key)
    denied = subprocess.run(read, capture_output=True, text=True, timeout=TIMEOUT_SECONDS, check=False, **options)
    assert denied.returncode != 0 and "DisabledException" in denied.stderr


OIDC_PROVIDER = """
provider "aws" {}
variable "client_ids" { type = list(string) }
variable "thumbprints" { type = list(string) }
variable "tags" { type = map(string) }

resource "aws_iam_openid_connect_provider" "cluster" {
  url             = "https://k8s.example:6443/id/A1"
  client_id_list  = var.client_ids
  thumbprint_list = var.thumbprints
  tags            = var.tags
}

resource "aws_iam_openid_connect_provider" "without_port" {
  url            = "https://token.example"
  client_id_list = ["sts.amazonaws.com"]
}

locals {
  issuer = trimprefix(aws_iam_openid_connect_provider.cluster.url, "https://")
}

data "aws_iam_openid_connect_provider" "by_url" {
  url        = "https://${local.issuer}"
  depends_on = [aws_iam_openid_connect_provider.cluster]
}

data "aws_iam_policy_document" "trust" {
  statement {
    actions = ["sts:AssumeRoleWithWebIdentity"]
    principals {
      type        = "Federated"
      identifiers = [data.aws_iam_openid_connect_provider.by_url.arn]
    }
    condition {
      test     = "StringEquals"
      variable = "${local.issuer}:sub"
      values   = ["system:serviceaccount:shop:orders"]
    }
  }
}

resource "aws_iam_role" "orders" {
  name               = "orders"
  assume_role_policy = data.aws_iam_policy_document.trust.json
}
"""


def test_terraform_oidc_provider(regions, offline, tmp_path):
    # With an override, Terraform needs no `init` and no registry.
    [plugin] = INSTALLED.parent.glob("plugins/registry.terraform.io/hashicorp/aws/*/*")
    config = tmp_path / "terraformrc"
    config.write_text(f'provider_installation {{\n dev_overrides {{\n "hashicorp/aws" = "{plugin}"\n }}\n}}\n')
    (tmp_path / "main.tf").write_text(OIDC_PROVIDER)
    iam, resource = boto3.client("iam"), "aws_iam_openid_connect_provider.cluster"

    def terraform(*arguments):
        env = offline | {"TF_CLI_CONFIG_FILE": str(config), "AWS_EC2_METADATA_DISABLED": "true"}
        env["TF_CLI_ARGS"] = "-no-color"
        command = [program("terraform"), *arguments]
        result = subprocess.run(
            command, capture_output=True, text=True, env=env, cwd=tmp_path, timeout=300, check=False
        )
        assert result.returncode == 0, result.stdout + result.stderr

    def apply(**variables):
        (tmp_path / "terraform.tfvars.json").write_text(json.dumps(variables))
        terraform("apply", "-auto-approve")
        terraform("plan", "-detailed-exitcode")
        [listed, _] = iam.list_open_id_connect_providers()["OpenIDConnectProviderList"]
        return listed["Arn"], iam.get_open_id_connect_provider(OpenIDConnectProviderArn=listed["Arn"])

    arn, first = apply(client_ids=["sts.amazonaws.com", "a"], thumbprints=None, tags={"a": "1"})
    regions.keyward("oidc-provider", "update", arn, "--ca-file", offline["KEYWARD_CA"])
    [statement] = iam.get_role(RoleName="orders")["Role"]["AssumeRolePolicyDocument"]["Statement"]
    assert statement["Principal"] == {"Federated": arn}
    thumbprints = ["F" * 40, "0" * 40]
    _, second = apply(client_ids=["sts.amazonaws.com", "b"], thumbprints=thumbprints, tags={"b": "2"})
    assert (second["ClientIDList"], second["ThumbprintList"]) == (["b", "sts.amazonaws.com"], thumbprints)
    assert (second["Tags"], second["CreateDate"]) == ([{"Key": "b", "Value": "2"}], first["CreateDate"])
    terraform("state", "rm", resource)
    terraform("import", resource, arn)
    terraform("plan", "-detailed-exitcode")
    terraform("destroy", "-auto-approve")
    assert iam.list_open_id_connect_providers()["OpenIDConnectProviderList"] == []


def test_seaweedfs(boto_kms, key, offline, port, tmp_path):
    provider = {
        "type": "aws",
        "region": REGION,
        "endpoint": offline["AWS_ENDPOINT_URL_KMS"],
        "access_key": offline["AWS_ACCESS_KEY_ID"],
        "secret_key": offline["AWS_SECRET_ACCESS_KEY"],
        "cache_enabled": False,
    }
    user = {"name": "test", "credentials": [{"accessKey": "test", "secretKey": "test"}], "actions": ["Admin"]}
    kms = {"default_provider": "keyward", "providers": {"keyward": provider}}
    (tmp_path / "s3.json").write_text(json.dumps({"identities": [user], "kms": kms}))
    data = tmp_path / "data"
    data.mkdir()
    listeners = [f"{part}.port{kind}" for part in ["s3", "master", "volume", "filer"] for kind in ["", ".grpc"]]
    command = [program("weed"), "server", f"-dir={data}", "-ip=127.0.0.1", "-ip.bind=127.0.0.1", "-s3"]
    command += ["-s3.config=s3.json", "-master.telemetry=false", "-master.volumeSizeLimitMB=8", "-s3.port.iceberg=0"]
    command += [f"-{name}={port + number}" for number, name in enumerate(listeners)]
    with server(command, port, tmp_path, offline):
        s3 = boto3.client(
            "s3",
            endpoint_url=f"http://127.0.0.1:{port}",
            aws_access_key_id="test",
            aws_secret_access_key="test",
            config=botocore.config.Config(retries={"total_max_attempts": 1}),
        )

        def can_store():
            """The S3 port opens before there are volumes."""
            with contextlib.suppress(botocore.exceptions.ClientError):
                s3.create_bucket(Bucket="bucket")
            with contextlib.suppress(botocore.exceptions.ClientError):
                return s3.put_object(Bucket="bucket", Key="probe", Body=b"x")

        wait_until(can_store)
        name = {"Bucket": "bucket", "Key": "object"}
        s3.put_object(**name, Body=SECRET.encode(), ServerSideEncryption="aws:kms", SSEKMSKeyId=key)
        assert s3.get_object(**name)["Body"].read() == SECRET.encode()
        assert not any(SECRET.encode() in path.read_bytes() for path in data.rglob("*") if path.is_file())
        boto_kms.disable_key(KeyId=key)
        with pytest.raises(botocore.exceptions.ResponseStreamingError):
            s3.get_object(**name)["Body"].read()
