"""Every origin of a key, with every user of keys (docs/reference/keys.md)."""

import contextlib
import re
import secrets

import pytest
import test_kubernetes_plugin as kubernetes
from console_support import Console
from hsm_support import Token, connect, create_key, create_store
from root_support import open_site, write_secret
from s3_support import DATA, User, fails, sse, succeeds
from support import OTHER_REGION, REGION, Regions, reserve_ports, wait_until
from test_access_commands import Person
from test_recovery_key import Site
from test_root_kms import profile
from xks_proxy import XksProxy, dev_options

ORIGINS = ["generated", "imported", "replica", "token", "external"]


class World:
    def __init__(self, regions, token, proxy):
        self.regions, self.token, self.user = regions, token, User(regions)
        self.dev, kms = Person(regions, regions.env[REGION] | token.variables), self.user.kms
        regions.keyward(*token.registration())
        external = kms.create_custom_key_store(CustomKeyStoreName="xks", **proxy.store_parameters())["CustomKeyStoreId"]
        self.stores = [create_store(kms), external]
        assert [connect(kms, store)["ConnectionState"] for store in self.stores] == ["CONNECTED"] * 2
        imported, there = self.user.key(Origin="EXTERNAL"), Person(regions, regions.env[OTHER_REGION])
        self.dev(f"key import {imported} --encoding hex", stdin=secrets.token_hex(32))
        primary = there("key create --multi-region")["Arn"]
        there(f"key replicate {primary} {REGION}")
        self.keys = {
            "generated": self.user.key(),
            "imported": imported,
            "replica": primary.replace(OTHER_REGION, REGION),
            "token": create_key(kms, self.stores[0]),
            "external": self.user.key(Origin="EXTERNAL_KEY_STORE", CustomKeyStoreId=external, XksKeyId=proxy.add_key()),
        }
        wait_until(lambda: all(succeeds(self.encrypt, key) for key in self.keys.values()))

    def encrypt(self, key):
        return self.user.kms.encrypt(KeyId=key, Plaintext=b"text")["CiphertextBlob"]


@pytest.fixture(scope="module")
def world(binary, module_directory):
    token = Token(module_directory("token"))
    with pytest.MonkeyPatch.context() as patch, XksProxy("/kms/xks/v1") as proxy:
        patch.setenv("SOFTHSM2_CONF", token.variables["SOFTHSM2_CONF"])
        with Regions(binary, "--s3", "--allow-hsm-modules", token.module, *dev_options()) as regions:
            yield World(regions, token, proxy)


@pytest.fixture(params=ORIGINS)
def key(world, request):
    return world.keys[request.param]


def test_files(world, key, tmp_path):
    (tmp_path / "plain").write_bytes(DATA)
    world.dev.run(f"file encrypt --key-id {key} {tmp_path}/plain --out {tmp_path}/sealed")
    world.dev.run(f"file decrypt {tmp_path}/sealed --out {tmp_path}/opened")
    assert (tmp_path / "opened").read_bytes() == DATA


def test_s3(world, key):
    for bucket_key in [False, True]:
        bucket = world.user.bucket()
        world.user.put(bucket, **sse(key, BucketKeyEnabled=bucket_key))
        assert world.user.get(bucket) == DATA


def test_the_kubernetes_plugin(world, key):
    with contextlib.ExitStack() as stack:
        plugin = kubernetes.Site(world.regions, stack).plugin(key)
        assert plugin.decrypt(plugin.encrypt(kubernetes.SEED)) == kubernetes.SEED


def test_the_root_of_another_region(world, binary, key, tmp_path):
    root = {
        "provider": "aws-kms",
        "path": "root.kms",
        "key_arn": key,
        "kms_endpoint": world.dev.env["AWS_ENDPOINT_URL_KMS"],
        "credentials_file": write_secret(tmp_path / "credentials", profile(world.user.credentials)),
    }
    with open_site(binary, tmp_path) as site:
        node = site.machine(root, region="ap-south-1").initialize()
        node.restart()
        assert node.decrypts()


def test_re_encrypt(world, key):
    for other in world.keys.values():
        blob = world.user.kms.re_encrypt(CiphertextBlob=world.encrypt(key), DestinationKeyId=other)["CiphertextBlob"]
        assert world.user.kms.decrypt(CiphertextBlob=blob, KeyId=other)["Plaintext"] == b"text"


def test_grants(world, key):
    grantee, blob = world.user.user(), world.encrypt(key)
    grant = world.user.kms.create_grant(KeyId=key, GranteePrincipal=grantee.arn, Operations=["Decrypt"])["GrantId"]
    assert grantee.kms.decrypt(CiphertextBlob=blob)["Plaintext"] == b"text"
    world.user.kms.revoke_grant(KeyId=key, GrantId=grant)
    fails("AccessDeniedException", grantee.kms.decrypt, CiphertextBlob=blob)


def test_the_console(world, binary, key):
    name = key.split("/")[1]
    with Console(binary, world.dev.env) as console:
        for tab in ["", "/usage", "/policy", "/grants", "/details", "/delete"]:
            assert name in console.client.get(f"/keys/{name}{tab}").text


def test_bench(world, key):
    load = "--mix encrypt,decrypt,generate-data-key --in-flight 2 --duration 1s --warm-up 0s"
    before = world.regions.kms_calls(key)
    world.dev(f"bench --key-id {key} {load} --require errors<=0%")
    wait_until(lambda: world.regions.kms_calls(key) > before)


def test_a_restore(world, binary):
    dev, data = world.dev, world.regions.data
    blobs = [dev.run(f"key encrypt {key}").stdout for key in world.keys.values()]
    dev("recovery-key create recovery.key")
    dev("recovery-key set recovery.key.pub")
    dev("snapshot save all.snapshot")
    assert "recoveryKeyFingerprint" in dev.run("audit query --event ExportToRecoveryKey --output json").stdout
    with reserve_ports() as ports:
        site = Site(binary, data, ports.getsockname()[1] + 1)
        options = f"--allow-running-region --recovery-key recovery.key {site.first_machine('restored')}"
        site.nobody(f"snapshot restore all.snapshot {options}")
        config = data / "restored/keyward.toml"
        section = re.compile(r"^\[key_stores\]\n(?:[^\[\n].*\n|\n)*", re.MULTILINE)
        allowed = section.search((data / REGION / "node-1/keyward.toml").read_text())[0]
        config.write_text(section.sub("", config.read_text()) + "\n" + allowed)
        with site.running("restored") as operator:
            admin = operator.person(dev.env["KEYWARD_CERT"].removesuffix(".pem"))
            for store in world.stores:
                admin(f"key-store connect {store}")
            wait_until(lambda: operator("region status")["Admitted"])
            assert [admin.run("key decrypt", stdin=blob).stdout for blob in blobs] == ["text"] * len(ORIGINS)
