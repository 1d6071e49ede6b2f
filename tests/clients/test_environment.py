"""A node's settings as variables (docs/operate/settings.md)."""

import copy
import json
import os
import re
import subprocess

import pytest
from support import REGION, ROOT, TIMEOUT_SECONDS, Regions, accepts_connections

SURFACE = ROOT / "tests/surface"
# A path, the provider that it belongs to, whether it is a list, and its type or one of its values.
SETTING = re.compile(r"keyward\.toml \.(\w+)(?:\(provider=([\w-]+)\))?(?:\.(\w+))?(\[\])? (?:(\w+)|= (\S+))")
LINES = [
    line
    for line in (SURFACE / "settings.txt").read_text().splitlines()
    if line.startswith("keyward.toml .") and " needs " not in line
]
ROOTS = {
    "file": {"path": "root.key"},
    "passphrase": {"params": "root.params"},
    "pkcs11": {"module": "module.so", "key_label": "root", "pin_file": "pin"},
    "shamir": {"path": "root.shamir"},
    "tpm": {"path": "root.tpm"},
    "aws-kms": {"path": "root.kms", "key_arn": "arn"},
}
BASE = {
    "node": {"region": REGION, "listen": "127.0.0.1:7101", "data": "data"},
    "tls": {"certificate": "node.pem", "private_key": "node.key", "authority": "ca.pem"},
    "root": {"provider": "file", **ROOTS["file"]},
}
# What a setting needs beside it.
COMPANIONS = {
    ("aws", "certificate"): {"listen": "127.0.0.1:7443", "private_key": "aws.key"},
    ("aws", "private_key"): {"listen": "127.0.0.1:7443", "certificate": "aws.pem"},
    ("key_stores", "client_certificate"): {"client_certificate": "xks.pem", "client_private_key": "xks.key"},
    ("key_stores", "client_private_key"): {"client_certificate": "xks.pem", "client_private_key": "xks.key"},
    ("bootstrap", "peers"): {"secret_file": "secret", "operator_key": "operator.pub"},
}
# A test takes the first value that the setting accepts. Text that looks like a number comes first.
VALUES = {
    "string": ["42", "127.0.0.1:7002", "eu-west-2", "10.1.0.0/16", "444455556666"],
    "number": [42, 4_200_000, 42_000_000_000],
    "boolean": [True, False],
}
LISTS = {
    "string": [
        ["kms.example.com", "10.0.0.7"],
        ["10.0.0.7", "10.1.0.0/16"],
        ["127.0.0.1:7101", "b:7101"],
        ["/lib/a.so", "/lib/b.so"],
    ],
    "number": [[0, 7]],
}


def toml(settings):
    def lines(table):
        return "".join(f"{key} = {json.dumps(value)}\n" for key, value in table.items() if not isinstance(value, dict))

    sections = (f"[{name}]\n{lines(table)}" for name, table in settings.items() if isinstance(table, dict))
    return lines(settings) + "".join(sections)


def spelled(value):
    if isinstance(value, list):
        return ", ".join(map(spelled, value))
    return value if isinstance(value, str) else json.dumps(value)


def variables(settings):
    found = {}
    for name, table in settings.items():
        for key, value in table.items() if isinstance(table, dict) else [("", table)]:
            found[f"KEYWARD_{name}_{key}".upper().rstrip("_")] = spelled(value)
    return found


@pytest.fixture
def keyward(binary, tmp_path):
    def run(*arguments, file=None, **environment):
        if file:
            (tmp_path / "keyward.toml").write_text(toml(file))
            arguments += ("--config", "keyward.toml")
        return subprocess.run(
            [binary, *arguments],
            cwd=tmp_path,
            env=environment,
            capture_output=True,
            text=True,
            timeout=TIMEOUT_SECONDS,
            check=False,
        )

    return run


@pytest.fixture
def effective(keyward):
    """Returns the configuration, or None if it is invalid. `config check` prints it before it opens other files."""

    def load(*flags, file=BASE, **environment):
        shown = keyward("--output", "json", "config", "check", *flags, file=file, **environment).stdout
        return json.loads(shown) if shown.strip() else None

    return load


@pytest.mark.parametrize("line", LINES)
def test_a_variable_has_the_effect_of_its_setting(effective, line):
    section, provider, key, is_list, kind, choice = SETTING.fullmatch(line).groups()
    base = copy.deepcopy(BASE)
    if provider:
        base["root"] = {"provider": provider, **ROOTS[provider]}
    if (section, key) in COMPANIONS:
        base[section] = COMPANIONS[section, key]
    before = effective(file=base)
    for value in [[choice] if is_list else choice] if choice else (LISTS if is_list else VALUES)[kind]:
        change = {section: {key: value} if key else value}
        changed = {**base, section: {**base.get(section, {}), key: value} if key else value}
        expected = effective(file=changed)
        if expected and (choice or expected != before):
            assert effective(file=base, **variables(change)) == expected
            assert effective(file=None, **variables(changed)) == expected
            return
    pytest.fail("the setting accepts none of the values: add one")


def test_flags_override_variables_which_override_the_file(effective):
    long, short = {"KEYWARD_NODE_LISTEN": "127.0.0.1:1"}, {"KEYWARD_LISTEN": "127.0.0.1:2"}
    assert effective(**long)["node"]["listen"] == "127.0.0.1:1"
    assert effective(**long, **short)["node"]["listen"] == "127.0.0.1:2"
    assert effective("--listen", "127.0.0.1:3", **long, **short)["node"]["listen"] == "127.0.0.1:3"
    without = {name: value for name, value in variables(BASE).items() if name != "KEYWARD_NODE_LISTEN"}
    assert effective("--listen", "127.0.0.1:3", file=None, **without)["node"]["listen"] == "127.0.0.1:3"


def test_a_variable_replaces_a_setting_and_another_provider(effective):
    shown = effective(
        file={**BASE, "audit": {"directory": "/old"}},
        KEYWARD_AUDIT_DIRECTORY="/new",
        **variables({"root": {"provider": "pkcs11", **ROOTS["pkcs11"], "token_serial": "7", "timeout_seconds": 7}}),
    )
    assert shown["audit"]["directory"] == "/new"
    assert (shown["root"]["token_serial"], shown["root"]["timeout_seconds"]) == ("7", 7)


def test_an_empty_variable_is_an_empty_list_or_is_not_set(effective):
    assert effective(KEYWARD_OBSERVE_USAGE_BY="")["observe"]["usage_by"] == []
    empty = {f"KEYWARD_{name}": "" for name in ["NODE_ID", "AWS_LISTEN", "ROOT_PATH", "ROOT_PROVIDER", "TIMERS"]}
    assert effective(**empty) == effective() is not None


@pytest.mark.parametrize(
    ("name", "value", "cause"),
    [
        ("KEYWARD_NODE_ID", "one", "expected u64"),
        ("KEYWARD_NODE_ID", "-1", "expected u64"),
        ("KEYWARD_NODE_ID", "0", "must be 1 or more"),
        ("KEYWARD_NODE_REGION", "Europe", "Region"),
        ("KEYWARD_NODE_ADVERTISE", "host", "HOST:PORT"),
        ("KEYWARD_AWS_LISTEN", "7443", "socket address"),
        ("KEYWARD_AWS_TLS", "yes", "expected a boolean"),
        ("KEYWARD_OBSERVE_USAGE_BY", "key,colour", "`colour`"),
        ("KEYWARD_TIMERS", "slow", "`quick`"),
        ("KEYWARD_ROOT_PROVIDER", "vault", "`pkcs11`"),
        ("KEYWARD_ROOT_PAHT", "root.key", "KEYWARD_ROOT_PATH"),
        ("KEYWARD_AWS_LISTN", "127.0.0.1:1", "KEYWARD_AWS_LISTEN"),
        ("KEYWARD_AUDIT_KEEP_DAY", "1", "KEYWARD_AUDIT_KEEP_DAYS"),
        ("KEYWARD_AUDIT_FOLDER", "trail", "KEYWARD_AUDIT_DIRECTORY"),
        ("KEYWARD_AUDT_SYNC", "always", "KEYWARD_AUDIT_SYNC"),
        ("KEYWARD_TSL_AUTHORITY", "ca.pem", "KEYWARD_TLS_AUTHORITY"),
        ("KEYWARD_TIMER", "quick", "KEYWARD_TIMERS"),
        ("KEYWARD_TLS_AUTHORITY", os.fsdecode(b"\xff"), "UTF-8"),
    ],
)
def test_an_error_names_the_variable(keyward, name, value, cause):
    for file, rest in [(BASE, {}), (None, variables(BASE))]:
        result = keyward("server", file=file, **{**rest, name: value})
        assert result.returncode == 1
        assert result.stderr.startswith(f"error: {name}: ")
        assert cause in result.stderr


@pytest.mark.parametrize("name", ["NODE_NAME", "NODE_IP", "AWS_PORT", "ROOT_PIN_FILE", "BOOTSTRAP_SERVERS"])
def test_a_variable_that_resembles_no_setting_only_gets_a_warning(keyward, name):
    result = keyward("config", "check", file=BASE, **{f"KEYWARD_{name}": "7"})
    assert result.stderr.startswith(f"warning: KEYWARD_{name} is no setting, and is ignored")
    assert result.stdout == keyward("config", "check", file=BASE).stdout != ""


@pytest.mark.parametrize("name", variables(BASE))
def test_without_a_file_an_error_names_the_missing_variable(keyward, name):
    rest = {other: value for other, value in variables(BASE).items() if other != name}
    assert name in keyward("server", **rest).stderr


def test_a_named_file_must_exist(keyward):
    assert "typo.toml: No such file" in keyward("server", "--config", "typo.toml", **variables(BASE)).stderr


def test_the_variables_of_kubernetes_and_of_other_commands_are_no_settings(effective, keyward):
    others = set(re.findall(r"from \$(\w+)", (SURFACE / "commands.txt").read_text()))
    others -= {f"KEYWARD_{name}" for name in ["LISTEN", "ADVERTISE", "DATA", "OBSERVE", "LOG", "LOG_FORMAT"]}
    others |= {"KEYWARD_KEY_ID", "KEYWARD_BACKUP_STORE", "KEYWARD_REGION", "KEYWARD_VERSION", "KEYWARD_NODE1_ID"}
    environment = {**dict.fromkeys(others, "1"), "KEYWARD_OUTPUT": "json"}
    for service in ["KEYWARD", "KEYWARD_AWS", "KEYWARD_NODE", "KEYWARD_NODES", "KEYWARD_PROXY_EU", "KEYWARD_ROOT"]:
        links = {"SERVICE_HOST": "10.0.0.7", "SERVICE_PORT": "443", "SERVICE_PORT_AWS": "443"}
        links |= {"PORT": "tcp://10.0.0.7:443", "PORT_443_TCP": "tcp://10.0.0.7:443", "PORT_53_UDP_PROTO": "udp"}
        links |= {"PORT_443_TCP_PORT": "443", "PORT_443_TCP_ADDR": "10.0.0.7"}
        environment |= {f"{service}_{name}": value for name, value in links.items()}
    assert effective(**environment) == effective() is not None
    assert "warning" not in keyward("config", "check", file=BASE, **environment).stderr


@pytest.mark.parametrize("name", ["KEYWARD_DATA", "KEYWARD_NODE_DATA"])
def test_other_commands_see_the_same_values(keyward, tmp_path, name):
    for file, rest in [(BASE, {}), (None, variables(BASE))]:
        environment = {**rest, name: str(tmp_path / "elsewhere")}
        assert "elsewhere/audit" in keyward("audit", "tail", file=file, **environment).stderr


@pytest.mark.parametrize("nodes", ["1", "3"])
def test_development_nodes_ignore_the_variables(binary, monkeypatch, tmp_path, nodes):
    stray = {"NODE_DATA": tmp_path / "a", "DATA": tmp_path / "b", "ROOT_PATH": tmp_path / "c", "AWS_LISTN": "x"}
    for name, value in stray.items():
        monkeypatch.setenv(f"KEYWARD_{name}", str(value))
    with Regions(binary, "--nodes", nodes, names=[REGION], flag="--region") as regions:
        assert accepts_connections(int(regions.env[REGION]["KEYWARD_ENDPOINTS"].rsplit(":", 1)[1]))
    assert not list(tmp_path.iterdir())
