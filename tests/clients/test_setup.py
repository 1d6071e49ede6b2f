"""`keyward setup` without systemd. test_deploy_setup_page.py pastes the manual onto machines that have it."""

import base64
import re
import shutil
import tomllib

import pytest
from hsm_support import PIN, SOFTHSM, Token
from peers_support import new_ciphertext
from root_support import write_secret
from setup_support import HOSTS, open_fleet
from support import ROOT, wait_until

FIRST, SECOND, THIRD = HOSTS
PAGE = (ROOT / "docs/operate/setup.md").read_text()
SAMPLE = re.search(r"<<'END'\n(.*?)^END", PAGE, re.DOTALL | re.MULTILINE)[1]
SAMPLE = SAMPLE.replace("[backup]", '[root]\nprovider = "file"\n\n[backup]')


@pytest.fixture
def fleet(binary, tmp_path):
    with open_fleet(binary, tmp_path) as fleet:
        yield fleet


def content(fleet, machine):
    token = (fleet.region / f"kits/{machine}.kit").read_text().strip().removeprefix("keyward-kit-1.")
    return base64.urlsafe_b64decode(token + "===")[:-4].decode()


def invited(kits):
    return [kit["Machine"] for kit in kits["Kits"] if kit["Invited"]]


@pytest.mark.parametrize(
    ("old", "new", "wrong", "why"),
    [
        ('"eu-west-1"', '"Europe"', "Europe", "region is"),
        ('"kms-2.example.com"', '"kms-2.example.com:7100"', ":7100", "without a port"),
        ('"kms-2.example.com"', '"../../etc/x"', "etc/x", "host name"),
        ('"kms-2.example.com"', '"KMS-1.example.com"', "KMS-1", "another machine"),
        ('"10.0.0.10"', '"10.0.0"', '"10.0.0"', "IP address"),
        ("nodes =", "nodse =", "nodse", "unknown field"),
        ('"file"', '"hsm"', "hsm", "unknown variant"),
        ('"file"', '"pkcs11"', "pkcs11", "module"),
        ('"file"', '"pkcs11"\nmodule = "/m.so"\npin_file = "/pin"', "pkcs11", "token_label"),
        ('"file"', '"file"\npath = "/etc/{hots}"', "hots", "placeholder"),
        ('"file"', '"shamir"', "shamir", "shares"),
        ('"file"', '"file"\npaht = "x"', "paht", "paht"),
        ('"/var/backups/keyward/eu-west-1"', '"backups"', '"backups"', "absolute path"),
        ('"/var/backups/keyward/eu-west-1"', '"s3://b/p"', "s3://", "s3_credentials"),
        ("keep_snapshot_days = 30", "keep_snapshot_days = 0", "= 0", "not valid"),
        ("keep_snapshot_days = 30", "keep_days = 30", "keep_days", "keep_snapshot_days"),
        ("days = 30", 'days = 30\n[settings.audit]\ncompress = false\nsync = "never"', "never", "soon"),
        ("days = 30", "days = 30\n[settings]\naudit.keep_dasy = 3\nhsm.allow_unlocked = true", "dasy", "keep_days"),
        ("days = 30", "days = 30\n[settings]\ntls.certificate_seconds = 1", "seconds = 1", "10 or more"),
        ("days = 30", 'days = 30\n[settings]\nbootstrap.peers = ["a:1"]', "peers", "remove it"),
        ("days = 30", 'days = 30\n[settings]\nobserve.listen = ""', "observe", "needs observe.listen"),
    ],
)
def test_a_wrong_description_gets_its_position_and_nothing_is_written(fleet, old, new, wrong, why):
    text = SAMPLE.replace(old, new, 1)
    (fleet.region / "region.toml").write_text(text)
    [line] = [number for number, it in enumerate(text.splitlines(), 1) if wrong in it and it not in SAMPLE.splitlines()]
    error = fleet.fails("setup kits region")
    assert f"line {line}," in error and why in error
    assert [it.name for it in fleet.region.iterdir()] == ["region.toml"]


def test_no_kit_is_made_for_a_tpm_without_a_choice_of_the_boot_state(fleet):
    fleet.describe([FIRST], 'provider = "tpm"')
    assert "pcrs = [0, 7]" in fleet.fails("setup kits region") and not (fleet.region / "kits").exists()
    fleet.describe([FIRST], 'provider = "tpm"\npcrs = [24]')
    assert "no PCR 24" in fleet.fails("setup kits region")
    fleet.describe([FIRST], 'provider = "tpm"\npcrs = []')
    fleet("setup kits region")
    fleet(fleet.installation(FIRST))
    assert tomllib.loads(fleet.config(FIRST).read_text())["root"]["pcrs"] == []


def test_replacing_the_front_ends_what_the_former_one_has(fleet):
    fleet.found([FIRST])
    files = fleet.directory / "front/var/lib/keyward-backup"

    def backs_up(directory):
        credentials = {"KEYWARD_CERT": f"{directory}/backup.pem", "KEYWARD_KEY": f"{directory}/backup.key"}
        region = {name: fleet.variables()[name] for name in ["KEYWARD_ENDPOINTS", "KEYWARD_CA"]}
        return fleet.run(f"backup run --to {fleet.store}", None, **region, **credentials).returncode == 0

    fleet.stop("job")
    for number in range(2):
        lost = shutil.copytree(files, fleet.directory / f"lost-{number}")
        assert backs_up(lost)
        fleet("setup kits region --replace front")
        assert not backs_up(lost)
        fleet(fleet.installation("front"))
        assert (files / "backup.key").read_text() != (lost / "backup.key").read_text()
        assert backs_up(files)


def test_no_kit_has_the_operators_key_or_the_recovery_key_and_each_installs_once(fleet):
    fleet.found([FIRST])
    secrets = [max((fleet.region / name).read_text().split(), key=len) for name in ["operator.key", "backup.key"]]
    recovery = set((fleet.region / "recovery.key").read_text().split())
    recovery -= set((fleet.region / "recovery.key.pub").read_text().split())
    for machine in [FIRST, "front"]:
        kit = content(fleet, machine)
        assert [it in kit for it in secrets] == [False, machine == "front"]
        assert max(recovery, key=len) not in kit
        assert (fleet.region / f"kits/{machine}.kit").stat().st_mode & 0o077 == 0
        assert not fleet(fleet.installation(machine))["RestartNeeded"]
        before = fleet.files(machine)
        assert not fleet(fleet.installation(machine))["Changed"] and fleet.files(machine) == before
    assert not (fleet.config(FIRST).parent / "bootstrap.secret").exists()
    assert not fleet("setup found region")["Founded"]


def test_nodes_found_nothing_until_the_operator_says_so_and_only_once(fleet):
    fleet.describe([FIRST])
    fleet("setup kits region")
    shutil.copy(fleet.region / f"kits/{FIRST}.kit", fleet.directory / "first-day.kit")
    assert fleet(fleet.installation(FIRST, "--dry-run"))["Changed"] and not (fleet.directory / FIRST).exists()
    for is_lost in [False, True]:
        fleet(f"setup install first-day.kit --into {FIRST}")
        fleet.start(FIRST)
        wait_until(lambda: "keyward setup found" in fleet.readiness(FIRST))
        if not is_lost:
            assert fleet("setup found region")["Founded"]
            fleet.lose(FIRST)
    assert "was founded before" in fleet.fails("setup found region")
    assert "--offline" in fleet.fails("setup kits region")
    assert "keyward setup found" in fleet.readiness(FIRST) and not (fleet.config(FIRST).parent / "data/state").exists()


def test_a_replacement_gets_the_root_and_the_settings_that_the_members_have_today(fleet, tmp_path):
    token = Token(tmp_path / "token", "roots")
    fleet.env |= token.variables
    pin = write_secret(tmp_path / "pin", PIN)
    fleet.found(HOSTS)
    decrypts = new_ciphertext(fleet)
    for node in fleet.operator("cluster status")["Nodes"]:
        options = f"--module {SOFTHSM} --token-label roots --key-label root-{node['Node']} --pin-file {pin}"
        fleet.operator(f"root rotate {node['Node']} {node['Roots'][0]} pkcs11 {options}")
    for host in HOSTS:
        fleet.stop(host)
        fleet.config(host).write_text(fleet.config(host).read_text().replace("[audit]", "[audit]\nkeep_days = 400"))
        fleet.start(host)
        wait_until(lambda host=host: fleet.readiness(host) == "ready\n")
    assert "audit.keep_days" in fleet.fails(fleet.installation(FIRST))

    for turn in range(2):
        assert "is not lost" in fleet.fails(f"setup kits region --replace {SECOND}")
        fleet.lose(SECOND)
        wait_until(lambda: not all(node["Up"] for node in fleet.operator("cluster status")["Nodes"]))
        assert invited(fleet("setup kits region")) == []
        warning = fleet.run(f"setup kits region --replace {SECOND}").stderr
        assert "audit.keep_days = 400" in warning and "pkcs11" in warning
        assert "has the data of a node" in fleet.fails(f"setup install region/kits/{SECOND}.kit --into {THIRD}")
        fleet.install(SECOND)
        assert "outdated-recovery-key" in fleet.run("cluster status --check", 5, **fleet.variables()).stderr
        fleet.operator(f"recovery-key create recovery-{turn}.key")
        fleet.operator(f"recovery-key set recovery-{turn}.key.pub")
        fleet.until_whole(3)
        assert not fleet(fleet.installation(SECOND))["Changed"]
        assert {it.split(":")[0] for node in fleet.operator("cluster status")["Nodes"] for it in node["Roots"]} == {
            "pkcs11"
        }
        assert tomllib.loads(fleet.config(SECOND).read_text())["audit"]["keep_days"] == 400
    assert decrypts()

    (fleet.region / "region.toml").write_text(fleet.operator("setup show")["Description"])
    assert fleet.run("setup kits region").stderr == ""
    assert not any(fleet(fleet.installation(host))["RestartNeeded"] for host in HOSTS)


def test_all_machines_are_replaced_twice(fleet):
    fleet.found(HOSTS)
    checks = []
    for _ in range(2):
        checks.append(new_ciphertext(fleet))
        fleet.lose(*HOSTS)
        fleet("setup kits region --offline")
        fleet(fleet.installation(FIRST))
        options = f"--recovery-key region/recovery.key --config {fleet.config(FIRST)} --refuse-losses"
        fleet(f"backup restore --from {fleet.store} {options}")
        fleet.start(FIRST)
        assert invited(fleet("setup kits region")) == [SECOND, THIRD]
        fleet.install(SECOND, THIRD)
        fleet.until_whole(3)
        assert all(decrypts() for decrypts in checks)


def test_a_region_that_was_set_up_by_hand_prints_its_description_and_takes_kits(fleet):
    address, config = f"{FIRST}:{fleet.port}", fleet.config(FIRST)
    options = f"--address {address} --listen {address} --config {config} --data {config.parent}/data"
    fleet(
        f"cluster init --keys-may-be-lost --root file --region eu-west-1 {options} --operator-out . --recovery-key recovery.key"
    )
    fleet.start(FIRST)
    fleet.env |= {"KEYWARD_ENDPOINTS": address, "KEYWARD_CA": str(config.parent / "ca.pem")}
    fleet.env |= {"KEYWARD_OPERATOR_CERT": "operator.pem", "KEYWARD_OPERATOR_KEY": "operator.key"}
    fleet(f"backup run --to {fleet.store}")
    fleet("setup show --out region")
    assert "exists" in fleet.fails("setup show --out region")
    described = tomllib.loads((fleet.region / "region.toml").read_text())
    assert (described["nodes"], described["backup"]) == ([FIRST], {"store": str(fleet.store)})
    assert invited(fleet("setup kits region")) == []
    assert "--replace front" in fleet.run(fleet.installation("front")).stderr
    before = fleet(f"config check --config {config}")
    assert not fleet(fleet.installation(FIRST))["RestartNeeded"]
    assert {**fleet(f"config check --config {config}"), "bootstrap": None} == {**before, "bootstrap": None}
    assert not fleet("setup found region")["Founded"]
    fleet("setup kits region --replace front")
    fleet.start_job()
    wait_until(lambda: fleet.run("backup rule enable", None).returncode == 0)


def test_an_installation_keeps_what_others_have_written(fleet):
    text = re.sub(r"kms-(\d).example.com", r"127.0.0.1\1", SAMPLE)
    (fleet.region / "region.toml").write_text(text)
    fleet("setup kits region")
    haproxy, prometheus = (
        fleet.directory / f"front/etc/{it}" for it in ["haproxy/haproxy.cfg", "prometheus/prometheus.yml"]
    )
    for file in [haproxy, prometheus]:
        file.parent.mkdir(parents=True)
        file.write_text("# mine\n")
    before = fleet.files("front")
    assert "prometheus = false" in fleet.fails(fleet.installation("front")) and fleet.files("front") == before
    fleet(fleet.installation("front", "--overwrite"))
    assert prometheus.with_name("prometheus.yml.before-setup").read_text() == "# mine\n"
    sample = (ROOT / "deploy/haproxy/pass-through.cfg").read_text().replace("10.0.0.1", "127.0.0.1")
    sections = sample[sample.index("defaults") :].replace("bind 127.", "bind 10.")
    assert haproxy.read_text().startswith("# mine\n") and sections in haproxy.read_text()

    haproxy.write_text(haproxy.read_text() + "# later\n")
    (fleet.region / "region.toml").write_text(text.replace("127.0.0.13", "127.0.0.14"))
    fleet("setup kits region")
    assert not (fleet.region / "kits/127.0.0.13.kit").exists()
    assert [it["Target"] for it in fleet(fleet.installation("front"))["Changes"]] == ["/etc/haproxy/haproxy.cfg"]
    assert haproxy.read_text().endswith("# later\n") and "127.0.0.13" not in haproxy.read_text()

    assert "kmip" not in haproxy.read_text()
    settings = '[settings]\nkmip.listen = "0.0.0.0:5697"\nobserve.listen = "0.0.0.0:7201"\n'
    (fleet.region / "region.toml").write_text(text + settings)
    fleet("setup kits region")
    fleet(fleet.installation("front"))
    assert "bind 10.0.0.10:5697" in haproxy.read_text() and "kms-3 127.0.0.13:5697 port 7201" in haproxy.read_text()


def test_a_kit_that_is_cut_or_for_another_node_changes_nothing(fleet):
    fleet.describe([FIRST, SECOND])
    fleet("setup kits region")
    kit = (fleet.region / f"kits/{FIRST}.kit").read_text()
    (fleet.directory / "cut.kit").write_text(kit[:-40])
    assert "not a valid kit" in fleet.fails("setup install cut.kit --into cut") and fleet.files("cut") == {}
    fleet(fleet.installation(FIRST))
    (fleet.config(FIRST).parent / "data/state").mkdir(parents=True)
    before = fleet.files(FIRST)
    assert "node.advertise" in fleet.fails(f"setup install region/kits/{SECOND}.kit --into {FIRST} --overwrite")
    assert fleet.files(FIRST) == before
