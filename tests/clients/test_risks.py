"""No command enters a risk without its flag, and `--check` sees each one (docs/govern/risks.md)."""

import json
import re
import tempfile

import pytest
from processes import Process
from root_support import USER, open_site, write_secret
from support import ACCOUNT, OTHER_REGION, REGION, ROOT, wait_until

SOURCE = (ROOT / "crates/contract/model/src/risk.rs").read_text()
FLAGS = dict(re.findall(r'name: "([a-z-]+)",.*?flag: (?:Some\("(.*?)"\)|None)', SOURCE, re.DOTALL))
CHECK = "cluster status --check"
OPERATOR = f"arn:aws:iam::{ACCOUNT}:user/operator"


@pytest.fixture
def site(binary, tmp_path):
    with open_site(binary, tmp_path) as site:
        yield site


def risks(machine):
    return {" ".join([it["Name"], it["Subject"]]).strip(): it for it in machine("risk list")["Risks"]}


def found(site, region=REGION):
    """Returns a Region whose only risks are those of its founding, and accepted."""
    machine = site.machine(region=region).initialize()
    assert "risk root-in-file" in machine.fails(CHECK)
    machine("risk accept root-in-file")
    wait_until(lambda: machine.run(CHECK).returncode == 0)
    return machine


def bundle_of(machine, name):
    file = machine.directory.parent / name
    file.write_text(machine.run("region peer-bundle --output=table").stdout)
    return file


def set_recovery_key(machine):
    machine("recovery-key create recovery.key")
    machine("recovery-key set recovery.key.pub")


def before_root_in_file(site, machine):
    passphrase = write_secret(machine.directory / "passphrase", "a passphrase that is long enough")
    file = machine.root("file")["Root"]
    machine(f"root rotate 1 {file} passphrase --params {machine.directory}/params --credential {passphrase}")
    return f"root add 1 file --path {machine.directory}/second.key"


def before_no_recovery_key(site, machine):
    set_recovery_key(machine)
    return "recovery-key remove"


def before_no_backup_rule(site, machine):
    # The founding has entered this risk. Only a job could end it.
    return "backup rule lift --reason test"


def before_wide_link(site, machine):
    return f"region add {bundle_of(found(site, OTHER_REGION), 'bundle')}"


def before_partial_approval(site, machine):
    machine(f"principal create arn:aws:iam::{ACCOUNT}:user/second --kind operator --out second")
    return "approval require Destruction Access Resealing"


def before_dependent_store(site, machine):
    set_recovery_key(machine)
    return "backup run --to store"


def before_unrestricted_service(site, machine):
    machine("service register backup.example --context-name backup:vault")
    return "service restrict backup.example"


def before_any_context_service(site, machine):
    machine("service register first.example --any-context")
    machine("service restrict first.example --context-name first:id")
    return "service register backup.example"


def before_break_glass_shares(site, machine):
    return "break-glass seal --shares 2 --threshold 2 --out shares"


@pytest.mark.parametrize("name", [name for name, flag in FLAGS.items() if flag])
def test_a_command_needs_the_flag_of_its_risk_and_records_its_author(site, name):
    machine = found(site)
    command = globals()[f"before_{name.replace('-', '_')}"](site, machine)
    before = risks(machine)
    refused = machine.run(command)
    hint = json.loads(refused.stderr)["Error"]["Next"]
    assert refused.returncode == 2 and hint.endswith(f"pass {FLAGS[name]}") and "keyward" in hint
    assert risks(machine) == before

    machine(f"{command} {FLAGS[name]}")
    [entered] = [it for it in risks(machine).values() if it["Name"] == name]
    assert (entered["AcceptedBy"], entered["Fault"]) == (OPERATOR, False)
    assert "risk " not in machine.run(CHECK).stderr
    [line] = [it for it in json.loads(machine.run("diagnose").stdout)["Findings"] if it["Check"] == "risks"]
    assert re.search(rf"{name}[^,]* \(accepted by {OPERATOR}\)", line["Detail"]) and line["Result"] == "ok"


def test_the_manual_has_each_risk_with_its_flag():
    rows = re.findall(
        r"^\| `([a-z-]+)` \|.*\| (?:`(.*)`|none) \|$", (ROOT / "docs/govern/risks.md").read_text(), re.MULTILINE
    )
    assert dict(rows) == FLAGS and len(FLAGS) == int(re.search(r"ALL: \[Self; (\d+)\]", SOURCE)[1])


def test_a_founding_ends_with_the_backup_rule_unless_keys_may_be_lost(site):
    machine, init = site.machine(), f"cluster init --region {REGION} --operator-out ."
    assert machine.fails(init).count("--keys-may-be-lost") == 1 and not (machine.directory / "data").exists()
    machine(f"{init} --recovery-key recovery.key")
    machine.start()
    assert list(risks(machine)) == ["root-in-file"]
    machine(f"principal create {USER} --kind administrator --out app")
    assert "backup" in machine.fails("key create --cert app.pem --key app.key --timeout 2")

    machine("backup rule lift --reason test --keys-may-be-lost")
    assert risks(machine)["no-backup-rule"]["AcceptedBy"] == OPERATOR


def test_a_founding_alone_registers_the_prepared_keys(site):
    machine = site.machine()
    machine("cluster prepare keys")
    keys = "--operator-public-key keys/operator.pub --recovery-key keys/recovery.key.pub"
    assert "must not be an operator" in machine.fails(f"cluster init {keys} --backup-public-key keys/operator.pub")
    machine(f"cluster init --region {REGION} {keys} --backup-public-key keys/backup.pub")
    assert not (machine.directory / "operator.key").exists()
    (machine.directory / "keys/operator.key").rename(machine.directory / "operator.key")
    machine.start()
    machine("recovery-key pin keys/recovery.key")
    with tempfile.TemporaryDirectory(dir="/dev/shm") as store:
        assert machine(f"backup run --to {store} --cert backup.pem --key keys/backup.key")["RecoveryKey"]
    assert json.loads(machine.run("backup status").stdout)["RuleEnabled"]


def test_a_snapshot_that_no_recovery_key_opens_is_a_failure_unless_that_is_accepted(site):
    machine = found(site)
    machine("snapshot save accepted")
    set_recovery_key(machine)
    machine("snapshot save whole")
    machine.run("secrets replace --yes")
    wait_until(lambda: "no-recovery-key" in risks(machine))
    assert "no recovery key opens it" in machine.fails("snapshot save lost")
    assert (machine.directory / "lost").exists()


def test_a_distrusted_node_is_a_risk_until_its_secrets_are_replaced(site):
    machine, second = found(site), site.machine()
    set_recovery_key(machine)
    machine(f"region add {bundle_of(found(site, OTHER_REGION), 'bundle')} --accounts {ACCOUNT}")
    second("cluster join", stdin=machine("cluster invite")["Token"])
    second.operator = machine.directory
    second.start()
    wait_until(lambda: [it["Role"] for it in machine("cluster status")["Nodes"]] != ["voter"])
    exposed = {"outdated-recovery-key", "exposed-link-key"}
    assert not exposed & set(risks(machine))

    wait_until(lambda: machine.run("cluster remove 2").returncode == 0)
    assert exposed <= {name for name, it in risks(machine).items() if it["Fault"]}
    assert all(f"risk {name}" in machine.fails(CHECK) for name in exposed)
    machine("cluster ca --out ca.pem")
    machine("recovery-key create new.key")
    machine("recovery-key set new.key.pub")
    machine.restart()
    assert exposed & set(risks(machine)) == {"exposed-link-key"}
    machine.run("secrets replace --yes")
    wait_until(lambda: "exposed-link-key" not in risks(machine))


def test_an_acceptance_ends_with_its_risk(site):
    machine = found(site)
    assert "no risk" in machine.fails("risk accept wide-link eu-west-3")
    set_recovery_key(machine)
    assert "no-recovery-key" not in risks(machine)
    machine.run("secrets replace --yes")
    wait_until(lambda: "keyward risk accept no-recovery-key" in machine.run(CHECK).stderr)
    assert risks(machine)["no-recovery-key"]["Fault"]
    machine("risk accept no-recovery-key")
    assert "risk " not in machine.run(CHECK).stderr


@pytest.mark.parametrize("is_narrowed", [False, True])
def test_the_access_keys_that_a_forgotten_region_knows_stay_listed(site, is_narrowed):
    machine, label = found(site), f"exposed-access-keys {OTHER_REGION}"
    machine(f"access-key create {USER} --local")
    machine(f"region add {bundle_of(found(site, OTHER_REGION), 'bundle')} --wide")
    if is_narrowed:
        machine(f"region trust {OTHER_REGION} --accounts {ACCOUNT}")
    known = [{"AccessKeyId": machine.access_key["AccessKeyId"], "Arn": USER}]
    assert machine(f"region forget {OTHER_REGION}")["AccessKeysToReplace"] == known
    machine.restart()
    assert risks(machine)[label]["AccessKeys"] == known and f"risk {label}" in machine.fails(CHECK)
    machine(f"access-key delete {machine.access_key['AccessKeyId']}")
    machine(f"access-key create {USER}")
    assert label not in risks(machine)
    wait_until(lambda: machine.run(CHECK).returncode == 0)


def test_a_store_elsewhere_ends_the_risk_of_one_on_a_node(site):
    machine = found(site)
    before_dependent_store(site, machine)
    with tempfile.TemporaryDirectory(dir="/dev/shm") as elsewhere:
        machine("backup run --to first --keys-may-be-lost")
        machine(f"backup run --to {elsewhere}")
        assert "dependent-store" not in risks(machine)
        machine("backup run --to first")
        assert "dependent-store" not in risks(machine), "one store elsewhere is enough"


def test_a_refused_store_gets_no_snapshot(site):
    machine = found(site)
    before_dependent_store(site, machine)
    (machine.directory / "store/snapshots").mkdir(parents=True)
    assert "node 1" in machine.fails("backup run --to store")
    assert not list((machine.directory / "store/snapshots").iterdir())


def test_the_regions_budget_follows_the_memory_of_its_node(site):
    machine = found(site)
    for memory_mib in [1024, 4096]:
        machine.kill()
        script = f'mount -t tmpfs none /sys/fs/cgroup && echo {memory_mib << 20} >/sys/fs/cgroup/memory.max && exec "$0" server'
        command = ["unshare", "--map-root-user", "--mount", "sh", "-c", script, machine.binary]
        machine.process = Process(command, machine.log, env=machine.environment())
        wait_until(lambda half=memory_mib << 19: f": {half}," in machine.run("quota budget list --timeout 1").stdout)
    machine("quota budget set --all-accounts --limit 3GiB")
    assert f": {3 << 30}," in machine.run("quota budget list").stdout


def test_the_two_person_rule_without_names_guards_every_group(site):
    machine = found(site)
    before_partial_approval(site, machine)
    machine("approval require")
    assert machine("approval list")["Rule"]["Operations"] == ["Access", "Destruction", "Resealing", "Restore"]
    assert "partial-approval" not in risks(machine)


def test_a_job_accepts_no_risk_if_accepting_needs_a_second_person(site):
    machine = found(site)
    before_dependent_store(site, machine)
    machine(f"principal create arn:aws:iam::{ACCOUNT}:user/job --kind backup --out job")
    before_partial_approval(site, machine)
    machine("approval require Destruction Access Resealing Restore AcceptRisk")
    machine("backup run --to store --keys-may-be-lost --cert job.pem --key job.key")
    assert risks(machine)["dependent-store"]["Fault"]
