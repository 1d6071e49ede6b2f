"""Upgrades from the last release, with the real binaries. rolling_load.py says which calls may fail."""

import base64
import contextlib
import itertools
import pathlib
import re
import subprocess
import uuid

import pytest
from rolling_clients import CallFailed, GrpcClient
from rolling_load import Load
from rolling_region import Binary, Identity, Node, Region, user_arn
from rolling_workloads import Workloads, accepts, rejects
from support import OTHER_REGION, REGION, ROOT, reserve_ports, wait_until
from tiers.selection import LAST_RELEASE

OLD_VERSION, NEW_VERSION = 18, 19
LATER_DATA = f"has Region version {NEW_VERSION}"
FINALIZE = ["cluster", "upgrade", "finalize", "--yes"]


@pytest.fixture
def old():
    directory = subprocess.check_output([ROOT / "tests/upgrade/build-release.sh", LAST_RELEASE], text=True)
    return Binary("old", pathlib.Path(directory.strip()) / "keyward")


@pytest.fixture(scope="module")
def new(binary):
    return Binary("new", binary)


@pytest.fixture
def create_region(tmp_path):
    """Returns a function that sets up a Region. The logs of its nodes stay in pytest's temporary directory."""
    with reserve_ports() as reserved, contextlib.ExitStack() as regions:
        ports = itertools.count(reserved.getsockname()[1] + 1)

        def create(binary, size, name=REGION):
            region = regions.enter_context(contextlib.closing(Region(name, tmp_path / name, ports)))
            region.set_up(binary, size)
            return region

        yield create


@pytest.fixture
def upgraded(create_region, old, new):
    """A Region of one node, which the old binary has created and the new one runs. It is not finalized."""
    region = create_region(old, 1)
    region.nodes[0].restart(new)
    return region


def assert_version(region, new, version, nodes=None):
    """Checks the Region version that these nodes report, by default all. They must run the new binary."""
    for node in nodes or region.nodes:
        assert region.operate(new, "cluster", "status", node=node)["RegionVersion"] == version


def wait_for_link_version(region, new, version):
    wait_until(lambda: [link["LinkVersion"] for link in region.operate(new, "region", "status")["Links"]] == [version])


def assert_audit_is_intact(region, binary):
    rows = region.operate(binary, "audit", "verify")["Nodes"]
    assert {row["Node"]: row["Status"] for row in rows} == {node.id: "intact" for node in region.nodes}


def encrypt_with_new_key(region):
    """Returns a check that a server decrypts a ciphertext of a new key."""
    with contextlib.closing(GrpcClient(region.servers()[0], region.app)) as client:
        key = client.call("CreateKey")["KeyMetadata"]["KeyId"]
        blob = client.call("Encrypt", KeyId=key, Plaintext=b"kept")["CiphertextBlob"]

    def check(server):
        with contextlib.closing(GrpcClient(server, region.app)) as client:
            assert client.call("Decrypt", CiphertextBlob=blob)["Plaintext"] == b"kept"

    return check


def files_in(directory):
    return {path: path.read_bytes() for path in directory.rglob("*") if path.is_file()}


class RenewedPrincipal:
    """A new principal that has renewed its first certificate, and has a second one from the operator."""

    def __init__(self, region, binary):
        name = uuid.uuid4().hex
        self.arn, prefix, second = user_arn(name), region.directory / name, region.directory / f"{name}-second"
        created = region.operate(binary, "principal", "create", self.arn, "--kind", "user", "--out", prefix)
        self.first, self.first_serial = Identity.read(prefix), created["Certificates"][0]["SerialNumber"]
        binary.succeeds("certificate", "renew", "--force", *region.connection(name))
        self.renewed = Identity.read(prefix)
        assert self.renewed != self.first
        region.operate(binary, "principal", "renew", self.arn, "--out", second)
        self.second = Identity.read(second)


class Upgrade:
    """The steps of one Region's upgrade. Under each kind of leader, the workloads of both Regions complete a round."""

    def __init__(self, load, region, other, old, new):
        self.load, self.region, self.other, self.old, self.new = load, region, other, old, new

    def run(self):
        region, old, new = self.region, self.old, self.new
        first, second, third = region.nodes

        self.replace(first, Node.stop, new)
        self.lead(first)
        self.replace(first, Node.kill, new)
        self.replace(second, Node.stop, new)
        self.lead(third)
        self.replace(third, Node.kill, new)
        self.check_before_finalizing()

        # Back: the leader stops, then a follower is killed, so the old binary also opens what a crash has left.
        gone_back = self.replace(region.leader(new), Node.stop, old)
        leader = region.leader(new)
        killed = self.replace(next(node for node in region.nodes if node not in [gone_back, leader]), Node.kill, old)
        self.replace(next(node for node in region.nodes if node not in [gone_back, killed]), Node.stop, old)
        self.load.check_kept(region, times=1)
        assert_audit_is_intact(region, old)

        for node in region.nodes:
            self.replace(node, Node.stop, new)
        self.finalize()
        self.replace(region.leader(new), Node.kill, new)
        assert_version(region, new, NEW_VERSION)

    def lead(self, node):
        self.load.step(f"{node.server} leads")

        def leads_for_a_round():
            if self.region.leader(self.new) is not node:
                self.region.operate(node.server.binary, "cluster", "transfer", "--to", node.id)
            self.load.wait_for_rounds()
            return self.region.leader(self.new) is node

        wait_until(leads_for_a_round)

    def replace(self, node, end, binary):
        role = "leader" if self.region.leader(self.new) is node else "follower"
        self.load.step(f"{end.__name__} the {role} {node.server}, and start the {binary.name} binary")
        end(node)
        if end is Node.kill:
            # The other nodes must recover without this one.
            self.load.wait_for_rounds()
        node.start(binary)
        return node

    def check_before_finalizing(self):
        region, old, new = self.region, self.old, self.new
        self.load.step(f"{region.name}: all nodes are new, and nothing is finalized")
        self.load.wait_for_rounds()
        assert_version(region, new, OLD_VERSION)
        assert region.operate(new, "cluster", "status")["UpgradePending"]
        wait_for_link_version(region, new, OLD_VERSION)
        self.load.keep(region, accepts(GrpcClient, RenewedPrincipal(region, new).renewed))

        backup = region.directory / "unfinalized.snapshot"
        saved = region.save_snapshot(new, backup)
        verified = old.succeeds("snapshot", "verify", backup, "--config", region.nodes[0].config)
        assert verified["Restores"] and verified["Keys"] == saved["Keys"] > 0

    def finalize(self):
        region, new = self.region, self.new
        self.load.step(f"{region.name}: finalize")
        assert_version(region, new, OLD_VERSION)
        for _ in range(2):
            status = region.operate(new, *FINALIZE)
            assert (status["RegionVersion"], status["UpgradePending"]) == (NEW_VERSION, False)
            assert_version(region, new, NEW_VERSION)

    def check_that_revoking_ends_a_family(self):
        region, new = self.region, self.new
        self.load.step(f"{region.name}: revoke a family of certificates")
        principal = RenewedPrincipal(region, new)

        def is_accepted_by_other_region():
            with contextlib.suppress(CallFailed):
                for identity in [principal.second, principal.renewed, principal.first]:
                    self.load.check(self.other, accepts(GrpcClient, identity))
                return True

        def families():
            listed = region.operate(new, "principal", "certificates", principal.arn)["Families"]
            return sorted([certificate["Revoked"] for certificate in family["Certificates"]] for family in listed)

        wait_until(is_accepted_by_other_region)
        assert families() == [[False], [False, False]]
        region.operate(new, "principal", "revoke", principal.arn, principal.first_serial, "--all-regions")
        assert families() == [[False], [True, True]]
        for each in [region, self.other]:
            self.load.keep(each, rejects(GrpcClient, principal.first))
            self.load.keep(each, rejects(GrpcClient, principal.renewed))
            self.load.keep(each, accepts(GrpcClient, principal.second))


def test_linked_regions_go_forward_back_and_forward_under_load(create_region, old, new):
    early, late = create_region(old, 3, REGION), create_region(old, 3, OTHER_REGION)
    early.link(old, late)
    with Load() as load:
        for workloads in [Workloads(load, early, late), Workloads(load, late, early)]:
            workloads.start()
        load.wait_for_rounds()

        for region, other, link_version in [(early, late, OLD_VERSION), (late, early, NEW_VERSION)]:
            upgrade = Upgrade(load, region, other, old, new)
            upgrade.run()
            wait_for_link_version(region, new, link_version)
            upgrade.check_that_revoking_ends_a_family()
        wait_for_link_version(early, new, NEW_VERSION)
        load.wait_for_rounds()

        load.stop()
        for region in [early, late]:
            load.check_kept(region, times=len(region.nodes))
            assert_audit_is_intact(region, new)


def test_an_old_node_installs_the_raft_snapshot_of_a_new_leader(upgraded, old, new):
    region, [leader] = upgraded, upgraded.nodes
    decrypts, principal = encrypt_with_new_key(region), RenewedPrincipal(region, new)
    # The log of a restored Region begins after the backup, so only a Raft snapshot can give a node the rows.
    backup = region.directory / "backup.snapshot"
    region.save_snapshot(new, backup)
    leader.stop()
    leader.data.rename(leader.directory / "lost")
    leader.id = new.succeeds("snapshot", "restore", backup, "--config", leader.config)["NodeId"]
    leader.start(new)
    assert_version(region, new, OLD_VERSION)

    joined = region.add_machine()
    region.join(old, joined, region.invite(new))
    assert region.leader(new) is leader
    decrypts(joined.server)
    accepts(GrpcClient, principal.renewed)(joined.server)


def test_a_node_that_joined_with_the_new_binary_can_go_back(upgraded, old, new):
    decrypts, joined = encrypt_with_new_key(upgraded), upgraded.add_machine()
    upgraded.join(new, joined, upgraded.invite(new))
    joined.restart(old)
    decrypts(joined.server)


@pytest.mark.integration
def test_finalizing_is_rejected_while_a_node_is_old_or_down(create_region, old, new):
    region = create_region(old, 3)
    first, second, third = region.nodes
    for node in [first, second]:
        node.restart(new)

    def assert_rejected_because_of_third():
        for node in [first, second]:
            command_line = new.fails(*FINALIZE, *region.connection(node=node))["Message"]
            # The command line checks the nodes before it calls the Region, so make that call too.
            client = GrpcClient(node.server, region.operator)
            with contextlib.closing(client), pytest.raises(CallFailed) as failure:
                client.call("FinalizeUpgrade", RegionVersion=NEW_VERSION)
            assert failure.value.code == "KMSInvalidStateException"
            for message in [command_line, str(failure.value)]:
                assert re.findall(r"node (\d+) at ([\d.:]+)", message) == [(str(third.id), third.address)]
        assert_version(region, new, OLD_VERSION, [first, second])

    for leader in [first, third]:
        if region.leader(new) is not leader:
            region.operate(new, "cluster", "transfer", "--to", leader.id)
        assert_rejected_because_of_third()
    third.restart(new)
    third.stop()
    assert_rejected_because_of_third()

    # The attempts have written nothing that the old binary cannot read.
    third.start(old)
    first.restart(old)
    encrypt_with_new_key(region)(third.server)


@pytest.mark.parametrize("end", [Node.stop, Node.kill])
@pytest.mark.integration
def test_the_old_binary_does_not_start_on_finalized_data(upgraded, old, new, end):
    region, [node] = upgraded, upgraded.nodes
    decrypts, principal = encrypt_with_new_key(region), RenewedPrincipal(region, new)
    region.operate(new, *FINALIZE)
    end(node)

    before = files_in(node.directory)
    assert LATER_DATA in old.fails("server", "--config", node.config)["Message"]
    assert files_in(node.directory) == before

    node.start(new)
    assert_version(region, new, NEW_VERSION)
    decrypts(node.server)
    accepts(GrpcClient, principal.renewed)(node.server)
    assert_audit_is_intact(region, new)


@pytest.mark.integration
def test_the_old_binary_does_not_start_in_a_region_that_the_new_one_created(create_region, old, new):
    region = create_region(new, 1)
    assert_version(region, new, NEW_VERSION)
    region.nodes[0].stop()
    assert LATER_DATA in old.fails("server", "--config", region.nodes[0].config)["Message"]


@pytest.mark.integration
def test_an_old_node_cannot_join_a_finalized_region(upgraded, old, new):
    region = upgraded
    region.operate(new, *FINALIZE)
    node, invitation = region.add_machine(), region.invite(new)
    error = old.fails("cluster", "join", *node.setup_options(), stdin=invitation["Token"])
    assert f"this Region has version {NEW_VERSION}" in error["Message"]
    assert not files_in(node.directory)
    assert len(region.operate(new, "cluster", "status")["Nodes"]) == 1

    region.join(new, node, invitation)
    encrypt_with_new_key(region)(node.server)


@pytest.mark.integration
def test_the_old_binary_rejects_the_backup_of_a_finalized_region(upgraded, old, new):
    region, [node] = upgraded, upgraded.nodes
    decrypts, backup = encrypt_with_new_key(region), region.directory / "finalized.snapshot"
    region.operate(new, *FINALIZE)
    region.save_snapshot(new, backup)
    node.stop()
    node.data.rename(region.directory / "lost")

    before = files_in(node.directory)
    for command in ["verify", "restore"]:
        assert f"schema {NEW_VERSION}" in old.fails("snapshot", command, backup, "--config", node.config)["Message"]
        assert files_in(node.directory) == before

    new.succeeds("snapshot", "restore", backup, "--config", node.config)
    node.start(new)
    assert_version(region, new, NEW_VERSION)
    decrypts(node.server)


@pytest.mark.integration
def test_the_old_command_line_works_with_a_finalized_region(upgraded, old, new):
    region, app = upgraded, upgraded.connection("app")
    region.operate(new, *FINALIZE)
    assert [row["Up"] for row in region.operate(old, "cluster", "status")["Nodes"]] == [True]
    assert region.operate(old, "region", "status")["Region"] == region.name

    key = old.succeeds("key", "create", *app)["KeyId"]
    blob = old.succeeds("key", "encrypt", key, *app, stdin="a secret")["CiphertextBlob"]
    assert base64.b64decode(old.succeeds("key", "decrypt", *app, stdin=blob)["Plaintext"]) == b"a secret"

    principal = RenewedPrincipal(region, old)
    region.operate(old, "principal", "revoke", principal.arn, principal.first_serial)
    rejects(GrpcClient, principal.renewed)(region.nodes[0].server)
    accepts(GrpcClient, principal.second)(region.nodes[0].server)
    assert_audit_is_intact(region, old)
