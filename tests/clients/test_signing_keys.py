"""Over a narrow link, a Region gets signing keys for its own name, and no secrets (docs/reference/parties.md)."""

import json
from unittest import mock

import pytest
from parity.access import Caller, allow, root, trust
from parity.client import error_name
from parity.table import Evidence
from support import ACCOUNT, OTHER_REGION, REGION, Regions, wait_until

NARROW = ["--accounts", ACCOUNT, "--keys", "all"]


@pytest.fixture
def regions(binary):
    with Regions(binary, "--trust-keys", "all") as regions:
        yield regions


@pytest.fixture
def dev(regions):
    return Caller("aws", regions, Evidence("signing keys", "aws", shown=set()))


def is_accepted(caller):
    return not error_name(caller.outcome("GetCallerIdentity", {}))


def new_user(dev):
    """Creates a user in REGION, and waits until OTHER_REGION accepts it."""
    user = dev.user(allow("*"))
    wait_until(lambda: is_accepted(user.other) and user.other.can("ListKeys"))
    return user


def register(regions, dev, name, region):
    key = json.loads(regions.keyward("service", "register", name, "--output", "json", region=region))
    return dev.with_credentials(key)._copy(_region=region)


def verifies(service, name, user, signed_for):
    """Returns whether the Region of a service accepts a signature that names the Region `signed_for`."""
    with mock.patch("parity.access.REGION", signed_for):
        return service.call("AuthorizeRequest", **user.signature_for(name))["Status"] == "Valid"


def through_other_url(regions, caller):
    """Returns a client that signs for REGION, and calls OTHER_REGION."""
    urls = {name: value for name, value in regions.env[OTHER_REGION].items() if name.startswith("AWS_ENDPOINT_URL")}
    return caller._copy(_variables=caller._variables | urls)


def test_access_keys_and_sessions_outlive_their_home_region(regions, dev):
    service, user = register(regions, dev, "backup.example", OTHER_REGION), new_user(dev)
    session = user.session()
    wait_until(lambda: is_accepted(session.other) and verifies(service, "backup.example", user, OTHER_REGION))
    regions.fault("down", REGION)
    wait_until(lambda: not regions.is_listening(REGION))

    key = user.other.key()
    assert user.other.can_encrypt(key) and session.other.can_encrypt(key) and is_accepted(user.other)
    assert verifies(service, "backup.example", user, OTHER_REGION)
    wrong = dev.with_credentials(user.credentials | {"SecretAccessKey": "wrong"})
    wrong.other.fails("InvalidSignature", "ListKeys")


def test_a_region_can_verify_and_sign_only_for_its_own_name(regions, dev):
    user = new_user(dev)
    # These are registered later than the access key, so its signing keys must be topped up.
    here, there = register(regions, dev, "here.example", REGION), register(regions, dev, "there.example", OTHER_REGION)
    wait_until(lambda: verifies(there, "there.example", user, OTHER_REGION))
    assert not verifies(there, "there.example", user, REGION)
    # The other Region could have made this signature.
    assert not verifies(here, "here.example", user, OTHER_REGION)
    assert verifies(here, "here.example", user, REGION)

    regions.keyward("region", "trust", OTHER_REGION, "--wide")
    assert verifies(here, "here.example", user, OTHER_REGION)
    wait_until(lambda: verifies(there, "there.example", user, REGION))

    # The other Region drops the secret.
    regions.keyward("region", "trust", OTHER_REGION, *NARROW)
    wait_until(lambda: not verifies(there, "there.example", user, REGION))
    assert verifies(there, "there.example", user, OTHER_REGION)

    # It keeps its signing keys when the link ends.
    regions.keyward("region", "forget", OTHER_REGION)
    assert not verifies(here, "here.example", user, OTHER_REGION)


def test_the_home_region_verifies_what_the_other_one_cannot(regions, dev):
    user, key = new_user(dev), dev.key()
    forwarded = through_other_url(regions, user)
    assert forwarded.can_encrypt(key)
    assert user.other.GetUser()["User"]["Arn"] == user.arn
    wrong = dev.with_credentials(user.credentials | {"SecretAccessKey": "wrong"})
    through_other_url(regions, wrong).fails("InvalidSignature", "Encrypt", KeyId=key, Plaintext=b"x")
    assert "Signature" in error_name(wrong.other.outcome("GetUser", {}))


def test_no_new_secret_passes_through_a_region_with_a_narrow_link(regions, dev):
    user, role = new_user(dev), dev.role(trust(root()))
    forwarded, assume = through_other_url(regions, user), {"RoleArn": role, "RoleSessionName": "session"}
    assert f"{OTHER_REGION} would see" in user.other.denied("CreateAccessKey")
    forwarded.denied("GetSessionToken")
    forwarded.denied("AssumeRole", **assume)
    assert len(user.ListAccessKeys()["AccessKeyMetadata"]) == 1

    # The other Region knows the secrets of its own principals anyway.
    regions.keyward("user", "create", "theirs", region=OTHER_REGION)
    arn = f"arn:aws:iam::{ACCOUNT}:user/theirs"
    key = json.loads(regions.keyward("access-key", "create", arn, "--output", "json", region=OTHER_REGION))
    theirs = dev.with_credentials(key, arn)
    wait_until(lambda: is_accepted(theirs))
    assert through_other_url(regions, theirs).can("GetSessionToken")

    regions.keyward("region", "trust", OTHER_REGION, "--wide")
    assert forwarded.can("AssumeRole", **assume)
