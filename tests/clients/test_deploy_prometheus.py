"""The files in deploy/prometheus and deploy/grafana: with promtool, against real nodes, and in drills."""

import json
import math
import os
import re
import socket
import subprocess

import pytest
import yaml
from monitoring import PROMETHEUS, LoneNode, Prometheus, dev_nodes, get
from programs import program
from support import ACCOUNT, OTHER_REGION, REGION, ROOT, TIMEOUT_SECONDS, Regions, run, wait_until

RULES = [rule for group in yaml.safe_load((PROMETHEUS / "alerts.yml").read_text())["groups"] for rule in group["rules"]]
RULE_TESTS = sorted(PROMETHEUS.glob("*_test.yml"))
DASHBOARD = json.loads((ROOT / "deploy/grafana/keyward.json").read_text())
PANELS = [panel for panel in DASHBOARD["panels"] if panel["type"] != "row"]
# Each expression, and the text in which its labels appear.
EXPRESSIONS = [(rule["expr"], rule["annotations"]["summary"]) for rule in RULES]
EXPRESSIONS += [(target["expr"], target["legendFormat"]) for panel in PANELS for target in panel["targets"]]


def use(regions, directory):
    """Gives a Region the metrics of a quota and a snapshot. Returns a function that tries a call under the quota."""
    regions.keyward("quota", "set", "--account", ACCOUNT, "--limit", "1000/s")
    key = json.loads(regions.keyward("key", "create", "--output", "json"))["KeyId"]
    (directory / "plain").write_text("a secret")
    regions.keyward("snapshot", "save", directory / "snapshot")
    command, env = [regions.binary, "key", "encrypt", key, directory / "plain"], os.environ | regions.env[REGION]
    return lambda: subprocess.call(command, env=env, stdout=subprocess.DEVNULL) == 0


def test_the_configuration_is_valid_and_the_rules_pass_their_tests():
    run(program("promtool"), "check", "config", PROMETHEUS / "prometheus.yml")
    run(program("promtool"), "test", "rules", *RULE_TESTS)


def test_each_rule_has_a_case_in_which_it_fires_and_one_in_which_it_does_not():
    tests = [test for file in RULE_TESTS for test in yaml.safe_load(file.read_text())["tests"]]
    cases = [case for test in tests for case in test["promql_expr_test"]]
    for rule in RULES:
        own = [case for case in cases if f'alertname="{rule["alert"]}", alertstate="firing"' in case["expr"]]
        assert {bool(case["exp_samples"]) for case in own} == {True, False}, rule["alert"]


def test_each_rule_says_what_to_do_with_commands_and_pages_that_exist(binary):
    manual = (ROOT / "docs/reference/checks.md").read_text()
    commands = set()
    for rule in RULES:
        name, notes = rule["alert"], rule["annotations"]
        assert rule["labels"]["severity"] in ("critical", "warning"), name
        assert notes["summary"] and notes["description"], name
        assert f"[`{name}`]" in manual and f"### {name}\n" in manual
        page, _, anchor = notes["manual"].partition("#")
        headings = re.findall(r"^#+ (.*)", (ROOT / "docs" / page).read_text().lower(), re.MULTILINE)
        assert not anchor or anchor in [heading.rstrip("?").replace(" ", "-") for heading in headings], name
        commands.update(re.findall(r"`keyward ([^`]*)`", notes["description"]))
    for command in commands:
        run(binary, *command.split(), "--help")


def test_the_dashboard_answers_in_order_for_one_region_and_with_units():
    rows = [panel["title"] for panel in DASHBOARD["panels"] if panel["type"] == "row"]
    words = ["serving", "fast", "Errors", "Quorum", "Roots", "Links", "Disks", "Backups", "Expiry"]
    assert all(word in row for word, row in zip(words, rows, strict=True))
    assert [variable["name"] for variable in DASHBOARD["templating"]["list"]] == ["datasource", "region"]
    for panel in PANELS:
        assert panel["description"] and panel["fieldConfig"]["defaults"]["unit"], panel["title"]
        for target in panel["targets"]:
            assert not re.search(r'\b(keyward_\w+|process_\w+|up)\b(?!\{kms_region="\$region")', target["expr"])


def test_real_nodes_have_every_metric_and_label_of_the_rules_and_the_dashboard(binary, tmp_path):
    with Regions(binary) as regions:
        [node], encrypt = dev_nodes(regions, REGION), use(regions, tmp_path)
        wait_until(encrypt)
        wanted = {name for text, _ in EXPRESSIONS for name in re.findall(r"\b(?:keyward|process)_\w+", text)}
        try:
            wait_until(lambda: wanted <= set(re.findall(r"^\w+", node.page(), re.MULTILINE)))
        finally:
            page = node.page()
            assert wanted - set(re.findall(r"^\w+", page, re.MULTILINE)) == set()
    run(program("promtool"), "check", "metrics", input=page)
    for text, shown in EXPRESSIONS:
        names = "|".join(re.findall(r"\b(?:keyward|process)_\w+", text))
        series = " ".join(re.findall(rf"^(?:{names})\{{(.*)\}}", page, re.MULTILINE))
        grouped = ",".join(re.findall(r"\b(?:by|on) \((.*?)\)", text))
        labels = re.findall(r"\w+", grouped) + re.findall(r"\{\{(?: \$labels\.)?(\w+) ?\}\}", shown)
        assert {label for label in labels if f'{label}="' not in series} <= {"kms_region", "instance"}, text
        # Only a node with a certificate of its own for the AWS port has that holder.
        for label, values in re.findall(r'\b(outcome|reason|holder)=~?"(?!aws)(.*?)"', text):
            assert all(re.search(f'{label}="{value}"', series) for value in values.split("|")), text


@pytest.mark.parametrize("end", ["repair", "signal"])
def test_a_node_whose_disk_takes_no_writes_says_so_before_it_exits(binary, module_directory, end):
    node = LoneNode(binary, module_directory("node"))
    command = ["prlimit", "--fsize=0:", binary, "server", "--config", node.directory / "keyward.toml"]
    with subprocess.Popen(command, stderr=subprocess.PIPE, text=True) as process:
        try:
            wait_until(lambda: process.poll() is not None or node.value("keyward_disk_unwritable", directory="data"))
            assert node.value("keyward_serving") == 0
            if end == "repair":
                run("prlimit", f"--pid={process.pid}", "--fsize=unlimited")
            else:
                process.terminate()
            log = process.communicate(timeout=TIMEOUT_SECONDS)[1]
        finally:
            process.kill()
    assert process.returncode == 1 and "a disk takes no writes" in log
    with node.running():
        wait_until(lambda: node.value("keyward_disk_unwritable", directory="data") == 0)


@pytest.fixture(scope="module")
def watched(binary, module_directory):
    """Two Regions of three nodes, and their Prometheus."""
    with Regions(binary, "--nodes", "3") as regions:
        nodes = {name: dev_nodes(regions, name) for name in regions.names}
        with Prometheus(module_directory("prometheus"), nodes) as prometheus:
            yield regions, nodes[REGION], prometheus


def drill(prometheus, fault, repair, expected):
    """Checks that the `expected` alerts fire after a fault, for exactly these Regions, and end after its repair."""

    def regions(name):
        return {alert["labels"]["kms_region"] for alert in prometheus.firing(name)}

    wait_until(lambda: not any(map(regions, expected)))
    try:
        fault()
        for name, names in expected.items():
            wait_until(lambda name=name, names=names: regions(name) == set(names))
        alerts = {name: prometheus.firing(name)[0] for name in expected}
    finally:
        repair()
    for alert in alerts.values():
        assert alert["labels"]["kms_region"] in alert["annotations"]["summary"]
    wait_until(lambda: not any(map(regions, expected)))
    return {name: alert["annotations"]["summary"] for name, alert in alerts.items()}


def dev_drill(watched, fault, expected, line):
    """Runs a drill with `keyward dev fault`. A node of the first Region must also log a line."""
    regions, nodes, prometheus = watched

    def inject():
        regions.fault(*fault)
        wait_until(lambda: any(node.lines(line) for node in nodes))

    return drill(prometheus, inject, lambda: regions.fault("heal"), expected)


@pytest.mark.integration
def test_drill_a_lost_node(watched):
    expected = {"KeywardNodeDown": [REGION], "KeywardMemberLost": [REGION]}
    summaries = dev_drill(watched, ["down", f"{REGION}/2"], expected, "a member does not respond")
    assert watched[1][1].address in summaries["KeywardNodeDown"]
    assert summaries["KeywardMemberLost"].endswith("node 2")


@pytest.mark.integration
def test_drill_a_lost_majority(watched):
    expected = {name: [REGION] for name in ["KeywardNoMajority", "KeywardRegionNotServing", "KeywardNodeNotServing"]}
    dev_drill(watched, ["isolate", REGION], expected, "no majority of the voters responds")


@pytest.mark.integration
def test_drill_a_wrong_clock(watched):
    fault = ["skew", f"{REGION}/1", "--by", "1h"]
    summaries = dev_drill(watched, fault, {"KeywardClockWrong": [REGION]}, "the clock of a member is wrong")
    assert "node 1" in summaries["KeywardClockWrong"]


@pytest.mark.integration
def test_drill_a_failing_root(watched):
    expected = {"KeywardRootFailing": [REGION], "KeywardAllRootsFailing": [REGION]}
    summaries = dev_drill(watched, ["root-unavailable", f"{REGION}/3"], expected, "no root responds")
    assert re.search(rf"{watched[1][2].address} .* stops using keys in 5\dm", summaries["KeywardAllRootsFailing"])


@pytest.mark.integration
def test_drill_a_dead_link(watched):
    expected = {name: [REGION, OTHER_REGION] for name in ["KeywardLinkDown", "KeywardLinkLagging"]}
    dev_drill(watched, ["cut", REGION, OTHER_REGION], expected, "the replication lag exceeds")


@pytest.mark.integration
def test_drill_a_full_disk(binary, module_directory):
    """`keyward dev fault fill` takes no space. So this node has a small file system, in a namespace of its own."""
    node, disk = LoneNode(binary, module_directory("node")), module_directory("disk")
    script = 'mount -t tmpfs -o size=16m tmpfs "$0" && cp -a "$1"/. "$0" && shift && exec "$@"'
    wrapper = ["unshare", "--map-root-user", "--mount", "sh", "-c", script, disk, node.directory / "data/audit"]
    with (
        node.running(*wrapper, KEYWARD_AUDIT_DIRECTORY=str(disk), KEYWARD_AUDIT_SEGMENT_BYTES="4096") as process,
        Prometheus(module_directory("prometheus"), {"lone": [node]}) as prometheus,
    ):
        filler = f"/proc/{process.pid}/root{disk}/filler"

        def fails_when_full():
            # The node frees ballast, so the filler must keep writing.
            with pytest.raises(OSError, match="No space left"), open(filler, "ab", buffering=0) as file:
                file.writelines(bytes(1 << 20) for _ in range(17))
            # These calls use up the space that the trail has reserved.
            return node.call("cluster", "status").returncode and node.value("keyward_audit_failing")

        def fill():
            wait_until(fails_when_full)
            assert node.call("cluster", "status", "--check").returncode == 6

        names = ["KeywardDiskLow", "KeywardDiskFull", "KeywardAuditFailing", "KeywardRegionNotServing"]
        prometheus.firing = only_audit_disks(prometheus.firing)
        drill(prometheus, fill, lambda: os.remove(filler), {name: ["lone"] for name in names})
        assert node.lines("it cannot write its audit trail") and node.lines("writes its audit trail again")


def only_audit_disks(firing):
    """Hides the alerts about the disk of the machine that runs the tests."""
    return lambda name: [alert for alert in firing(name) if alert["labels"].get("directory") != "data"]


@pytest.mark.integration
def test_health_checks_and_a_rolling_restart_page_nobody(binary, tmp_path):
    with Regions(binary, "--nodes", "3", names=[REGION]) as regions:
        nodes, encrypt, env = dev_nodes(regions, REGION), use(regions, tmp_path), regions.env[REGION]
        with Prometheus(tmp_path, {REGION: nodes}) as prometheus:
            for node, endpoint in zip(nodes, env["KEYWARD_ENDPOINTS"].split(","), strict=True):
                get(f"http://{node.address}/readyz")
                socket.create_connection(endpoint.split(":")).close()
            get(env["AWS_ENDPOINT_URL_KMS"] + "/readyz")
            for node in nodes:
                assert not any(node.series("keyward_connections_rejected_total").values())
                assert not any(node.series("keyward_authentication_failures_total").values())
            for number, node in enumerate(nodes, start=1):
                started = node.value("process_start_time_seconds")
                regions.fault("restart", f"{REGION}/{number}")
                wait_until(
                    lambda n=node, old=started: encrypt() and n.value("process_start_time_seconds") not in (None, old)
                )
                wait_until(lambda: not subprocess.call([binary, "cluster", "status", "--check"], env=os.environ | env))
            # The disk of the machine that runs the tests may be full.
            pages = 'ALERTS{severity="critical", alertname!="KeywardDiskFull", hurried="", alertstate=~"%s"}'
            try:
                wait_until(lambda: not prometheus.query(pages % "pending|firing"))
            finally:
                print(prometheus.query(pages % "pending|firing"))
            assert prometheus.query(f"max_over_time({pages % 'firing'}[1h])") == []
            assert prometheus.query(f"max_over_time({pages % 'pending'}[1h])"), "the rules have seen the restarts"
            rules = [rule for group in prometheus.api("rules")["groups"] for rule in group["rules"]]
            assert [rule["name"] for rule in rules if rule["health"] != "ok"] == []


@pytest.mark.integration
def test_no_backup_and_no_recovery_key_are_alerts_until_there_are(watched, tmp_path):
    regions, _, prometheus = watched

    def wait_for(names):
        for name in ["KeywardNoBackup", "KeywardNoRecoveryKey"]:
            wait_until(lambda name=name: {one["labels"]["kms_region"] for one in prometheus.firing(name)} == names)

    wait_for({REGION, OTHER_REGION})
    regions.keyward("recovery-key", "create", tmp_path / "recovery.key")
    regions.keyward("recovery-key", "set", tmp_path / "recovery.key.pub")
    arn = f"arn:aws:iam::{ACCOUNT}:user/backup"
    regions.keyward("principal", "create", arn, "--kind", "backup", "--out", tmp_path / "backup")
    files = {"KEYWARD_CERT": tmp_path / "backup.pem", "KEYWARD_KEY": tmp_path / "backup.key"}
    connection = {name: regions.env[REGION][name] for name in ["KEYWARD_ENDPOINTS", "KEYWARD_CA"]}
    run(regions.binary, "backup", "run", "--to", tmp_path / "store", env=connection | files)
    wait_for({OTHER_REGION})
    assert not prometheus.firing("KeywardBackupOld") + prometheus.firing("KeywardAuditCopyOld")


@pytest.mark.integration
def test_every_query_of_the_dashboard_returns_numbers(watched, tmp_path):
    regions, _, prometheus = watched
    encrypt = use(regions, tmp_path)
    selector, label = re.fullmatch(r"label_values\((.*), (\w+)\)", DASHBOARD["templating"]["list"][1]["query"]).groups()
    assert prometheus.api(f"label/{label}/values", **{"match[]": selector}) == [REGION, OTHER_REGION]
    for panel in PANELS:
        for target in panel["targets"]:
            query = target["expr"].replace("$region", REGION).replace("$__rate_interval", "1m")

            def numbers(query=query):
                encrypt()
                rows = prometheus.query(query)
                return all(math.isfinite(float(row["value"][1])) for row in rows) and rows

            print(query)
            rows = wait_until(numbers)
            legend = re.findall(r"\{\{(\w+)\}\}", target["legendFormat"])
            assert len({tuple(row["metric"][name] for name in legend) for row in rows}) == len(rows), query
