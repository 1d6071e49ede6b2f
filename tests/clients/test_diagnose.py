"""`keyward diagnose` finds each flaw of a Region, and no longer once it is repaired."""

import json
import os
import re
import subprocess
import tarfile
import tomllib

import pytest
from monitoring import LoneNode, dev_nodes
from support import OTHER_REGION, REGION, ROOT, Regions, run, wait_until
from test_access_commands import Person

USER = "arn:aws:iam::111122223333:user/"


@pytest.fixture(scope="module")
def regions(binary):
    with Regions(binary) as regions:
        yield regions


def diagnose(regions, *arguments):
    environment = {**os.environ, **regions.env[REGION]}
    command = [regions.binary, "diagnose", *arguments]
    return subprocess.run(command, env=environment, capture_output=True, text=True, check=False)


def findings(regions, check, *arguments):
    """Returns the findings of a check as one text, a line for each."""
    found = json.loads(diagnose(regions, "--output", "json", *arguments).stdout)["Findings"]
    return "\n".join(f"{one['Result']}: {one['Detail']}" for one in found if one["Check"] == check)


def test_each_flaw_is_found_until_it_is_repaired(regions, tmp_path):
    result = diagnose(regions)
    assert result.returncode == 1
    assert "these checks failed: recovery-key, backup" in result.stderr
    assert "next: Run `keyward recovery-key create" in result.stdout
    assert "warning: with 1 of 3 voters" in findings(regions, "nodes")
    assert findings(regions, "operators").startswith("warning: there is only one operator")
    assert re.search(f"warning: wide links.*{OTHER_REGION}", findings(regions, "links"))

    regions.keyward("principal", "create", USER + "second", "--kind", "operator", "--out", tmp_path / "second")
    assert findings(regions, "operators").startswith("ok: 2 ")
    regions.keyward("principal", "disable", USER + "second")
    assert findings(regions, "operators").startswith("warning")

    regions.keyward("region", "trust", OTHER_REGION, "--accounts", "111122223333")
    assert "wide links" not in findings(regions, "links")

    job = tmp_path / "job"
    regions.keyward("principal", "create", USER + "job", "--kind", "backup", "--out", job)
    back_up = ["backup", "run", "--to", tmp_path / "store", "--cert", f"{job}.pem", "--key", f"{job}.key"]
    with pytest.raises(AssertionError, match="no recovery key opens it"):
        regions.keyward(*back_up)
    regions.keyward("recovery-key", "create", tmp_path / "recovery.key")
    regions.keyward("recovery-key", "set", tmp_path / "recovery.key.pub")
    assert findings(regions, "recovery-key").startswith("ok")
    assert findings(regions, "backup") == "problem: no recovery key opens the last one"
    regions.keyward(*back_up)
    assert findings(regions, "backup").startswith("ok")
    # On a busy machine a pull can fail, and the link counts as down until the next one.
    wait_until(lambda: diagnose(regions).returncode == 0)
    assert diagnose(regions, "--strict").returncode == 1


def test_a_certificate_that_expires_soon_is_a_problem(regions, tmp_path):
    arn = USER + "brief"
    regions.keyward("principal", "create", arn, "--kind", "user", "--days", "3", "--out", tmp_path / "brief")
    assert findings(regions, "certificates").startswith(f"problem: about to expire: {arn} (")
    assert findings(regions, "certificates", "--expiry-days", "2").startswith("ok")
    regions.keyward("principal", "renew", arn, "--out", tmp_path / "longer")
    assert findings(regions, "certificates").startswith("ok")
    # `principal list` has a line for each certificate.
    lines = regions.keyward("principal", "list").splitlines()
    assert [len(re.findall("[0-9a-f]{32,}", line)) for line in lines if arn in line] == [1, 1]


def secrets(regions):
    """Returns the secrets of the Region, in the encodings that a leak would have."""
    found = [regions.env[REGION]["AWS_SECRET_ACCESS_KEY"].encode()]
    for path in regions.data.rglob("*.key"):
        content = path.read_bytes()
        if content.startswith(b"-----"):
            found.append(content.splitlines()[1][-16:])
        else:
            found += [content, content[-16:].hex().encode(), content.strip()[-24:]]
    return found


def test_the_archive_has_the_findings_and_no_secret(regions, tmp_path):
    path = tmp_path / "region.tar.gz"
    config = next((regions.data / REGION).rglob("keyward.toml"))
    result = diagnose(regions, "--archive", path, "--node-config", config, "--output", "json")
    with tarfile.open(path) as archive:
        files = {member.name.split("/", 1)[1]: archive.extractfile(member).read() for member in archive}
    assert json.loads(files["findings.json"]) == json.loads(result.stdout)
    assert b"keyward_lease_serving 1" in files["node/metrics.txt"]
    assert b"[root]" in files["node/keyward.toml"]
    assert (USER + "dev").encode() in files["principals.txt"]
    everything = b"".join(files.values())
    assert len(secrets(regions)) > 5
    assert [secret for secret in secrets(regions) if secret in everything] == []
    assert path.stat().st_mode & 0o777 == 0o600
    assert "already exists" in diagnose(regions, "--archive", path).stderr


def test_a_dead_link_and_a_region_that_does_not_respond_are_reported(regions, tmp_path):
    regions.fault("down", OTHER_REGION)
    wait_until(lambda: f"problem: down or lagging: {OTHER_REGION}" in findings(regions, "links"))
    nobody = ["--endpoint", "127.0.0.1:1", "--timeout", "1"]
    result = diagnose(regions, *nobody)
    assert (result.returncode, result.stdout) == (1, "")
    assert "nothing listens there" in result.stderr
    result = diagnose(regions, *nobody, "--archive", tmp_path / "down.tar.gz", "--output", "json")
    assert {one["Result"] for one in json.loads(result.stdout)["Findings"]} == {"unknown"}
    assert (result.returncode, (tmp_path / "down.tar.gz").exists()) == (1, True)


def test_a_root_in_a_plain_file_beside_stronger_ones_is_a_problem(binary, tmp_path):
    def leave_file(node):
        (root,) = (one["Root"] for one in site("root list")["Roots"] if one["Node"] == node)
        files = f"--params {tmp_path}/params-{node} --credential {tmp_path}/passphrase"
        site(f"root rotate {node} {root} passphrase {files}")

    (tmp_path / "passphrase").write_text("correct horse battery staple")
    (tmp_path / "passphrase").chmod(0o600)
    with Regions(binary, "--nodes", "3", names=[REGION]) as regions:
        site = Person(regions, regions.env[REGION])
        assert findings(regions, "roots").startswith("ok")
        leave_file(1)
        leave_file(3)
        assert re.fullmatch(r"problem: weaker roots .*: file:\w+ of node 2", findings(regions, "roots"))
        leave_file(2)
        assert findings(regions, "roots").startswith("ok")


def test_the_list_has_each_finding_of_a_node_and_diagnose_runs_each_check(regions):
    checks = tomllib.loads((ROOT / "crates/tools/commands/checks.toml").read_text())["check"]
    declared = {it["finding"] for check in checks for it in check["condition"] if "finding" in it}
    [node] = dev_nodes(regions, REGION)
    assert {labels.split('"')[1] for labels in wait_until(lambda: node.series("keyward_finding"))} == declared
    ran = {one["Check"] for one in json.loads(diagnose(regions, "--output", "json").stdout)["Findings"]}
    of_commands = {check["name"] for check in checks if any("result" in it for it in check["condition"])}
    assert of_commands - ran == {"rehearsal", "key-stores"} and ran <= of_commands


def test_a_nearly_full_disk_fails_both_commands(binary, module_directory):
    node, disk = LoneNode(binary, module_directory("node")), module_directory("disk")
    script = 'mount -t tmpfs -o size=1g tmpfs "$0" && cp -a "$1"/. "$0" && shift && exec "$@"'
    wrapper = ["unshare", "--map-root-user", "--mount", "sh", "-c", script, disk, node.directory / "data/audit"]

    def about_disks():
        found = json.loads(node.call("diagnose", "--output=json").stdout)["Findings"]
        return [one["Result"] for one in found if one["Check"] == "disks" and "audit disk" in one["Detail"]]

    with node.running(*wrapper, KEYWARD_AUDIT_DIRECTORY=str(disk), KEYWARD_AUDIT_RESERVE_BYTES="1000000") as process:
        assert set(about_disks()) <= {"ok"}
        used = node.value("keyward_disk_size_bytes", directory="audit") - node.value(
            "keyward_disk_free_bytes", directory="audit"
        )
        run(
            "nsenter",
            "--target",
            str(process.pid),
            "--user",
            "--mount",
            "mount",
            "-o",
            f"remount,size={int(used * 1.08)}",
            disk,
        )
        wait_until(lambda: about_disks() == ["problem"])
        check = node.call("cluster", "status", "--check")
        assert check.returncode == 5 and "the audit disk of node 1 has" in check.stderr
