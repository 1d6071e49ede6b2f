"""This version opens what the binaries of earlier ones have written (see `write_fixture.py`)."""

import hashlib
import json
import shutil
import tarfile
from contextlib import nullcontext
from pathlib import Path

import pytest
import stored_key_stores as stores
from stored_calls import differences, error_code, load_calls
from stored_future import set_region_schema, set_snapshot_schema
from stored_objects import OPENED, PLAINTEXT, user
from stored_regions import HOST, WRITTEN_IN, WRITTEN_PORT, Clock, Deployment
from support import OTHER_REGION, REGION, reserve_ports, wait_until

FIXTURES = Path(__file__).with_name("fixtures")
# The Region version at which each fixture opens.
VERSIONS = {
    "7133692": 3,
    "ac50cd6": 3,
    "66e5591": 4,
    "9065a7b": 5,
    "728f2db": 6,
    "dc87631": 7,
    "62cb4af": 8,
    "b3a7e88": 9,
    "bce37ef": 10,
    "0ffb1e5": 11,
    "03f3f68": 12,
    "a73fa9f": 13,
    "d21a691": 14,
    "5ec03ad": 15,
    "458b1db": 15,
    "681116f": 16,
    "0eea2a9": 17,
    "76fa964": 17,
    "f130d28e": 18,
}
NEWEST_VERSION = 19
# A Region of an earlier version is paused.
OLDEST_SERVED = 18
LATER_SCHEMA = 100

each_fixture = pytest.mark.parametrize("commit", VERSIONS)
since_0_1 = pytest.mark.parametrize("commit", [commit for commit in VERSIONS if commit != "7133692"])


@pytest.fixture
def empty(binary, tmp_path):
    directory = tmp_path / "fixture"
    directory.mkdir()
    with (
        reserve_ports() as ports,
        Deployment(Path(binary), directory, ports.getsockname()[1] + 1, Clock(OPENED)) as new,
    ):
        yield new


@pytest.fixture
def old(empty, commit):
    """The stopped Regions of a fixture. Only their configuration is changed, for new ports and paths."""
    with tarfile.open(FIXTURES / commit / "files.tar.xz") as archive:
        archive.extraction_filter = getattr(tarfile, "tar_filter", None)
        archive.extractall(empty.directory)
    for path in empty.directory.glob("*/**/*.toml"):
        text = path.read_text().replace(str(WRITTEN_IN), str(empty.directory))
        for offset in range(6):
            text = text.replace(f'{HOST}:{WRITTEN_PORT + offset}"', f'{HOST}:{empty.port + offset}"')
        path.write_text(text)
    if has_key_stores(commit):
        stores.link_module(empty)
    return empty


def has_key_stores(commit):
    return VERSIONS[commit] >= 9


def calls_of(commit):
    return load_calls(FIXTURES / commit / "calls.jsonl")


def assert_same_responses(old, calls):
    with old.s3_server() if any(call.is_s3() for call in calls) else nullcontext():
        found = [f"{call}: {line}" for call in calls for line in differences(call.response, call.send(old))]
    assert calls and not found, "\n".join(found)


def assert_same_files(old):
    for file in ["files/document", "files/message"]:
        old.eu.text("file", "decrypt", f"{file}.encrypted", "--out", "decrypted", "--context", "a=b", "--force")
        assert (old.directory / "decrypted").read_bytes() == (old.directory / file).read_bytes()


def assert_same_audit_trails(old):
    for node in old.nodes.values():
        written = (node.directory / "audit-records.jsonl").read_text().splitlines()
        read = node.text("audit", "query", "--config", node.config, "--limit", len(written)).splitlines()
        assert len(read) == len(written) > 0
        assert list(differences(list(map(json.loads, written)), list(map(json.loads, read)))) == []
        node.text("audit", "verify")


def assert_version(old, version):
    for node in old.nodes.values():
        status = node("cluster", "upgrade", "status")
        assert (status["RegionVersion"], status["UpgradePending"]) == (version, version < NEWEST_VERSION)


def assert_is_paused(node):
    """Starts a node, which must say everywhere that it is paused."""
    checked = node.run("config", "check", "--config", node.config)
    assert checked.returncode == 0 and "the node pauses" in checked.stderr
    server = node.launch()
    node.wait_until_paused()
    for command in [["key", "list"], ["user", "list"], ["cluster", "invite"]]:
        stderr = node.run(*command).stderr
        assert error_code(stderr) == "UnsupportedOperationException"
        assert "keyward cluster upgrade finalize" in stderr
    checked = node.run("cluster", "status", "--check")
    assert json.loads(checked.stdout)["Health"] == "not serving" and "is paused" in checked.stderr
    assert "nodes of this release are paused" in node.run("diagnose").stdout
    server.wait_until(lambda: "is paused" in server.output())


def at_version(calls, version, old, commit):
    """Returns the calls with the responses that they have once both Regions have this version."""
    for call in calls:
        # The links rise with their Regions.
        for link in call.response["Links"] if call.arguments == ["region", "status"] else []:
            if "LinkVersion" in link:
                link["LinkVersion"] = version
        # Versions 6 and 15 add managed policies, which nothing uses yet.
        if call.arguments == ["policy", "list"] and VERSIONS[commit] < 15:
            known = {policy["Arn"] for policy in call.response["Policies"]}
            added = [policy for policy in call.send(old)["Policies"] if policy["Arn"] not in known]
            assert added and all(":aws:policy/" in one["Arn"] and one["AttachmentCount"] == 0 for one in added)
            call.response["Policies"] = sorted(call.response["Policies"] + added, key=lambda policy: policy["Arn"])
    return calls


def contents(directory):
    files = (path for path in directory.rglob("*") if path.is_file())
    return {str(path.relative_to(directory)): hashlib.sha256(path.read_bytes()).hexdigest() for path in files}


def test_every_fixture_is_tested():
    assert {path.name for path in FIXTURES.iterdir()} == set(VERSIONS)


@pytest.mark.opens
@each_fixture
def test_data_directories_keep_their_contents(old, commit):
    def assert_same_contents(version):
        assert_version(old, version)
        assert_same_responses(old, at_version(calls_of(commit), version, old, commit))
        assert_same_files(old)
        assert_same_audit_trails(old)

    is_paused = VERSIONS[commit] < OLDEST_SERVED
    if is_paused:
        for node in old.nodes.values():
            assert_is_paused(node)
        assert_version(old, VERSIONS[commit])
        # `config check` reads the schema of each entry in the log, so the earlier binary could still start.
        old.stop()
        for node in old.nodes.values():
            checked = node.run("config", "check", "--config", node.config)
            assert f"has Region version {VERSIONS[commit]}," in checked.stderr
    old.open()
    old.link()
    assert_same_contents(NEWEST_VERSION if is_paused else VERSIONS[commit])

    for node in old.nodes.values():
        node.finalize()
    old.stop()
    old.start()
    old.wait_until_replicated()
    assert_same_contents(NEWEST_VERSION)
    families = old.eu("principal", "certificates", user("revoked"))["Families"]
    revoked = [certificate["Revoked"] for family in families for certificate in family["Certificates"]]
    assert sorted(revoked) == [False, True]


def after_restore(call):
    """Returns the call with the response that it has once sessions, approvals, seals and deletions have ended."""
    if call.caller in ["session", "web-session", "break-glass"]:
        call.response = {"Error": "InvalidClientTokenId"}
    elif call.arguments[:2] == ["key", "last-usage"]:
        # A restored Region cannot know the uses since its snapshot, and says so.
        call.ignored = [*call.ignored, "NotCovered"]
        call.response.pop("NotCovered", None)
    elif call.arguments[:2] == ["key", "show"] and call.response.get("KeyState") == "PendingDeletion":
        call.response["KeyState"] = "Disabled"
        del call.response["DeletionDate"]
    elif call.arguments == ["key", "decrypt", "files/pending-deletion.ciphertext"]:
        call.response = {"Error": "DisabledException"}
    elif call.arguments == ["approval", "list"]:
        for request in call.response["Approvals"]:
            if request["Status"] != "Denied":
                why = "the Region has returned to an older state"
                request.update(Status="Void", VoidBecause=why, CanReview=False, DecidedBy=None)
    elif call.arguments == ["break-glass", "status"]:
        for seal in call.response["Accounts"]:
            if seal["Status"] == "Sealed":
                role = f"arn:aws:iam::{seal['Account']}:role/keyward-break-glass"
                seal.update(OpenedBy=role, Reason="the Region was restored from a backup")
                # The time of the snapshot.
                del seal["Expiration"]
                call.ignored = [*call.ignored, "Expiration"]
            seal["Status"] = "Used"
    return call


@each_fixture
def test_a_restore_reads_revocations_from_an_old_data_directory(old, commit):
    lost = (old.eu.directory / "data").rename(old.eu.directory / "lost")
    restored = old.eu("snapshot", "restore", f"{REGION}.snapshot", "--config", old.eu.config, "--tombstones", lost)
    assert "the last change in the sources" in restored["Warnings"][0]
    assert restored["GrantsRevokedLater"] == restored["AccessKeysRevokedLater"] == []


@pytest.mark.opens
@each_fixture
def test_restored_snapshots_have_the_same_contents_and_a_version_that_is_served(old, commit):
    for node in old.nodes.values():
        shutil.rmtree(node.directory / "data")
        restored = node("snapshot", "restore", f"{node.region}.snapshot", "--config", node.config)
        is_raised = f"from {VERSIONS[commit]} to {OLDEST_SERVED}" in str(restored["Warnings"])
        assert is_raised == (VERSIONS[commit] < OLDEST_SERVED)
    old.start()
    old.link()
    if has_key_stores(commit):
        stores.connect(old.eu, "token")
    calls, version = [call for call in calls_of(commit) if call.in_snapshot], max(VERSIONS[commit], OLDEST_SERVED)
    assert_same_responses(old, at_version(list(map(after_restore, calls)), version, old, commit))
    assert_same_files(old)
    assert_version(old, version)


@each_fixture
def test_a_new_node_receives_the_contents(old, commit):
    old.open()
    old.link()
    new = old.further_node(REGION, "new")
    place = ["--address", new.address, "--listen", new.address, "--data", new.directory / "data", "--root=file"]
    new("cluster", "join", "--config", new.config, *place, stdin=old.eu("cluster", "invite")["Token"])
    new.start()
    wait_until(lambda: new("region", "status")["Admitted"])
    old.nodes[REGION] = new
    lists = [call for call in calls_of(commit) if call.arguments[-1] == "list" or call.arguments[1] == "decrypt"]
    calls = [call for call in lists if call.region == REGION and call.in_snapshot]
    assert_same_responses(old, at_version(calls, NEWEST_VERSION, old, commit))


@each_fixture
@pytest.mark.parametrize("kind", ["file", "passphrase", "shamir"])
def test_each_root_alone_opens_the_snapshot(old, kind):
    secrets = {"file": ["root.key"], "passphrase": ["passphrase"], "shamir": ["share-1", "share-3"]}
    for other in secrets.keys() - {kind}:
        for name in secrets[other]:
            (old.eu.directory / name).unlink()
    shares = [f"--share={REGION}/{name}" for name in secrets["shamir"] if kind == "shamir"]
    verified = old.eu("snapshot", "verify", f"{REGION}.snapshot", "--config", old.eu.config, *shares)
    assert [root.split(":")[0] for root in verified["OpenedWith"]] == [kind]


@since_0_1
def test_signed_audit_heads_and_exports_verify(old):
    key = ["--public-key", "audit/public.pem"]
    old.us.text("audit", "verify", "--export", "audit/export", *key)
    old.eu.text("audit", "verify", "--directory", f"{REGION}/data/audit", "--node=1", "--heads=audit/heads.json", *key)


@since_0_1
def test_what_was_begun_before_the_upgrade_can_be_completed(old):
    old.open()

    key = old.us("key", "show", "alias/approval-approve")["KeyId"]
    old.us.text("key", "disable", key)
    assert old.us("key", "show", key)["KeyState"] == "Disabled"

    shares = [f"{REGION}/break-glass/share-{number}" for number in [2, 3]]
    assert old.eu("break-glass", "open", *shares, "--reason", "test")["SessionToken"]

    def s3(operation, **request):
        return old.aws(REGION, "s3", "s3-user", operation, Bucket="encrypted", **request)

    with old.s3_server():
        upload = {"Key": "unfinished", "UploadId": s3("list_multipart_uploads")["Uploads"][0]["UploadId"]}
        parts = [{"PartNumber": 1, "ETag": s3("list_parts", **upload)["Parts"][0]["ETag"]}]
        s3("complete_multipart_upload", MultipartUpload={"Parts": parts}, **upload)
        assert s3("get_object", Key="unfinished")["Body"] == PLAINTEXT.encode()


@pytest.mark.parametrize("commit", ["ac50cd6"])
@pytest.mark.parametrize("command", ["verify", "restore"])
def test_a_snapshot_of_a_later_version_is_rejected(old, command):
    set_snapshot_schema(old.directory / f"{REGION}.snapshot", LATER_SCHEMA)
    shutil.rmtree(old.eu.directory / "data")
    before = contents(old.directory)
    result = old.eu.run("snapshot", command, f"{REGION}.snapshot", "--config", old.eu.config)
    assert result.returncode == 1
    assert f"keyward 99.0.0 wrote the snapshot with schema {LATER_SCHEMA}" in result.stderr
    assert contents(old.directory) == before


@pytest.mark.parametrize(
    "command", ["server", "cluster recover", "cluster readdress", "cluster recover-operator --out=x"]
)
def test_a_data_directory_of_a_later_version_is_rejected(empty, command):
    node = empty.eu
    addresses = ["--address", node.address, "--listen", node.address]
    node(
        "cluster",
        "init",
        "--keys-may-be-lost",
        "--root=file",
        "--operator-out=.",
        "--config",
        node.config,
        "--data",
        node.directory / "data",
        *addresses,
    )
    set_region_schema(node.directory / "data", LATER_SCHEMA)
    before = contents(node.directory)
    result = node.run(*command.split(), "--config", node.config)
    assert result.returncode == 1
    assert f"has Region version {LATER_SCHEMA}" in result.stderr
    assert "start the newer keyward" in result.stderr
    assert contents(node.directory) == before


@pytest.mark.parametrize("commit", ["ac50cd6", "76fa964"])
@pytest.mark.parametrize("first", [REGION, OTHER_REGION])
def test_linked_regions_finalize_in_either_order_and_catch_up(old, first):
    early, late = sorted(old.nodes.values(), key=lambda node: node.region != first)
    late.launch()
    late.wait_until_paused()
    early.open()
    early.approved("principal", "create", user("meanwhile"), "--kind", "user", "--out", "meanwhile")
    assert "is paused" in late.run("region", "status").stderr

    late.resume()
    old.link()
    wait_until(lambda: user("meanwhile") in late.text("principal", "list"))
    for node in [early, late]:
        assert [link["LinkVersion"] for link in node("region", "status")["Links"]] == [NEWEST_VERSION]


@pytest.mark.parametrize("commit", ["ac50cd6", "76fa964"])
def test_a_region_whose_certificates_have_all_expired_is_finalized(old, commit):
    node, old.clock = old.eu, Clock(f"{old.clock.now().year + 2}-06-01 00:00:00")
    node.text("cluster", "recover-operator", "--config", node.config, "--out", "recovered")
    for suffix in ["pem", "key"]:
        shutil.copy(old.directory / f"recovered/operator.{suffix}", old.directory / f"{REGION}/operator.{suffix}")
    node.launch()
    node.wait_until_paused()
    node.resume()
    for suffix in ["pem", "key"]:
        (node.directory / f"admin.{suffix}").unlink()
    node.approved("principal", "renew", user(f"admin-{REGION}"), "--out", f"{REGION}/admin")
    assert_same_files(old)
    # The date of its deletion has passed while nobody could cancel it.
    shown = [call.response for call in calls_of(commit) if call.arguments[:2] == ["key", "show"]]
    (key,) = (key["KeyId"] for key in shown if key.get("Description") == "pending-deletion")
    assert node("key", "show", key)["KeyState"] == "PendingDeletion"


@pytest.mark.parametrize("commit", ["ac50cd6", "76fa964"])
def test_shares_unlock_a_paused_region(old):
    node = old.eu
    for name in ["root.key", "passphrase"]:
        (node.directory / name).unlink()
    server = node.launch()
    server.wait_until(lambda: node.succeeds("root", "list"))
    (root,) = (root for root in node("root", "list")["Roots"] if root["Root"].startswith("shamir:"))
    for share in ["share-1", "share-3"]:
        node.text("root", "submit-share", root["Node"], root["Root"], stdin=(node.directory / share).read_text())
    node.wait_until_paused()
    node.save_snapshot("paused.snapshot")
    node.resume()
    assert_same_files(old)
