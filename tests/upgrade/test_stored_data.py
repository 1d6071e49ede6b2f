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
from support import ACCOUNT, REGION, reserve_ports, wait_until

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


def assert_waits_for_finalizing(old, commit):
    is_pending = VERSIONS[commit] < NEWEST_VERSION
    for node in old.nodes.values():
        status = node("cluster", "upgrade", "status")
        assert (status["RegionVersion"], status["UpgradePending"]) == (VERSIONS[commit], is_pending)
    if not is_pending:
        return
    if VERSIONS[commit] in (13, 15, 16, 18):
        # Versions 14, 16, 17 and 19 have no command of their own. Their tests are below, and in the service's crate.
        return
    # Each of these needs the next version.
    command = {
        3: ["principal", "certificates", user("revoked")],
        4: ["quota", "budget", "reset", "--each-account"],
        5: ["principal", "create", user("team:a/late"), "--kind", "user", "--out", "late"],
        6: ["principal", "create", user("late"), "--kind", "backup", "--out", "late"],
        7: ["oidc-provider", "create", "https://issuer.example", "--client-id", "a", "--account", ACCOUNT],
        8: ["hsm", "register", "cluster-upgradetest", "--module", "/none.so", "--label", "t", "--account", ACCOUNT],
        9: ["region", "dismiss-conflicts", "0"],
        10: ["backup", "status"],
        11: ["cluster", "retire", "1"],
        12: ["fault", "add", "--hang"],
        14: ["fault", "add", "--error", "ServiceUnavailable"],
        17: ["backup", "adopt", "/backups"],
    }
    stderr = old.eu.run(*command[VERSIONS[commit]]).stderr
    assert error_code(stderr) == "UnsupportedOperationException"
    assert "keyward cluster upgrade finalize" in stderr


def contents(directory):
    files = (path for path in directory.rglob("*") if path.is_file())
    return {str(path.relative_to(directory)): hashlib.sha256(path.read_bytes()).hexdigest() for path in files}


def test_every_fixture_is_tested():
    assert {path.name for path in FIXTURES.iterdir()} == set(VERSIONS)


@pytest.mark.opens
@each_fixture
def test_data_directories_keep_their_contents_before_and_after_finalizing(old, commit):
    old.start()
    old.link()
    assert_same_responses(old, calls_of(commit))
    assert_same_files(old)
    assert_same_audit_trails(old)
    assert_waits_for_finalizing(old, commit)

    for node in old.nodes.values():
        node.approved("cluster", "upgrade", "finalize", "--yes")
    old.stop()
    old.start()
    old.wait_until_replicated()
    for node in old.nodes.values():
        status = node("cluster", "upgrade", "status")
        assert status["RegionVersion"] == status["AvailableRegionVersion"] == NEWEST_VERSION
    calls, newest = calls_of(commit), status["RegionVersion"]
    for call in calls:
        # The links rise with their Regions.
        for link in call.response["Links"] if call.arguments == ["region", "status"] else []:
            if "LinkVersion" in link:
                link["LinkVersion"] = newest
        # Versions 6 and 15 add managed policies, which nothing uses yet.
        if call.arguments == ["policy", "list"] and VERSIONS[commit] < 15:
            known = {policy["Arn"] for policy in call.response["Policies"]}
            added = [policy for policy in call.send(old)["Policies"] if policy["Arn"] not in known]
            assert added and all(":aws:policy/" in one["Arn"] and one["AttachmentCount"] == 0 for one in added)
            call.response["Policies"] = sorted(call.response["Policies"] + added, key=lambda policy: policy["Arn"])
    assert_same_responses(old, calls)
    assert_same_files(old)
    assert_same_audit_trails(old)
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
        # From Region version 18 on, a request that has ended stays in the list.
        call.response["Approvals"] = [it for it in call.response["Approvals"] if "VoidBecause" in it]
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
def test_restored_snapshots_have_the_same_contents_and_region_version(old, commit):
    for node in old.nodes.values():
        shutil.rmtree(node.directory / "data")
        node("snapshot", "restore", f"{node.region}.snapshot", "--config", node.config)
    old.start()
    old.link()
    if has_key_stores(commit):
        stores.connect(old.eu, "token")
    assert_same_responses(old, [after_restore(call) for call in calls_of(commit) if call.in_snapshot])
    assert_same_files(old)
    assert_waits_for_finalizing(old, commit)


@each_fixture
def test_a_new_node_receives_the_contents(old, commit):
    old.start()
    old.link()
    new = old.further_node(REGION, "new")
    place = ["--address", new.address, "--listen", new.address, "--data", new.directory / "data"]
    new("cluster", "join", "--config", new.config, *place, stdin=old.eu("cluster", "invite")["Token"])
    new.start()
    wait_until(lambda: new("region", "status")["Admitted"])
    old.nodes[REGION] = new
    lists = [call for call in calls_of(commit) if call.arguments[-1] == "list" or call.arguments[1] == "decrypt"]
    assert_same_responses(old, [call for call in lists if call.region == REGION and call.in_snapshot])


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
    old.start()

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
    node("cluster", "init", "--config", node.config, "--data", node.directory / "data", *addresses)
    set_region_schema(node.directory / "data", LATER_SCHEMA)
    before = contents(node.directory)
    result = node.run(*command.split(), "--config", node.config)
    assert result.returncode == 1
    assert f"has Region version {LATER_SCHEMA}" in result.stderr
    assert "start the newer keyward" in result.stderr
    assert contents(node.directory) == before


@pytest.mark.parametrize("commit", ["a73fa9f"])
def test_claims_and_circles_wait_for_finalizing(old, commit):
    old.start()
    issuer, account, action = "claims.invalid", f"--account={ACCOUNT}", "sts:AssumeRoleWithWebIdentity"
    role, provider = (f"arn:aws:iam::{ACCOUNT}:{name}" for name in ["role/claims", f"oidc-provider/{issuer}"])
    condition = {"StringEquals": {f"{issuer}:iss": f"https://{issuer}"}}
    for name, statement in [
        ("claims", {"Principal": {"Federated": provider}, "Action": action, "Condition": condition}),
        ("circle", {"Principal": {"AWS": role}, "Action": "sts:AssumeRole"}),
    ]:
        (old.directory / name).write_text(
            json.dumps({"Version": "2012-10-17", "Statement": {"Effect": "Allow"} | statement})
        )
    old.eu("oidc-provider", "create", f"https://{issuer}", "--client-id=a", account)
    old.eu("role", "create", "claims", "--trust=claims", account)
    simulate = ["policy", "simulate", role, action, f"--issuer=https://{issuer}", "--subject=a", account]
    trust_itself = ["role", "set-trust", "claims", "circle", account]

    assert not json.loads(old.eu.run(*simulate).stdout)["Allowed"]
    assert "Circular trust" in old.eu.run(*trust_itself).stderr
    assert role in old.eu.run("diagnose").stdout
    assert f"{role} will decide differently" in old.eu.run("cluster", "upgrade", "finalize", "--yes").stderr
    assert old.eu(*simulate)["Allowed"]
    old.eu(*trust_itself)


@pytest.mark.parametrize("commit", ["458b1db"])
def test_a_request_ends_with_its_iam_policy_only_after_finalizing(old, commit):
    def put(action):
        statement = {"Effect": "Allow", "Action": f"kms:{action}", "Resource": "*"}
        (old.directory / action).write_text(json.dumps({"Version": "2012-10-17", "Statement": statement}))
        return ["policy", "put", "own", "user/reviewed", action, f"--account={ACCOUNT}"]

    def outlives(action):
        request = old.us.request_approval(*put("Decrypt"))
        old.us.approved(*put(action))
        return any(
            it["ApprovalId"] == request and it["Status"] != "Void" for it in old.us("approval", "list")["Approvals"]
        )

    old.start()
    old.us.approved("user", "create", "reviewed", f"--account={ACCOUNT}")
    assert outlives("Sign")
    old.us.approved("cluster", "upgrade", "finalize", "--yes")
    assert not outlives("Verify")
