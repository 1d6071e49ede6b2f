"""The objects of a multi-Region key (docs/develop/kmip.md, "Several Regions")."""

import pytest
from history_support import Site
from kmip.core import enums
from kmip_support import AES, Client, RefusedError, name
from support import ACCOUNT, OTHER_REGION, REGION, Regions, wait_until


@pytest.fixture
def two(binary):
    with Regions(binary, "--kmip") as regions:
        regions.fault("slow", REGION, OTHER_REGION, "--ms", "150")
        yield Site(regions, REGION), Site(regions, OTHER_REGION)


def test_a_later_replica_serves_pykmips_client_and_refuses_changes(two):
    here, there = two
    client = Client(here, here.multi_region_key())
    kmip = client.connect()
    large = {kmip.register(content): content for content in (bytes([it]) * 30_000 for it in range(12))}
    with client.pykmip() as program:
        made = program.create(AES, 256, name="disk")
        expected = program.get(made)
    endpoint = client.replicate_to(there)
    with client.pykmip(endpoint) as program:
        wait_until(lambda: made in program.locate())
        assert program.get(made) == expected
    replica = client.connect(endpoint)
    assert {it: replica.content(it) for it in large} == large and replica.locate(name=name("disk")) == [made]
    for change in [lambda: replica.register(b"new"), lambda: replica.revoke(made), lambda: replica("destroy", made)]:
        with pytest.raises(RefusedError, match=f"^PERMISSION_DENIED.*is a replica: change its objects in {REGION}"):
            change()
    for _ in range(2):
        kmip("destroy", made)
        wait_until(lambda: made not in replica.locate())
        client.keyward(f"restore {made}")
        wait_until(lambda: made in replica.locate())
    here(f"key update-primary {client.key} {OTHER_REGION}")
    wait_until(lambda: all(it(f"key show {client.key}")["KeyState"] == "Enabled" for it in two))
    later = replica.register(b"later")
    wait_until(lambda: later in kmip.locate())
    assert there.records("SynchronizeObject", made, "Destroyed") and here.conflicts() == there.conflicts() == set()


def test_a_promotion_loses_no_object_and_reports_what_the_former_primary_has_changed(two):
    here, there = two
    client = Client(here, here.multi_region_key())
    old, new = client.connect(), client.connect(client.replicate_to(there))
    contents = {old.register(it): it for it in [b"revoked", b"destroyed"]}
    revoked, destroyed = contents
    wait_until(lambda: len(new.locate()) == 2)
    here.regions.fault("cut", REGION, OTHER_REGION)
    there(f"region promote --lost {REGION} --force")
    contents |= {old.register(b"old"): b"old", new.register(b"new"): b"new"}
    old.revoke(revoked, "KEY_COMPROMISE")
    old("destroy", destroyed)
    assert new.content(destroyed) == b"destroyed"
    here.regions.fault("heal")
    wait_until(lambda: there.conflicts() == {(f"{client.key} object {it}", "object") for it in [revoked, destroyed]})
    assert new.attributes(revoked)["State"] == enums.State.COMPROMISED.value
    here.regions.advance_clock(days=8)
    there(f"kmip restore {destroyed} --key-id {client.key}")
    for kmip in [old, new]:
        wait_until(lambda kmip=kmip: set(kmip.locate()) == set(contents))
        assert {it: kmip.content(it) for it in contents} == contents


def test_a_restored_primary_gets_its_later_objects_back_from_the_replica(two):
    here, there = two
    client = Client(here, here.multi_region_key())
    replica = client.connect(client.replicate_to(there))
    here("snapshot save backup.snapshot")
    later = client.connect().register(b"later")
    wait_until(lambda: later in replica.locate())
    here.restore("backup.snapshot")
    here.wait_for_links()
    wait_until(lambda: later in client.connect().locate())
    assert client.connect().content(later) == b"later"


def test_objects_that_a_full_budget_keeps_out_count_as_unshipped_and_are_not_lost(two):
    here, there = two
    client = Client(here, here.multi_region_key())
    kmip, replica = client.connect(), client.connect(client.replicate_to(there))
    there(f"quota budget set --account {ACCOUNT} --limit 1MiB")
    contents = {kmip.register(content): content for content in (bytes([it]) * 32_000 for it in range(60))}
    change = here(f"key replication {client.key}")["Change"]
    wait_until(lambda: here(f"region status --change {change}")["Links"][0]["HasChange"])
    wait_until(lambda: "budget" in str(there("region status")["Links"][0]["Failing"]))

    def is_up_to_date():
        return all(it["UpToDate"] for it in here(f"key replication {client.key}")["Regions"])

    assert not is_up_to_date() and here("region status")["Links"][0]["Unshipped"] > 0
    for move in [f"region fail-over --to {OTHER_REGION}", f"key update-primary {client.key} {OTHER_REGION}"]:
        assert f"{OTHER_REGION} lacks objects of" in here.fails(move)
    # Only a promotion moves the primary key now. The former one then outlasts its deletion date.
    there(f"region promote --lost {REGION} --force")
    wait_until(lambda: here(f"key replication {client.key}")["PrimaryRegion"] == OTHER_REGION)
    here(f"key schedule-deletion {client.key} --days 7 --this-region")
    here.regions.advance_clock(days=8)
    wait_until(lambda: "a deletion waits" in (here.node / "node.log").read_text())
    assert f"{OTHER_REGION} lacks objects of" in here.fails(f"region confirm-deletions {client.key}")
    assert len(replica.locate()) < len(contents)
    there(f"quota budget set --account {ACCOUNT} --limit 64MiB")
    wait_until(lambda: here(f"key deletion status {client.key}")["KeyState"] == "Deleted")
    assert {it: replica.content(it) for it in replica.locate()} == contents
