"""A development Region takes what local-kms and LocalStack take (docs/reference/seed-files.md)."""

import base64
import hmac
import http.client
import json
import subprocess

import boto3
import botocore
import botocore.config
import pytest
import test_dev
from botocore.exceptions import ClientError
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat, load_der_public_key
from support import ACCOUNT, OTHER_REGION, REGION
from test_dev_seed import ID, publish, seed

dev = test_dev.dev
PAIR = ec.generate_private_key(ec.SECP256R1())
PEM = json.dumps(PAIR.private_bytes(Encoding.PEM, PrivateFormat.TraditionalOpenSSL, NoEncryption()).decode())
LOOSE = f"""
Keys:
  Symmetric:
    Aes:
      - Metadata: {{KeyId: test-key-id, KeyState: Enabled, KeyUsage: SIGN_VERIFY, Arn: x}}
        BackingKeys: [{"12" * 32}, {"ab" * 16}]
      - Metadata: {{KeyId: test-key-id}}
    Hmac:
      - Metadata: {{KeyId: {ID}, KeySpec: HMAC_256}}
        BackingKeys: [{"cd" * 32}]
  Asymmetric:
    Rsa:
    Ecc:
      - Metadata: {{KeyId: 7}}
        PrivateKeyPem: {PEM}
Aliases:
  - {{AliasName: bare, TargetKeyId: test-key-id}}
  - {{AliasName: alias/lost, TargetKeyId: nobody}}
"""
NEWEST = f"""
Version: 2
Keys:
  - {{KeyId: test-key-id, Metadata: {{KeySpec: SYMMETRIC_DEFAULT}}, Material: {{BackingKeys: [{"ab" * 16}]}}}}
"""


def test_seeds_of_local_kms_start_and_say_what_they_ignore(dev):
    option = seed(dev, LOOSE, "SEED.YAML")
    said = dev.up_fails(dev.data, option, f"--listen=127.0.0.1:{dev.base + 1}")
    for words in ["`KeyState` is ignored", "second key test-key-id", "as alias/bare", "alias/lost is ignored"]:
        assert words in said
    up, kms = publish(dev, option)
    arn = f"arn:aws:kms:{REGION}:{ACCOUNT}:key/test-key-id"
    blob = kms.encrypt(KeyId="test-key-id", Plaintext=b"order")["CiphertextBlob"]
    assert [kms.decrypt(KeyId=name, CiphertextBlob=blob)["Plaintext"] for name in [arn, "alias/bare"]] == [b"order"] * 2
    assert kms.list_resource_tags(KeyId="test-key-id")["Tags"] == []
    mac = kms.generate_mac(KeyId=ID, Message=b"m", MacAlgorithm="HMAC_SHA_256")["Mac"]
    assert mac == hmac.digest(b"\xcd" * 32, b"m", "sha256")
    assert load_der_public_key(kms.get_public_key(KeyId="7")["PublicKey"]) == PAIR.public_key()
    test_dev.stop(up)
    dev.data = dev.directory / "newest"
    _, kms = publish(dev, seed(dev, NEWEST, "seed.yml"))
    assert kms.decrypt(CiphertextBlob=blob)["Plaintext"] == b"order"


def test_the_tags_of_localstack_take_any_id_and_material(dev):
    _, kms = publish(dev)

    def create(material, **members):
        tags = [{"TagKey": "_custom_key_material_", "TagValue": base64.b64encode(material).decode()}]
        return kms.create_key(Tags=tags, **members)["KeyMetadata"]["KeyId"]

    for size in [17, 24]:
        kms.encrypt(KeyId=create(b"k" * size), Plaintext=b"x")
    for bits, size in [(224, 5), (256, 17), (256, 65), (384, 24), (512, 200)]:
        key = create(b"k" * size, KeySpec=f"HMAC_{bits}", KeyUsage="GENERATE_VERIFY_MAC")
        mac = kms.generate_mac(KeyId=key, Message=b"m", MacAlgorithm=f"HMAC_SHA_{bits}")["Mac"]
        assert mac == hmac.digest(b"k" * size, b"m", f"sha{bits}")
    sec1 = PAIR.private_bytes(Encoding.DER, PrivateFormat.TraditionalOpenSSL, NoEncryption())
    key = create(sec1, KeySpec="ECC_NIST_P256", KeyUsage="SIGN_VERIFY")
    assert load_der_public_key(kms.get_public_key(KeyId=key)["PublicKey"]) == PAIR.public_key()
    for name, is_multi_region in [("orders", False), ("everywhere", True), (ID, True)]:
        made = kms.create_key(Tags=[{"TagKey": "_custom_id_", "TagValue": name}], MultiRegion=is_multi_region)
        assert kms.describe_key(KeyId=name)["KeyMetadata"]["Arn"] == made["KeyMetadata"]["Arn"]


def test_unsigned_requests_need_the_option_and_no_browser(dev):
    def unsigned(service):
        config = botocore.config.Config(signature_version=botocore.UNSIGNED)
        return boto3.client(service, REGION, endpoint_url=f"http://127.0.0.1:{dev.base + 10}", config=config)

    up, _ = publish(dev)
    assert unsigned("kms").list_keys()["Keys"] == []
    assert unsigned("sts").get_caller_identity()["Arn"] == unsigned("iam").get_user()["User"]["Arn"]
    connection = http.client.HTTPConnection("127.0.0.1", dev.base + 10)
    headers = {"Origin": "http://127.0.0.1:1", "Content-Type": "application/x-www-form-urlencoded"}
    connection.request("POST", "/", "Action=GetCallerIdentity", headers)
    assert connection.getresponse().status in (400, 403)
    test_dev.stop(up)
    dev.up(f"--listen=127.0.0.1:{dev.base + 10}", "--fixed-credentials")
    with pytest.raises(ClientError, match="MissingAuthenticationToken"):
        unsigned("kms").list_keys()


def test_arns_of_another_partition_are_understood(dev):
    _, kms = publish(dev, "--region=us-gov-west-1")
    root = f"arn:aws-us-gov:iam::{ACCOUNT}:root"
    statement = {"Effect": "Allow", "Principal": {"AWS": root}, "Action": "kms:*", "Resource": "*"}
    arn = kms.create_key(Policy=json.dumps({"Statement": [statement]}))["KeyMetadata"]["Arn"]
    kms.encrypt(KeyId=arn.replace("arn:aws:", "arn:aws-us-gov:"), Plaintext=b"x")
    kms.create_grant(KeyId=arn, GranteePrincipal=root, Operations=["Decrypt"])


def test_each_request_of_a_connection_reaches_its_own_region(dev):
    publish(dev, f"--regions={REGION},{OTHER_REGION}")
    connection = http.client.HTTPConnection("127.0.0.1", dev.base + 10)
    clients = {
        name: boto3.Session("a", "b", region_name=name).client("kms", endpoint_url=f"http://127.0.0.1:{dev.base + 10}")
        for name in [REGION, OTHER_REGION]
    }
    requests = {}
    for name, client in clients.items():
        client.meta.events.register("before-send", lambda request, name=name, **_: requests.update({name: request}))
        client.create_key()
    dev.keyward("dev", "fault", "cut", REGION, OTHER_REGION, "--data", dev.data)
    for name in [REGION, OTHER_REGION, REGION]:
        connection.request("POST", "/", requests[name].body, dict(requests[name].headers))
        assert f":{name}:" in json.load(connection.getresponse())["KeyMetadata"]["Arn"]


@pytest.mark.parametrize(
    ("name", "text", "words"),
    [
        ("seed.yaml", "{" * 1_000_000, "nested more than 32"),
        ("seed.yaml", '{"}": ' * 100_000, "nested more than 32"),
        ("seed.yaml", f"A: &a {'x' * 100_000}\nKeys:\n- BackingKeys: [{'*a, ' * 20_000}]", "16 MiB"),
        ("seed.yaml", "Keys:\n" + "- KeyId: a\n" * 10_001, "10001 entries"),
        ("seed.toml", "[[principal]]\nname = 'a'\n" * 10_001, "10001 entries"),
        ("seed.toml", "[[key]]\nid =\u00a0'a'\n", "U+00A0 (no-break space) in column 5"),
        ("load.toml", "duration = '1s'\n" + "[[load]]\nname='a'\nrate='1'\nprincipals=999\n" * 23_000, "all loads"),
    ],
    ids=range(7),
)
def test_a_file_beyond_the_limits_is_refused_in_little_memory(dev, name, text, words):
    (path := dev.directory / name).write_text(text)
    line = f"bench --workload={path}" if name == "load.toml" else f"dev up --data={dev.data} --seed={path}"
    result = subprocess.run(
        # With `preexec_fn`, the threads of gRPC would run in the forked child, and can abort it.
        ["prlimit", f"--data={1 << 30}", dev.binary, *line.split()],
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )
    assert result.returncode in (1, 2) and words in result.stderr, result.stderr[:1000]
