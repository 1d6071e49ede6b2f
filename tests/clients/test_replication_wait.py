"""ReplicateKey and UpdatePrimaryRegion wait up to 2 s for the other Region, and succeed without it."""

import time

import pytest
from parity.access import Caller
from parity.client import key_id
from parity.table import Evidence
from support import OTHER_REGION, REGION, Regions, wait_until

WAIT_SECONDS = 2


@pytest.fixture(scope="module")
def regions(binary):
    with Regions(binary, "--nodes", "3") as regions:
        yield regions


def client_of_node(regions, node):
    client = Caller("grpc", regions, Evidence("", "grpc", set()))
    endpoint = regions.env[REGION]["KEYWARD_ENDPOINTS"].split(",")[node]
    return client._copy(_variables={"KEYWARD_ENDPOINTS": endpoint}), client.other


def gave_up(call, **request):
    """Makes a call. Returns whether it took so long that it may have stopped waiting, as it may on a busy machine."""
    began = time.monotonic()
    call(**request)
    return time.monotonic() - began >= WAIT_SECONDS


def knows_that_it_is_primary(metadata):
    return metadata["KeyState"] == "Updating" or metadata["MultiRegionConfiguration"]["MultiRegionKeyType"] == "PRIMARY"


@pytest.mark.parametrize("node", range(3))
def test_the_other_region_knows_the_change_when_the_call_returns(regions, node):
    here, there = client_of_node(regions, node)
    regions.fault("slow", REGION, OTHER_REGION, "--ms", "50")
    key = key_id(here.key(MultiRegion=True))
    if gave_up(here.ReplicateKey, KeyId=key, ReplicaRegion=OTHER_REGION):
        there.wait_for_state(key, "Enabled")
    assert there.describe(key)["KeyState"] == "Enabled"
    wait_until(
        lambda: not any(one["Creating"] for one in here.outcome("GetKeyReplicationStatus", {"KeyId": key})["Regions"])
    )
    assert gave_up(here.UpdatePrimaryRegion, KeyId=key, PrimaryRegion=OTHER_REGION) or knows_that_it_is_primary(
        there.describe(key)
    )


def test_replication_stays_asynchronous(regions):
    here, _ = client_of_node(regions, 0)
    key = key_id(here.key(MultiRegion=True))
    regions.fault("down", OTHER_REGION)
    wait_until(lambda: not any(regions.is_listening(OTHER_REGION, node) for node in [1, 2, 3]))
    assert gave_up(here.ReplicateKey, KeyId=key, ReplicaRegion=OTHER_REGION)
    assert here.describe(key)["MultiRegionConfiguration"]["ReplicaKeys"][0]["Region"] == OTHER_REGION
