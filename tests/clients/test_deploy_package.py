"""The Debian package, with lintian and under systemd. It has the binaries beside that of `--keyward`."""

import json
import os
import pathlib
import re
import shutil

import pytest
from containers import Machine, add_token
from programs import program
from support import ROOT, run, wait_until

pytestmark = pytest.mark.integration

INSTALL = "dpkg --install /mnt/keyward_*-1_*.deb"
OPERATOR = "export KEYWARD_ENDPOINTS=localhost:7100 KEYWARD_CA=/etc/keyward/ca.pem\n"
OPERATOR += "export KEYWARD_OPERATOR_CERT=/etc/keyward/operator.pem KEYWARD_OPERATOR_KEY=/etc/keyward/operator.key\n"
USER = OPERATOR + "export KEYWARD_CERT=app.pem KEYWARD_KEY=app.key\n"
CREATE_KEY = """
keyward --timeout 60 principal create arn:aws:iam::111122223333:user/app --kind administrator --kind user --out app
keyward key create --alias alias/app
echo secret | keyward key encrypt alias/app >secret.b64
"""
DECRYPT = USER + "keyward --timeout 60 key decrypt secret.b64"
BOOTSTRAP = """
[node]
region = "eu-west-1"
listen = "127.0.0.1:7100"
advertise = "localhost:7100"
data = "/var/lib/keyward"
[tls]
certificate = "node.pem"
private_key = "node.key"
authority = "ca.pem"
[root]
provider = "file"
path = "root.key"
[bootstrap]
peers = ["localhost:7100", "localhost:7101"]
secret_file = "bootstrap.secret"
operator_key = "operator.pub"
keys_may_be_lost = true
"""


@pytest.fixture(scope="module")
def packages(binary, module_directory):
    """A directory with the package, and with a later revision of it."""
    out = module_directory("packages")
    for revision in "12":
        variables = {**os.environ, "DEB_REVISION": revision, "DPKG_DEB_COMPRESSOR_LEVEL": "0"}
        run(ROOT / "deploy/package/deb.sh", pathlib.Path(binary).parent, out, env=variables)
    yield out
    shutil.rmtree(out)


@pytest.fixture
def machine(packages, tmp_path):
    with Machine(tmp_path, packages) as machine:
        machine.run(f"echo 127.0.0.1 localhost >/etc/hosts; {INSTALL}")
        yield machine


def unit(machine, name):
    return machine.run(f"systemctl show keyward --value --property {name}")


def test_lintian_finds_no_error(packages):
    found = run(program("lintian"), "--fail-on", "none", "--no-override", *packages.glob("*-1_*.deb")).splitlines()
    # The reader of local-kms's seeds is a translation of libyaml into Rust, which lintian knows by its messages.
    errors = [line for line in found if line.startswith("E: ")]
    assert errors == ["E: keyward: embedded-library libyaml [usr/bin/keyward]"]


def test_installing_starts_nothing_and_brings_all_files(machine):
    timers = ["keyward-backup.timer", "keyward-rehearsal.timer"]
    services = ["keyward", "keyward-backup-follow", "keyward-kubernetes-plugin", "keyward-tang"]
    for name in [*timers, *(f"{it}.service" for it in services)]:
        assert machine.shell(f"systemctl is-active {name}").stdout == "inactive\n"
        assert machine.shell(f"systemctl is-enabled {name}").stdout == "disabled\n"
    assert machine.run("systemd-analyze verify --man=no /lib/systemd/system/keyward* 2>&1") == ""
    assert machine.run("stat -c '%U:%G %a' /etc/keyward /var/lib/keyward").splitlines() == ["keyward:keyward 750"] * 2
    assert machine.run("id -Gn keyward-backup") == "keyward-backup"
    installed = set(machine.run("dpkg --listfiles keyward").splitlines())
    shipped = [path for path in (ROOT / "deploy").glob("*/**/*") if path.relative_to(ROOT).parts[1] != "package"]
    assert {f"/usr/share/keyward/{path.relative_to(ROOT / 'deploy')}" for path in shipped} <= installed
    assert {
        "/usr/bin/keyward-s3",
        "/usr/share/man/man1/keyward-s3.1.gz",
        "/usr/share/man/man1/keyward-cluster-init.1.gz",
        "/usr/share/zsh/vendor-completions/_keyward",
        "/usr/share/fish/vendor_completions.d/keyward.fish",
        "/usr/share/doc/keyward/docs/start/install.md",
    } <= installed
    assert "_keyward" in machine.run("source /usr/share/bash-completion/completions/keyward; complete -p keyward")
    assert machine.shell(f"dpkg --listfiles keyward | xargs grep -d skip -Il {ROOT}/").stdout == ""
    machine.run("dpkg --purge keyward; test ! -e /etc/keyward -a ! -e /var/lib/keyward")


def test_a_node_outlives_an_upgrade_and_a_purge_and_is_restored_without_chown(machine):
    machine.run(
        "keyward cluster init --keys-may-be-lost --operator-out /etc/keyward --root file --address localhost:7100 --recovery-key /etc/keyward/recovery.key"
    )
    machine.run(f"systemctl enable --now keyward\n{USER}{CREATE_KEY}")
    assert machine.run("stat -c %U /etc/keyward/{operator,recovery}.key").split() == ["root", "root"]
    process = unit(machine, "MainPID")
    # After 15 s, a node generates RSA keys at idle priority. The unit's filter of system calls must not kill it.
    wait_until(lambda: int(machine.run(f"ps -o etimes= -p {process}")) > 20)
    assert "no node was restarted" in machine.run("dpkg --install /mnt/keyward_*-2_*.deb; systemctl reload keyward")
    assert (unit(machine, "MainPID"), machine.run(DECRYPT)) == (process, "secret")

    machine.run("dpkg --remove keyward")
    assert unit(machine, "ActiveState") == "inactive"
    assert "/var/lib/keyward is kept" in machine.run("dpkg --purge keyward")
    machine.run(f"{INSTALL}; systemctl start keyward")
    assert machine.run(DECRYPT) == "secret"

    machine.run(f"""{OPERATOR}
        keyward snapshot save snapshot; mv /etc/keyward/recovery.key .
        systemctl stop keyward; rm -r /etc/keyward/* /var/lib/keyward/*""")
    machine.run(
        "keyward snapshot restore snapshot --recovery-key recovery.key --address localhost:7100 --operator-out /etc/keyward"
    )
    machine.run("systemctl start keyward")
    assert machine.run(DECRYPT) == "secret"
    assert "mode is different" not in machine.run("journalctl --no-pager")


def test_the_process_of_a_module_runs_under_the_unit(machine):
    configuration = add_token(machine.root, machine.root / "var/lib/keyward")
    configuration = configuration.replace('advertise = "127.0.0.1', 'advertise = "localhost')
    (machine.root / "etc/keyward/keyward.toml").write_text(configuration)
    machine.run("keyward cluster init --keys-may-be-lost --operator-out /etc/keyward")
    machine.run(f"systemctl start keyward\n{USER}{CREATE_KEY}")
    for _ in range(2):
        children = f"pgrep -P {unit(machine, 'MainPID')}"
        machine.run(f"kill -KILL {(killed := machine.run(children))}")
        wait_until(lambda old=killed, find=children: machine.shell(find).stdout.strip() not in ("", old))
        machine.run("systemctl restart keyward")
        assert machine.run(DECRYPT) == "secret"
    assert machine.run("journalctl --no-pager").count("PKCS#11 module has ended") == 2


def test_a_node_does_not_get_a_key_by_renaming_it(machine):
    machine.run("""
        keyward cluster init --keys-may-be-lost --operator-out /etc/keyward --root file --address localhost:7100 --recovery-key /var/lib/keyward/recovery.key
        systemctl start keyward
        runuser -u keyward mv /etc/keyward/{operator,node.other}.key
        runuser -u keyward mv /var/lib/keyward/{recovery,other}.key
        systemctl restart keyward""")
    assert machine.run("stat -c %U /etc/keyward/node.other.key /var/lib/keyward/other.key").split() == ["root", "root"]


def test_a_node_joins_without_chown_and_stays_stopped_once_it_is_removed(machine):
    operator = OPERATOR.replace("/etc/keyward", "first").replace("7100", "7101")
    machine.run(f"""{operator}
        keyward cluster init --keys-may-be-lost --root file --operator-out first --config first/keyward.toml --data first/data --address localhost:7101
        systemd-run --service-type notify keyward server --config /root/first/keyward.toml
        keyward --timeout 60 cluster invite | keyward cluster join --address localhost:7100
        systemctl start keyward""")

    def nodes():
        return json.loads(machine.run(f"{operator}keyward cluster status --output json"))["Nodes"]

    wait_until(lambda: [node["Lease"] != "none" for node in nodes()] == [True, True])
    wait_until(lambda: machine.shell(f"{operator}keyward cluster remove 2").returncode == 0 or len(nodes()) == 1)
    wait_until(lambda: unit(machine, "ActiveState") == "failed")
    assert (unit(machine, "ExecMainStatus"), unit(machine, "NRestarts")) == ("3", "0")


def test_a_region_forms_by_itself_under_the_unit(machine):
    (machine.root / "root/keyward.toml").write_text(BOOTSTRAP)
    machine.run("""
        keyward cluster prepare keys
        for directory in /etc/keyward other; do install -D -m 600 -t $directory keyward.toml keys/{bootstrap.secret,operator.pub}; done
        sed -i '/^listen\\|^advertise/s/7100/7101/; s|/var/lib/keyward|data|' other/keyward.toml
        # The start does not wait for the other peer.
        systemctl start keyward
        systemd-run keyward server --config /root/other/keyward.toml
        keyward cluster found --endpoint localhost:7100,localhost:7101 --secret-file keys/bootstrap.secret
        keyward cluster claim --endpoint localhost:7100 --secret-file keys/bootstrap.secret --key keys/operator.key --out keys""")
    variables = "KEYWARD_ENDPOINTS=localhost:7100 KEYWARD_CA=keys/ca.pem KEYWARD_OPERATOR_KEY=keys/operator.key"
    status = f"{variables} KEYWARD_OPERATOR_CERT=keys/certificate.pem keyward cluster status --check"
    wait_until(lambda: machine.shell(status).returncode == 0)
    assert machine.run("stat -c %U /etc/keyward/{node.key,root.key}").split() == ["keyward", "keyward"]
    assert unit(machine, "NRestarts") == "0"
    machine.run("systemctl restart keyward")
    wait_until(lambda: machine.shell(status).returncode == 0)


def test_the_steps_of_the_kubernetes_page_end_with_a_healthy_plugin(machine):
    page = (ROOT / "docs/develop/kubernetes-secrets.md").read_text()
    create_key, create_user, start = re.findall(r"(?s)```sh\n(.*?)```", page)[:3]
    machine.run(
        f"keyward cluster init --keys-may-be-lost --operator-out /etc/keyward --root file --address localhost:7100; systemctl start keyward\n{USER}{CREATE_KEY}"
    )
    key = re.search(r"key/([\w-]+)", machine.run(USER + create_key))[1]
    machine.run(f"sed s/KEY_ID/{key}/ /usr/share/keyward/kubernetes-plugin/policy.json >policy.json")
    machine.run(OPERATOR + create_user)
    machine.run(re.sub(r"kms-1.*", "localhost:7100", start))
    wait_until(lambda: f"healthy key_id=keyward:v1:{key}" in machine.run("journalctl -u keyward-kubernetes-plugin"))
    socket = "/var/lib/keyward-kubernetes/socket/kms.sock"
    assert machine.run(f"stat -c '%U %a' {socket}") == "keyward-kubernetes 600"
    machine.run(f"dpkg --purge keyward; test ! -e {socket} -a -e /var/lib/keyward-kubernetes/plugin.key")


def test_the_steps_of_the_page_on_disks_end_with_a_server_that_advertises(machine):
    page = (ROOT / "docs/develop/disks.md").read_text()
    create_user, start, add = re.findall(r"(?s)```sh\n(.*?)```", page)[:3]
    machine.run(
        f"keyward cluster init --keys-may-be-lost --operator-out /etc/keyward --root file --address localhost:7100; systemctl start keyward\n{USER}{CREATE_KEY}"
    )
    machine.run(OPERATOR + create_user)
    machine.run(re.sub(r"kms-1.*", "localhost:7100", start).replace("10.1.0.0/16", "127.0.0.1").replace("7500", "80"))
    machine.run(USER + add)
    ask = r"exec 3<>/dev/tcp/127.0.0.1/80; printf 'GET /db-1/adv HTTP/1.0\r\n\r\n' >&3; cat <&3"
    wait_until(lambda: "payload" in machine.shell(f'bash -c "{ask}"').stdout)
    machine.run("dpkg --purge keyward; test -e /var/lib/keyward-tang/tang.key; ! pgrep -f 'tang [s]erve'")


def test_the_demo_and_drills_run_without_the_sources(machine):
    nobody = "cd /tmp; setpriv --reuid nobody --regid nogroup --clear-groups keyward"
    assert "all steps passed" in machine.run(f"{nobody} dev demo")
    for name in ["vault-of-files", "machines-lost"]:
        # A busy machine can break promises about time. tests/region checks those.
        printed = machine.shell(f"{nobody} drill run {name} --report {name}")
        assert "Report:" in printed.stdout, printed.stderr
        machine.run(f"{nobody} drill verify {name}")
    assert "succeeded" in machine.run("grep -m 1 'vault-of-files.*succeeded' /tmp/vault-of-files/history.csv")
