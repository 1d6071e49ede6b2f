"""kms:TrailingDaysWithoutKeyUsage as a guard against disabling or deleting a key in use (docs/govern/policies.md)."""

import json

import pytest
from parity.access import DEV, Caller, allow, deny, key_policy, root
from parity.client import error_name
from parity.table import Evidence
from support import REGION, Regions, wait_until

DAYS = "kms:TrailingDaysWithoutKeyUsage"
GUARDED = ["DisableKey", "ScheduleKeyDeletion"]
GUARD = deny([f"kms:{name}" for name in GUARDED], to="*", NumericLessThanEquals={DAYS: 90})


@pytest.fixture(scope="module")
def regions(binary):
    with Regions(binary, "--nodes", "3", names=[REGION]) as regions:
        yield regions


@pytest.fixture(scope="module")
def nodes(regions):
    """A client of each node."""
    client = Caller("grpc", regions, Evidence("last use", "grpc", shown=set()))
    return [client.at(endpoint) for endpoint in regions.env[REGION]["KEYWARD_ENDPOINTS"].split(",")]


def guarded_key(client):
    return client.key(Policy=key_policy(allow("kms:*", to=root()), GUARD))


def has_days(client, key, days):
    """Returns whether DisableKey sees this value. The call changes nothing, because a Deny matches."""
    other = {"Effect": "Allow", "Principal": {"AWS": DEV}, "NotAction": "kms:DisableKey", "Resource": "*"}
    client.PutKeyPolicy(
        KeyId=key,
        Policy=json.dumps({"Statement": [other, deny("kms:DisableKey", to="*", NumericEquals={DAYS: days})]}),
    )
    return "explicit deny" in client.denied("DisableKey", KeyId=key)


def test_whole_days_since_the_creation_or_the_last_use(regions, nodes):
    client = nodes[0]
    key = client.key()
    assert has_days(client, key, 0) and not has_days(client, key, 1)
    regions.advance_clock(days=2, hours=23)
    client.describe(key)
    client.fails("DryRunOperation", "Encrypt", KeyId=key, Plaintext=b"x", DryRun=True)
    assert has_days(client, key, 2)
    nodes[1].encrypt(key)
    wait_until(lambda: "KeyLastUsage" in client.GetKeyLastUsage(KeyId=key))
    regions.advance_clock(days=1, hours=2)
    assert has_days(client, key, 1)


def test_a_use_counts_at_once_on_every_node(regions, nodes):
    unused, *keys = [guarded_key(nodes[0]) for _ in range(7)]
    regions.advance_clock(days=90, hours=1)
    nodes[0].denied("DisableKey", KeyId=unused)
    regions.advance_clock(days=1)
    for index, key in enumerate(keys):
        nodes[index % 3].encrypt(key)
        assert "explicit deny in a resource-based policy" in nodes[0].denied(GUARDED[index % 2], KeyId=key)
    for operation in GUARDED:
        wait_until(lambda operation=operation: nodes[0].can(operation, KeyId=unused))


def test_a_use_is_not_lost_with_a_node(regions, nodes):
    """A use that follows the creation is reported only after a minute. So the crash loses it in memory."""
    client = nodes[0]
    unused, unguarded = guarded_key(client), client.key()
    regions.advance_clock(days=100)
    used = client.key()
    nodes[2].encrypt(used)
    regions.fault("down", f"{REGION}/3")
    wait_until(lambda: not regions.is_listening(REGION, 3))
    # The first attempts may time out, if node 3 was the leader.
    assert "node 3 has not reported its last uses" in client.denied("ScheduleKeyDeletion", KeyId=unused)
    client.ScheduleKeyDeletion(KeyId=unguarded)
    regions.fault("heal")
    wait_until(lambda: error_name(client.attempt("DisableKey", KeyId=unused)) is None)
    assert client.GetKeyLastUsage(KeyId=used)["KeyLastUsage"]["Operation"] == "Encrypt"


def test_who_can_simulate_and_explain_know_the_value(regions, nodes):
    def ask(*arguments):
        return json.loads(regions.keyward(*arguments, "--output", "json"))

    def who_can():
        return {one["Arn"]: one["Conditional"] for one in ask("key", "who-can", key, "disable-key")["Principals"]}

    key = guarded_key(nodes[0])
    assert who_can() == {}
    request_id = nodes[0].denied("DisableKey", KeyId=key).rsplit(" ", 1)[1].rstrip(")")
    assert DAYS in str(ask("explain", request_id))
    regions.advance_clock(days=92)
    assert who_can()[DEV] is False and ask("policy", "simulate", DEV, "disable-key", "--key-id", key)["Allowed"]
