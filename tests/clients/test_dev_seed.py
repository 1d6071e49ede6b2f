"""Seeds, the reset and the control API of development Regions (docs/reference/seed-files.md, docs/develop/ci.md)."""

import base64
import json
import subprocess
import urllib.error
import urllib.request

import boto3
import pytest
import test_dev
from botocore.exceptions import ClientError
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat, load_der_public_key
from root_support import open_site
from support import ROOT, run, wait_until
from test_dev import client, stop

dev = test_dev.dev
ID = "11111111-2222-4333-8444-555555555555"
MATERIAL = "b3JkZXJzOiBub3QgYSBzZWNyZXQsIDMyIGJ5dGVzISE="
SEED = (ROOT / "docs/reference/seed-files.md").read_text().split("```toml\n")[1].split("```")[0]
TAGS = [{"TagKey": "_custom_id_", "TagValue": ID}, {"TagKey": "_custom_key_material_", "TagValue": MATERIAL}]


def seed(dev, text, name="seed.toml"):
    (dev.directory / name).write_text(text)
    return f"--seed={dev.directory / name}"


def publish(dev, *options):
    return dev.up(f"--listen=127.0.0.1:{dev.base + 10}", "--any-credentials", *options), client(dev.base + 10)


def post(dev, route, headers=None, **arguments):
    url = f"http://127.0.0.1:{dev.base + 10}/_keyward/{route}"
    try:
        return urllib.request.urlopen(urllib.request.Request(url, json.dumps(arguments).encode(), headers or {})).status
    except urllib.error.HTTPError as error:
        return error.status


def test_a_ciphertext_opens_wherever_its_key_has_the_same_id_and_material(dev):
    up, kms = publish(dev)
    kms.create_key(Tags=TAGS)
    blob = kms.encrypt(KeyId=ID, Plaintext=b"order")["CiphertextBlob"]
    assert kms.list_resource_tags(KeyId=ID)["Tags"] == TAGS[:1]
    records = dev.keyward("audit", "query", "--output=json")
    assert "CreateKey" in records and MATERIAL not in records
    assert post(dev, "reset") == 404
    assert "no state to return to" in dev.fails("dev", "reset", "--data", dev.data)
    stop(up)
    assert "not created with this seed" in dev.up_fails(dev.data, seed(dev, SEED))

    dev.data = dev.directory / "fresh"
    for _ in range(2):
        up, _ = publish(dev, seed(dev, SEED))
        stranger = boto3.Session("any", "thing", region_name="local").client("kms", endpoint_url=kms.meta.endpoint_url)
        assert stranger.decrypt(CiphertextBlob=blob, KeyId="alias/orders")["Plaintext"] == b"order"
        billing = json.loads(dev.keyward("dev", "env", "--data", dev.data, "--principal=billing", "--output=json"))
        run(dev.binary, "key", "data-key", "alias/orders", env=billing)
        assert "user/billing" in dev.keyward("quota", "list")
        stop(up)


def test_a_reset_returns_to_the_seed_each_time(dev):
    _, kms = publish(dev, seed(dev, SEED), "--control", "--s3")
    variables = dev.variables()
    s3 = boto3.Session("test", "test", region_name="eu-west-1").client(
        "s3", endpoint_url=f"https://127.0.0.1:{dev.base + 10}", verify=str(dev.data / "s3/ca.pem")
    )
    for fault in ["pause", "destroy"]:
        assert s3.list_buckets()["Buckets"] == []
        s3.create_bucket(Bucket="files", CreateBucketConfiguration={"LocationConstraint": "eu-west-1"})
        kms.create_key()
        assert post(dev, "reset", {"Origin": "http://127.0.0.1:1"}) == 403
        assert post(dev, "rules/add", hang=True, typo=1) == post(dev, "nothing") == 400
        assert len(kms.list_keys()["Keys"]) == 2
        assert post(dev, "clock", advance="8d") == post(dev, "rules/add", reset=True) == 200
        assert post(dev, f"faults/{fault}", target="eu-west-1") == post(dev, "reset") == 200
        assert [key["KeyId"] for key in kms.list_keys()["Keys"]] == [ID]
        assert dev.variables() == variables and ID in dev.keyward("key", "list")


@pytest.mark.parametrize(("option", "access_key"), [("--fixed-credentials", "test"), ("--any-credentials", "any")])
def test_public_credentials_encrypt_objects(dev, option, access_key):
    dev.up(f"--listen=127.0.0.1:{dev.base + 10}", option, "--s3")

    def s3(access_key):
        session = boto3.Session(access_key, "test", region_name="eu-west-1")
        return session.client("s3", endpoint_url=f"https://127.0.0.1:{dev.base + 10}", verify=f"{dev.data}/s3/ca.pem")

    public = s3(access_key)
    public.create_bucket(Bucket="files", CreateBucketConfiguration={"LocationConstraint": "eu-west-1"})
    public.put_object(Bucket="files", Key="a", Body=b"order", ServerSideEncryption="aws:kms")
    assert public.get_object(Bucket="files", Key="a")["Body"].read() == b"order"
    with pytest.raises(ClientError, match="SignatureDoesNotMatch"):
        s3(dev.variables()["AWS_ACCESS_KEY_ID"]).list_buckets()


def test_the_seed_of_local_kms(dev):
    pairs = {"Ecc": ec.generate_private_key(ec.SECP384R1()), "Rsa": rsa.generate_private_key(65537, 2048)}
    ids = {"Ecc": "2" + ID[1:], "Rsa": "3" + ID[1:]}
    text = f"Aliases:\n- AliasName: alias/a\n  TargetKeyId: {ID}\nKeys:\n  Symmetric:\n    Aes:\n"
    text += (
        f"    - Metadata: {{KeyId: {ID}}}\n      BackingKeys: [{'ab' * 32}, {'cd' * 32}, {'ef' * 32}]\n  Asymmetric:\n"
    )
    for kind, pair in pairs.items():
        pem = pair.private_bytes(Encoding.PEM, PrivateFormat.TraditionalOpenSSL, NoEncryption()).decode()
        text += f"    {kind}:\n    - Metadata: {{KeyId: {ids[kind]}, KeyUsage: SIGN_VERIFY}}\n"
        text += f"      PrivateKeyPem: {json.dumps(pem)}\n"
    _, kms = publish(dev, seed(dev, text, "seed.yaml"))
    assert kms.describe_key(KeyId="alias/a")["KeyMetadata"]["KeyId"] == ID
    assert len(kms.list_key_rotations(KeyId=ID)["Rotations"]) == 2
    for kind, pair in pairs.items():
        assert load_der_public_key(kms.get_public_key(KeyId=ids[kind])["PublicKey"]) == pair.public_key()


def test_a_wrong_seed_names_its_line_and_leaves_nothing(dev):
    short = base64.b64encode(b"short").decode()
    first = f"[[key]]\nid = '2{ID[1:]}'\n[[key]]\nid = '{ID}'\n"
    # Only the Region finds the last one.
    for line in [f"material = '{short}'", "replicas = ['us-east-1']", "policy = '{}'", "usage = 'SIGN_VERIFY'"]:
        assert "line 3" in dev.up_fails(dev.data, seed(dev, first + line))
    _, kms = publish(dev, seed(dev, SEED))
    assert [key["KeyId"] for key in kms.list_keys()["Keys"]] == [ID]


def test_another_node_takes_no_material_and_rules_only_with_its_setting(dev):
    stop(dev.up())
    config, env = dev.data / "node-1/keyward.toml", dev.variables()

    def keyward(line):
        return subprocess.run([dev.binary, *line.split()], env=env, capture_output=True, text=True, check=False)

    for is_allowed in [False, True]:
        server = dev.spawn("server", "--config", config)
        wait_until(lambda: keyward("key list").returncode == 0)
        session = boto3.Session(env["AWS_ACCESS_KEY_ID"], env["AWS_SECRET_ACCESS_KEY"], region_name=env["AWS_REGION"])
        with pytest.raises(ClientError, match="use ImportKeyMaterial"):
            session.client("kms", endpoint_url=env["AWS_ENDPOINT_URL_KMS"]).create_key(Tags=TAGS)
        assert ("node.allow_fault_rules" in keyward("fault add --error DisabledException").stderr) != is_allowed
        assert ("DisabledException" in keyward("key list").stderr) == is_allowed
        stop(server)
        config.write_text(config.read_text().replace("[node]\n", "[node]\nallow_fault_rules = true\n"))


def test_a_production_region_refuses_a_link_with_a_development_region(dev):
    dev.up("--region=ap-south-1")
    (bundle := dev.directory / "bundle").write_text(dev.keyward("region", "peer-bundle"))
    (directory := dev.directory / "production").mkdir()
    with open_site(dev.binary, directory) as site:
        production = site.machine().initialize()
        assert "is a development Region" in production.fails(f"region add {bundle} --wide")
        bundle.write_text(production.run("region peer-bundle --output=table").stdout)
        with pytest.raises(AssertionError, match="cannot link with a production Region"):
            dev.keyward("region", "add", bundle, "--wide")


def test_a_region_with_a_link_to_the_outside_is_not_opened_to_everybody(dev):
    up = dev.up("--region=ap-south-1")
    (bundle := dev.directory / "bundle").write_text(dev.keyward("region", "peer-bundle"))
    stop(up)
    dev.data = dev.directory / "second"
    up, _ = publish(dev, "--control")
    assert post(dev, "clock", advance="400d") == 200
    stop(up)
    up, _ = publish(dev, "--control")
    dev.keyward("region", "add", bundle, "--wide")
    stop(up)
    for option in ["--any-credentials", "--control"]:
        assert "has a link with ap-south-1" in dev.up_fails(dev.data, f"--listen=127.0.0.1:{dev.base + 10}", option)
    dev.up()
