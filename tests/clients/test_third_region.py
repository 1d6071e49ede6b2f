"""A third Region with wide links does not change what a narrow link grants (docs/operate/regions.md)."""

import json
import os
import subprocess

import pytest
from parity.access import OTHER_ACCOUNT
from support import ACCOUNT, OTHER_REGION, REGION, Regions, run, wait_until

THIRD_REGION = "ap-south-1"


@pytest.fixture(scope="module")
def regions(binary):
    with Regions(binary, names=[REGION, OTHER_REGION, THIRD_REGION]) as regions:
        yield regions


@pytest.fixture(autouse=True)
def wide_links(regions):
    regions.fault("heal")
    for region in [OTHER_REGION, THIRD_REGION]:
        regions.keyward("region", "trust", region, "--wide")


def attempt(regions, region, *arguments):
    command = [regions.binary, *arguments, "--output", "json"]
    return subprocess.run(command, env=os.environ | regions.env[region], capture_output=True, text=True, check=False)


def test_an_unnamed_principal_does_not_hide_its_namesake_of_another_region(regions, tmp_path):
    arn = f"arn:aws:iam::{ACCOUNT}:user/outsider"
    new = ["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes"]
    run(*new, "-subj", "/CN=ca", "-keyout", "ca.key", "-out", "ca.pem", cwd=tmp_path)
    issuer = ["-CA", "ca.pem", "-CAkey", "ca.key"]
    for extension in [f"subjectAltName=URI:{arn}", "basicConstraints=CA:FALSE", "extendedKeyUsage=clientAuth"]:
        issuer += ["-addext", extension]
    run(*new, "-subj", "/CN=user", "-keyout", "user.key", "-out", "user.pem", *issuer, cwd=tmp_path)
    for region in [OTHER_REGION, THIRD_REGION]:
        regions.keyward("principal", "create", arn, "--kind", "user", "--outside", region=region)
        regions.keyward("authority", "add", tmp_path / "ca.pem", region=region)
    wait_until(lambda: len(json.loads(attempt(regions, REGION, "authority", "list").stdout)["Authorities"]) == 2)

    def call():
        credentials = ["--operator-cert", tmp_path / "user.pem", "--operator-key", tmp_path / "user.key"]
        return attempt(regions, REGION, "cluster", "ca", *credentials)

    wait_until(lambda: call().returncode == 0)
    # Both ways, because the order of the Regions' ids is random.
    for narrow, wide in [(OTHER_REGION, THIRD_REGION), (THIRD_REGION, OTHER_REGION)]:
        regions.keyward("region", "trust", narrow, "--accounts", OTHER_ACCOUNT)
        regions.keyward("region", "trust", wide, "--wide")
        assert (result := call()).returncode == 0, result.stderr
    regions.keyward("region", "trust", OTHER_REGION, "--accounts", OTHER_ACCOUNT)
    assert "does not name" in call().stderr


def test_no_replica_in_an_unnamed_account_arrives_through_a_third_region(regions):
    def describe(region, key):
        return attempt(regions, region, "key", "show", key)

    def new_key(primary, *replicas):
        """Returns once the third Region knows all replicas."""
        created = wait_until(lambda: attempt(regions, primary, "key", "create", "--multi-region").stdout)
        key = json.loads(created)["KeyId"]
        for replica in replicas:
            regions.keyward("key", "replicate", key, replica, region=primary)
            wait_until(lambda replica=replica: f":kms:{replica}:" in describe(THIRD_REGION, key).stdout)
        return key

    def wait_for(key):
        wait_until(lambda: describe(REGION, key).returncode == 0)

    # A Region uses multi-Region keys only after it has heard from the others.
    wait_for(new_key(OTHER_REGION, THIRD_REGION, REGION))
    regions.fault("cut", REGION, OTHER_REGION)
    wait_for(new_key(OTHER_REGION, THIRD_REGION, REGION))

    regions.keyward("region", "trust", OTHER_REGION, "--accounts", OTHER_ACCOUNT)
    refused = new_key(OTHER_REGION, THIRD_REGION, REGION)
    # This one follows in the third Region's feed.
    wait_for(new_key(THIRD_REGION, REGION))
    assert "NotFound" in describe(REGION, refused).stderr
