"""A command that takes access away does so in all Regions, or asks which (docs/operate/regions.md)."""

import base64
import json

import boto3
import botocore.config
import pytest
from botocore.exceptions import ClientError
from history_support import ROOT_ONLY, Site, policy
from support import ACCOUNT, OTHER_REGION, REGION, Regions, wait_until
from test_access_commands import FAILED, REJECTED, USAGE

OTHER_ACCOUNT = "444455556666"


@pytest.fixture(scope="module")
def pair(binary):
    with Regions(binary) as regions:
        yield [Site(regions, it) for it in [REGION, OTHER_REGION]]


@pytest.fixture
def sites(pair):
    yield pair
    pair[0].regions.fault("heal")
    for site in pair:
        site.wait_for_links()


def states(sites, key):
    return [site(f"key show {key}")["KeyState"] for site in sites]


def write_denial(site, person, resource):
    denial = {"Effect": "Deny", "Principal": {"AWS": person.arn}, "Action": "kms:Encrypt", "Resource": resource}
    (site.regions.data / "policy.json").write_text(policy(ROOT_ONLY, denial))


def visitor(here, there, name):
    """Returns a key user of one Region as a caller of each."""
    person = here.principal(name)
    there.wait_for_links()
    here.wait_for_links()
    return person, [here.visiting(person), there.visiting(person)]


@pytest.mark.parametrize("names_the_key", [False, True])
def test_a_replica_keeps_out_whom_its_key_keeps_out(sites, names_the_key):
    here, there = sites
    person, callers = visitor(here, there, f"kept-out-{names_the_key}")
    key, open_key = here("key create --multi-region"), here.multi_region_key(there)
    write_denial(here, person, key["Arn"] if names_the_key else "*")
    here(f"key policy put {key['KeyId']} policy.json")
    here(f"key replicate {key['KeyId']} {OTHER_REGION}")
    wait_until(lambda: there.works(f"key encrypt {key['KeyId']}"))
    for caller in callers:
        assert caller.works(f"key encrypt {open_key}")
        assert "explicit deny" in caller.fails(f"key encrypt {key['KeyId']}")


def test_disabling_reaches_every_region_unless_told_otherwise(sites):
    here, there = sites
    key = here.multi_region_key(there)
    here(f"alias create alias/{key} {key}")
    for site, name in [(here, f"alias/{key}"), (there, key)]:
        assert [it["Done"] for it in site(f"key disable {name}")["Regions"]] == [True, True]
        assert states(sites, key) == ["Disabled", "Disabled"]
        here(f"key enable {key}")
        assert states(sites, key) == ["Enabled", "Disabled"]
        here(f"key enable {key} --all-regions")
    there(f"key disable {key} --this-region")
    assert states(sites, key) == ["Enabled", "Disabled"]
    there(f"key schedule-deletion {key} --this-region")
    here(f"key disable {key}")
    assert states(sites, key) == ["Disabled", "PendingDeletion"]


def test_a_region_that_is_missed_fails_the_command(sites):
    here, there = sites
    key, person = here.multi_region_key(there), here.principal("missed")
    shared, local = (here(f"access-key create {person.arn} {it}")["AccessKeyId"] for it in ["", "--local"])
    here.regions.fault("down", OTHER_REGION)
    wait_until(lambda: not here.regions.is_listening(OTHER_REGION))
    here(f"access-key delete {local}")
    waiting = [f"access-key disable {shared}", f"access-key delete {shared}", f"principal disable {person.arn}"]
    for command in [f"key disable {key} --timeout 2", *(f"{it} --wait 1" for it in waiting)]:
        assert f"have not applied the change: {OTHER_REGION}" in here.fails(command, status=FAILED)
    assert states([here], key) == ["Disabled"] and "disabled" in person.fails("key list")
    here(f"principal disable {person.arn} --no-wait")
    here.regions.fault("heal")
    wait_until(lambda: there.works("key list"))


def test_a_new_policy_and_a_deletion_ask_for_their_regions(sites):
    here, there = sites
    person, callers = visitor(here, there, "asked")
    key = here.multi_region_key(there)
    write_denial(here, person, f"arn:aws:kms:{REGION}:{ACCOUNT}:key/{key}")
    for command in [f"key policy put {key} policy.json", f"key schedule-deletion {key}", f"key delete-material {key}"]:
        assert "pass --all-regions, or --this-region" in here.fails(command, status=USAGE)
    assert all(it.works(f"key encrypt {key}") for it in callers)
    for site in sites:
        site(f"key policy put {key} policy.json --all-regions")
        assert all("explicit deny" in it.fails(f"key encrypt {key}") for it in callers)
    for _ in range(2):
        here(f"key schedule-deletion {key} --all-regions")
        assert states(sites, key) == ["PendingReplicaDeletion", "PendingDeletion"]
    for _ in range(2):
        here(f"key cancel-deletion {key}")
        assert states(sites, key) == ["Disabled", "Disabled"]


def test_a_region_that_has_missed_a_rotation_calls_no_ciphertext_invalid(sites):
    here, there = sites
    key = here.multi_region_key(there)
    env, once = there.env, botocore.config.Config(retries={"total_max_attempts": 1})
    session = boto3.Session(env["AWS_ACCESS_KEY_ID"], env["AWS_SECRET_ACCESS_KEY"], None, OTHER_REGION)
    kms = session.client("kms", endpoint_url=env["AWS_ENDPOINT_URL_KMS"], config=once)

    def error_of(blob):
        with pytest.raises(ClientError) as raised:
            kms.decrypt(CiphertextBlob=blob)
        return raised.value.response["Error"]["Code"], raised.value.response["ResponseMetadata"]["HTTPStatusCode"]

    def is_up_to_date():
        return [it["UpToDate"] for it in there(f"key replication {key}")["Regions"] if it["Region"] == OTHER_REGION]

    here.regions.fault("cut", REGION, OTHER_REGION)
    here(f"key rotate {key} --without-region {OTHER_REGION}")
    encrypted = here(f"key encrypt {key}")
    blob, material = base64.b64decode(encrypted["CiphertextBlob"]), bytes.fromhex(here.material(key))
    # SDKs retry every status 500.
    assert error_of(blob) == ("KeyUnavailableException", 500) and is_up_to_date() == [False]
    here.regions.fault("heal")
    wait_until(lambda: there.material(key) == material.hex() and is_up_to_date() == [True])
    assert kms.decrypt(CiphertextBlob=blob)["Plaintext"] == b"text"
    damaged = blob.replace(material, bytes(len(material)))
    wait_until(lambda: error_of(damaged) == ("InvalidCiphertextException", 400))


def test_a_file_is_signed_and_opens_only_under_an_own_or_a_named_key(sites):
    here, _ = sites
    stranger = here.person("stranger")
    here(f"principal create arn:aws:iam::{OTHER_ACCOUNT}:user/stranger --kind administrator --kind user --out stranger")
    owner = ROOT_ONLY | {"Principal": {"AWS": [f"arn:aws:iam::{it}:root" for it in [ACCOUNT, OTHER_ACCOUNT]]}}
    (here.regions.data / "shared.json").write_text(policy(owner))
    (here.regions.data / "plain").write_text("text")
    foreign, own = stranger("key create --policy shared.json")["Arn"], here("key create --alias alias/own")["Arn"]
    stranger(f"file encrypt --key-id {foreign} --context tenant=a plain -o foreign.kwd")
    for options, status in [("", FAILED), ("--context tenant=a", FAILED), ("--key-id alias/own", REJECTED)]:
        assert "pass that key's ARN as --key-id" in here.fails(
            f"file decrypt foreign.kwd -o - {options}", status=status
        )
    assert here.run(f"file decrypt foreign.kwd -o - --key-id {own} --key-id {foreign}").stdout == "text"

    for name, options, suite in [("a", "", "0x0578"), ("b", "--signed", "0x0578"), ("c", "--unsigned", "0x0478")]:
        assert here(f"file encrypt --key-id alias/own plain -o {name}.kwd {options}")["Suite"] == suite
        for keys in ["", "--key-id alias/own", f"--key-id {foreign} --key-id {own}"]:
            assert here.run(f"file decrypt {name}.kwd -o - {keys}").stdout == "text"
    assert json.dumps(here("file show a.kwd")).count("aws-crypto-public-key") == 1
