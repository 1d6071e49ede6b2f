"""The budgets of docs/operate/limits.md#budgets."""

import pytest
from botocore.exceptions import ClientError
from support import ACCOUNT, OTHER_REGION, REGION, Regions, wait_until
from test_access_commands import USAGE, Person

MIB = 1 << 20
NEIGHBOUR = "444455556666"


@pytest.fixture(scope="module")
def regions(binary):
    with Regions(binary) as regions:
        yield regions


@pytest.fixture
def dev(regions):
    return Person(regions, regions.env[REGION])


def budget(person, account=ACCOUNT):
    return person(f"quota budget list --account {account}")["Budgets"][-1]


def kms_of(dev, account, name):
    arn = f"arn:aws:iam::{account}:user/{name}"
    dev(f"principal create {arn} --kind administrator --out {name}")
    return dev.aws("kms", dev(f"access-key create {arn}")), arn


def test_a_full_account_is_rejected_alone_until_it_deletes_or_gets_more(dev):
    kms, arn = kms_of(dev, "777788889999", "greedy")
    neighbour, _ = kms_of(dev, NEIGHBOUR, "neighbour")
    key = kms.create_key()["KeyMetadata"]["Arn"]
    dev("quota budget set --account 777788889999 --limit 1MiB")
    context = {f"{number}{'k' * 500}": "v" * 384 for number in range(8)}

    def create_grant():
        constraints = {"EncryptionContextSubset": context}
        return kms.create_grant(KeyId=key, GranteePrincipal=arn, Operations=["Decrypt"], Constraints=constraints)

    grants = []
    with pytest.raises(ClientError, match=r"LimitExceededException.*777788889999.*quota budget set"):
        for _ in range(200):
            grants.append(create_grant()["GrantId"])
    full = budget(dev, "777788889999")
    assert 0.98 * MIB < full["Used"] <= full["Limit"] == MIB and not full["Default"]
    assert dev("quota budget list")["Budgets"][2] == full
    neighbour.create_key(Description="d" * 8000)

    dev.regions.restart()
    assert budget(dev, "777788889999") == full
    kms.revoke_grant(KeyId=key, GrantId=grants[0])
    create_grant()
    with pytest.raises(ClientError, match="LimitExceededException"):
        create_grant()
    dev("quota budget reset --account 777788889999")
    create_grant()
    assert dev.records("SetBudget", "777788889999", str(MIB))


def test_bad_budgets_are_rejected(dev):
    assert "MiB or GiB" in dev.fails("quota budget set --each-account --limit 5", status=USAGE)
    assert "1 MiB to 1024 GiB" in dev.fails("quota budget set --all-accounts --limit 0MiB")
    assert "ValidationException" in dev.fails("quota budget set --account 12 --limit 1GiB")


def test_tombstones_and_expired_sessions_are_freed_in_all_regions(dev):
    other = Person(dev.regions, dev.regions.env[OTHER_REGION])
    account = "121212121212"
    dev(f"user create gone --account {account}")
    access_key = dev(f"access-key create arn:aws:iam::{account}:user/gone")
    dev.aws("sts", access_key).get_session_token(DurationSeconds=900)
    wait_until(lambda: access_key["AccessKeyId"] in other.run("access-key list").stdout)
    dev(f"access-key delete {access_key['AccessKeyId']}")
    dev(f"user delete gone --account {account}")
    # The newest change of a Region stays.
    dev.new_user()
    later = dev.new_user()
    wait_until(lambda: later.arn in other.run("principal list").stdout)
    assert budget(dev, account)["Used"] > 0 and budget(other, account)["Used"] > 0

    dev.regions.advance_clock(days=8)
    wait_until(lambda: budget(dev, account)["Used"] == budget(other, account)["Used"] == 0)
