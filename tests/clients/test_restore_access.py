"""The access that a restore ends (docs/operate/backups.md)."""

import shutil
import types

import pytest
from botocore.exceptions import ClientError
from support import ACCOUNT, REGION, Regions
from test_access_commands import IAM, Person, column, find, key_policy, statement
from test_derived_access import error_of_joining

OPEN = "break-glass open seal/share-1 seal/share-2 --reason test"


def works(dev, credentials):
    try:
        return bool(dev.aws("sts", credentials).get_caller_identity())
    except ClientError as error:
        assert error.response["Error"]["Code"] == "InvalidClientTokenId"
        return False


@pytest.fixture(scope="module")
def lost(binary):
    """A Region that has revoked access after its backup."""
    with Regions(binary, names=[REGION]) as regions:
        dev = Person(regions, regions.env[REGION])
        dev("snapshot save earlier.snapshot")
        kept, disabled, revoked = (dev.new_user() for _ in range(3))
        key = dev("key create")["KeyId"]
        grants = [dev(f"grant create {key} {one.arn} Encrypt")["GrantId"] for one in [kept, dev]]
        kept_key, deleted_key = (dev(f"access-key create {kept.arn}") for _ in range(2))
        disabled_key = dev(f"access-key create {revoked.arn}")
        local_key = dev(f"access-key create {revoked.arn} --local")
        session = dev.aws("sts", kept_key).get_session_token()["Credentials"]
        dev("break-glass seal --shares 2 --threshold 2 --out seal")
        assert all(works(dev, one) for one in [session, deleted_key, disabled_key, local_key])
        invitation = dev("cluster invite --valid 86400")["Token"]
        providers = {
            name: dev(f"oidc-provider create https://{name}.example --client-id a")["Arn"]
            for name in ["deleted", "kept", "recreated"]
        }
        dev("snapshot save backup.snapshot")

        dev(f"principal disable {disabled.arn}")
        serial = find(r'"SerialNumber": "(\w+)"', dev.run(f"principal certificates {revoked.arn} --output=json").stdout)
        dev(f"principal revoke {revoked.arn} {serial}")
        dev(f"grant revoke {key} {grants[0]}")
        dev(f"access-key disable {disabled_key['AccessKeyId']}")
        for one in [deleted_key, local_key]:
            dev(f"access-key delete {one['AccessKeyId']}")
        dev(f"key policy put {key} -", stdin=key_policy(statement("kms:Sign", Effect="Deny", Principal="*")))
        dev(f"policy attach KeywardKeyUser {disabled.user}")
        for name in ["deleted", "recreated"]:
            dev(f"oidc-provider delete {providers[name]}")
        dev("oidc-provider create https://recreated.example --client-id b")
        dev(f"principal create {IAM}:user/second --kind operator --out second")
        dev("approval require --allow-gaps ScheduleKeyDeletion")
        dev.asks(f"key schedule-deletion {key}")
        dev("snapshot save later.snapshot")
        regions._stop()
        shutil.copytree(regions.data / REGION / "node-1/data", regions.data / "directory")
        yield types.SimpleNamespace(**locals(), revoked_keys=[deleted_key, disabled_key, local_key])


def restore(lost, *sources, backup="backup.snapshot"):
    """Replaces the data directory by the backup. Returns the command's output."""
    node = lost.regions.data / REGION / "node-1"
    lost.regions._stop()
    shutil.rmtree(node / "data")
    options = "".join(f" --tombstones {source}" for source in sources)
    restored = lost.dev(f"snapshot restore {backup} --config {node}/keyward.toml{options}")
    lost.regions._start()
    return restored


@pytest.mark.parametrize("source", ["directory", "later.snapshot"])
def test_tombstones_carry_revocations(lost, source):
    restored, dev = restore(lost, source), lost.dev
    assert "disabled" in lost.disabled.fails("key list", status=None)
    assert "revoked" in lost.revoked.fails("key list", status=None)
    assert not any(works(dev, one) for one in lost.revoked_keys)
    assert "AccessDenied" in lost.kept.fails(f"key encrypt {lost.key}")
    assert column(dev(f"grant list {lost.key}")["Grants"], "GrantId") == lost.grants[1:]
    assert works(dev, lost.kept_key) and not works(dev, lost.session)

    assert column(dev("oidc-provider list")["OpenIDConnectProviderList"], "Arn") == [lost.providers["kept"]]
    assert dev("oidc-provider show https://kept.example")["ClientIDList"] == ["a"]

    assert restored["OidcProvidersDeletedLater"] == [lost.providers["deleted"], lost.providers["recreated"]]
    assert restored["PrincipalsDisabledLater"] == [lost.disabled.arn]
    assert restored["CertificatesRevokedLater"] == [f"{lost.revoked.arn} {lost.serial}"]
    assert restored["AccessKeysRevokedLater"] == sorted(column(lost.revoked_keys, "AccessKeyId"))
    assert restored["GrantsRevokedLater"] == [f"{lost.key} {lost.grants[0]}"]
    assert (restored["KeysChangedLater"], restored["EntitiesChangedLater"]) == ([lost.key], [lost.disabled.arn])
    assert "Deny" in dev.run(f"key policy show {lost.key}").stdout
    assert "the last change in the sources" in restored["Warnings"][0]
    assert any("The two-person rule" in warning for warning in restored["Warnings"])


def test_a_restore_ends_approvals_and_invitations(lost):
    restored = restore(lost, backup="later.snapshot")
    assert column(lost.dev("approval list")["Approvals"], "Status") == ["Void"]
    assert restored["ApprovalsEnded"] == 1
    assert "does not know the invitation" in error_of_joining(lost.dev, lost.invitation)


def test_a_restore_ends_sessions_and_seals_and_warns(lost):
    # What the earlier snapshot lacks was not revoked.
    restored, dev = restore(lost, "earlier.snapshot"), lost.dev
    assert not works(dev, lost.session)
    assert "already used" in lost.kept.fails(OPEN)
    dev("break-glass seal --shares 2 --threshold 2 --out again")
    assert works(dev, lost.kept(OPEN.replace("seal/", "again/")))
    assert restored["SessionsEnded"] == 1
    assert restored["BreakGlassSealsEnded"] == [ACCOUNT]

    lost.kept(f"key encrypt {lost.key}")
    assert all(works(dev, one) for one in lost.revoked_keys)
    assert column(dev("oidc-provider list")["OpenIDConnectProviderList"], "Arn") == list(lost.providers.values())
    assert "are not known here" in restored["Warnings"][0] and "end of the backup" in restored["Warnings"][0]
