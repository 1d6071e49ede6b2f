"""Linked Regions converge after one of them has returned to older state (docs/operate/restore.md)."""

import subprocess

import pytest
from history_support import ROOT_ONLY, Site, policy
from support import OTHER_REGION, REGION, Regions, reserve_ports, wait_until

THIRD_REGION = "ap-south-1"
DECRYPT = {"Effect": "Allow", "Action": "kms:*", "Resource": "*"}


def sites(binary, *names):
    with Regions(binary, names=names) as regions:
        everywhere = [Site(regions, name) for name in names]
        for site in everywhere:
            site.wait_for_links()
        yield everywhere


@pytest.fixture
def two(binary):
    yield from sites(binary, REGION, OTHER_REGION)


@pytest.fixture
def three(binary):
    yield from sites(binary, REGION, OTHER_REGION, THIRD_REGION)


def test_a_material_is_not_lost_while_a_region_may_still_send_it(three):
    _, primary, restored = three
    key = primary.multi_region_key(restored)
    first = primary.material(key)
    restored("snapshot save backup.snapshot")
    primary(f"key rotate {key}")
    wait_until(lambda: primary.material(key) != first)
    ciphertext = primary(f"key encrypt {key}", stdin="secret")["CiphertextBlob"]
    primary.freeze()
    restored.restore("backup.snapshot")
    wait_until(lambda: restored("region status")["Admitted"])
    error = restored.fails("key decrypt", stdin=ciphertext)
    assert "KeyUnavailable" in error and "still catching up" in error and "root list" not in error
    primary.thaw()
    wait_until(lambda: restored.works("key decrypt", stdin=ciphertext))


def test_a_key_that_returns_from_another_region_is_closed_until_it_gets_a_policy(two):
    here, there = two
    denied = here.principal("denied")
    here("snapshot save backup.snapshot")
    key = here.multi_region_key(there)
    strict = policy(ROOT_ONLY, DECRYPT | {"Effect": "Deny", "Principal": {"AWS": denied.arn}})
    here(f"key policy put {key} - --this-region", stdin=strict)
    ciphertext = here(f"key encrypt {key}", stdin="secret")["CiphertextBlob"]

    for _ in range(2):
        here.restore("backup.snapshot")
        here.wait_for_links()
        wait_until(lambda: here(f"key show {key}")["KeyState"] == "Disabled")
        assert "AccessDenied" in here.fails(f"key enable {key}")
        assert [arn.rsplit("/")[-1] for arn in here("region history")["ClosedKeys"]] == [key]
        assert "1 closed keys" in here.fails("region history --check", status=1)

        here(f"key reopen {key} -", stdin=strict)
        assert "is not closed" in here.fails(f"key reopen {key} -", stdin=policy(ROOT_ONLY), status=1)
        assert here.run("key decrypt", stdin=ciphertext).stdout == "secret"
        assert "AccessDenied" in denied.fails("key decrypt", stdin=ciphertext)
        wait_until(lambda: here.works("region history --check"))
        assert here("region history")["Cause"] == "restore"


def test_a_revocation_on_an_old_disk_image_reaches_the_other_region(two):
    here, there = two
    key, user = here.multi_region_key(there), here.principal("leaver")
    image = here.take_image()
    for command in ["disable", "enable"]:
        here(f"principal {command} {user.arn}")
    here.wait_for_links()
    wait_until(lambda: there.visiting(user).works(f"key encrypt {key}"))

    here.regions.fault("cut", REGION, OTHER_REGION)
    here.return_to(image)
    here(f"principal disable {user.arn} --no-wait")
    for number in range(3):
        here.principal(f"later-{number}")
    here.regions.fault("heal")

    wait_until(lambda: not there.visiting(user).works(f"key encrypt {key}"))
    here.wait_for_links()
    assert not here.visiting(user).works(f"key encrypt {key}")
    assert here("region history")["Cause"] == "old-disks"


def test_a_promotion_does_not_bring_back_material_that_was_rotated_away(three):
    primary, absent, witness = three
    key = primary.multi_region_key(absent, witness)
    leaked = primary.material(key)
    for site in [primary, witness]:
        site.regions.fault("cut", site.region, absent.region)
    primary(f"key rotate {key} --without-region {absent.region}")
    wait_until(lambda: witness.material(key) != leaked)
    fresh = witness.material(key)
    assert absent.material(key) == leaked

    primary.regions.fault("down", primary.region)
    absent(f"region promote --lost {primary.region} --force")
    primary.regions.fault("heal")
    for site in three:
        site.wait_for_links()
    wait_until(lambda: [site.material(key) for site in three] == [fresh] * 3)


def test_a_restored_copy_does_not_confirm_material_for_the_real_region(two, tmp_path):
    primary, real = two
    key = primary.multi_region_key(real)
    before = primary.material(key)
    primary.wait_for_links()
    real("snapshot save backup.snapshot")
    real.freeze()
    with reserve_ports() as ports:
        address = f"127.0.0.1:{ports.getsockname()[1] + 1}"
        files = f"--config {tmp_path}/keyward.toml --data {tmp_path}/data --roots-of {real.node}/keyward.toml"
        real(f"snapshot restore backup.snapshot {files} --address {address} --listen {address}")
        copy = Site(real.regions, real.region)
        copy.env = real.env | {"KEYWARD_ENDPOINTS": address}
        command = [real.regions.binary, "server", "--config", tmp_path / "keyward.toml"]
        with subprocess.Popen(command, stderr=subprocess.DEVNULL) as server:
            try:
                wait_until(lambda: copy.works(f"key encrypt {key}"))
                primary(f"key rotate {key}")
                wait_until(lambda: "copy of it" in (primary("region status")["Links"][0]["Failing"] or ""))
                assert primary.material(key) == before
            finally:
                server.kill()
    real.thaw()
    wait_until(lambda: primary.material(key) != before)
    ciphertext = primary(f"key encrypt {key}", stdin="secret")["CiphertextBlob"]
    assert real.run("key decrypt", stdin=ciphertext).stdout == "secret"


def test_grants_that_their_region_has_lost_end_and_lost_revocations_win(two):
    here, there = two
    key = here.multi_region_key(there)
    granted, revoked, bystander = (here.principal(name) for name in ["granted", "revoked", "bystander"])
    here(f"policy detach KeywardKeyUser {granted.user}")
    here("snapshot save backup.snapshot")
    here(f"policy attach KeywardKeyUser {granted.user}")
    here(f"policy detach KeywardKeyUser {revoked.user}")
    newcomer = here.principal("newcomer")
    here.wait_for_links()

    def encrypts(person):
        return [site.visiting(person).works(f"key encrypt {key}") for site in two]

    assert encrypts(granted) == encrypts(newcomer) == [True, True]
    here.restore("backup.snapshot")
    expected = {(granted.arn, "reverted"), (revoked.arn, "reverted"), (revoked.arn, "disabled"), (newcomer.arn, "lost")}
    wait_until(lambda: encrypts(granted) == encrypts(newcomer) == [False, False])
    wait_until(lambda: there.conflicts() == expected)
    wait_until(lambda: encrypts(bystander) == [True, True])
    wait_until(lambda: encrypts(revoked) == [False, False])

    assert "the last conflict has" in there.fails("region dismiss-conflicts 99", status=None)
    there(f"region dismiss-conflicts {there('region history')['LastConflict']}")
    assert there("region history")["Conflicts"] == []
    wait_until(lambda: there.works("region history --check"))
    here(f"principal enable {revoked.arn}")
    wait_until(lambda: encrypts(revoked) == [True, True])


def test_a_change_after_a_restore_does_not_hide_a_lost_revocation(two):
    here, there = two
    key, user = here.multi_region_key(there), here.principal("revoked")
    here("snapshot save backup.snapshot")
    here(f"policy detach KeywardKeyUser {user.user}")
    here.wait_for_links()
    here.regions.fault("cut", REGION, OTHER_REGION)
    here.restore("backup.snapshot")
    here(f"policy attach KeywardKeyAdministrator {user.user}")
    assert f"changes of {OTHER_REGION} have not arrived" in here.fails("region history --check", status=1)
    here.regions.fault("heal")
    here.wait_for_links()
    assert not there.visiting(user).works(f"key encrypt {key}")
    assert there.conflicts() == {(user.arn, "reverted"), (user.arn, "disabled")}
    wait_until(lambda: not here.visiting(user).works(f"key encrypt {key}"))


def test_a_promoted_survivor_restarts_alone_until_the_lost_region_returns(two):
    lost, survivor = two
    key = lost.multi_region_key(survivor)

    def restart():
        survivor.freeze()
        survivor.start_again()

    lost.regions.fault("down", lost.region)
    survivor(f"region promote --lost {lost.region} --force")
    for _ in range(2):
        restart()
        wait_until(lambda: survivor.works(f"key encrypt {key}"))

    lost.regions.fault("heal")
    survivor.wait_for_links()
    witness = lost.principal("witness")
    wait_until(lambda: survivor.visiting(witness).works(f"key encrypt {key}"))
    lost.regions.fault("down", lost.region)
    restart()
    wait_until(lambda: survivor("region status")["Links"][0]["Failing"])
    assert "region admit" in survivor.fails(f"key encrypt {key}", status=None)


def test_a_user_whose_deletion_is_lost_stays_disabled_until_it_is_enabled_everywhere(two):
    here, there = two
    key, user = here.multi_region_key(there), here.principal("deleted")
    here("snapshot save backup.snapshot")
    here(f"policy detach KeywardKeyUser {user.user}")
    here("user delete deleted")
    here.wait_for_links()
    here.restore("backup.snapshot")
    wait_until(lambda: there.conflicts() == {(user.arn, "reverted"), (user.arn, "disabled")})
    there.wait_for_links()
    here(f"principal enable {user.arn}")
    here(f"principal renew {user.arn} --out renewed")
    assert not here.visiting(user).works(f"key encrypt {key}")
    wait_until(lambda: all(site.visiting(here.person("renewed")).works(f"key encrypt {key}") for site in two))
