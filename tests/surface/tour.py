"""Runs each command on real nodes. Lists must not be empty, and optional fields must be present, to be seen."""

import contextlib
import json
import pathlib
import re
import subprocess
import tomllib
from collections.abc import Iterator

import metrics
from issuer import Issuer
from kmip_support import Connection
from shell import Shell
from support import ACCOUNT, OTHER_REGION, REGION, Regions, reserve_ports, run, wait_until
from tang_support import write_key_files
from tokens import SoftHsm
from xks_proxy import XksProxy, dev_options

NOT_RUN = {
    "keyward-s3": "it prints a log",
    "keyward server": "it prints a log",
    "keyward kubernetes-plugin": "it prints a log",
    "keyward tang serve": "it prints a log",
    "keyward ui": "it does not end; test_console_guards.py reads its address",
    "keyward region confirm-deletions": "it needs an outage of days; test_old_timers.py reads its field",
    "keyward backup rule enable": "it needs a job that does not end, and prints the same as `lift`",
    "keyward backup adopt": "it prints the same as `backup rule lift`",
    "keyward completions": "it prints a script",
    "keyward manual": "it prints no fields",
    "keyward drill app": "it takes minutes; test_drill_app.py reads its fields",
    "keyward drill vault-of-files": "it is hidden, and only a drill calls it",
    "keyward dev": "it prints text, and is only for development",
    "keyward key-store describe": "it is another name of `show`",
    "keyward quota fit": "serde_types.py has its report",
    "keyward profile": "it writes to the home directory; test_command_names.py reads its fields",
    "keyward bench": "serde_types.py has its report and its comparison",
    "keyward cluster (add|remove|retire)": "it prints no fields",
    "keyward audit tail": "it does not end, and prints the records of `audit query`",
    "keyward root (add|rotate) (peers|passphrase|pkcs11|shamir|tpm|aws-kms)": "it prints the same as with `file`",
    "keyward root move-to-peers": "it prints the same as `root list`",
    "keyward (root unlock|risk accept)": "it prints no fields",
}
# Its promise is broken on a fast machine and on a slow one.
DRILL = f"""
name = "short"
duration = "1s"
topology = {{ regions = ["{REGION}"], nodes = 1 }}
key = [{{ name = "key", regions = ["{REGION}"] }}]
load = [{{ name = "load", region = "{REGION}", key = "key", rate = 5 }}]
promise = [{{ name = "impossible", load = "load", goodput_min = 1000 }}]
"""
USER = f"arn:aws:iam::{ACCOUNT}:user"
COPY = "--config copy/keyward.toml --data copy/data --address 127.0.0.1:1 --listen 127.0.0.1:1"


BOOTSTRAP = """
node = {{ region = "{region}", listen = "{address}", data = "data" }}
tls = {{ certificate = "node.pem", private_key = "node.key", authority = "ca.pem" }}
root = {{ provider = "file", path = "root.key" }}
bootstrap = {{ peers = ["{address}"], secret_file = "bootstrap.secret", operator_key = "operator.pub", keys_may_be_lost = true }}
"""
DESCRIPTION = """
region = "{region}"
nodes = ["127.0.0.1"]
prometheus = false
root.provider = "file"
backup.store = "/var/backups/keyward/store"
settings = {{ node = {{ listen = "127.0.0.1:{port}", data = "data" }}, aws.listen = "", observe.listen = "" }}
"""


def policy(**statement: object) -> str:
    return json.dumps({"Version": "2012-10-17", "Statement": [{"Effect": "Allow", **statement}]})


def signed_by(name: str) -> dict[str, str]:
    files = {"CERT": f"{name}.pem", "KEY": f"{name}.key"}
    return {f"KEYWARD_{role}{kind}": file for role in ["", "OPERATOR_"] for kind, file in files.items()}


def linked_regions(k: Shell, root: pathlib.Path) -> set[str]:
    """Returns the entries of the metrics."""
    with Regions(k.binary, "--kmip", *dev_options()) as regions:
        k.env = regions.env[REGION]
        config = next(file for file in regions.data.glob(f"{REGION}/**/keyward.toml"))
        key = keys(k)
        cryptography(k, key)
        identities(k, key)
        oidc_providers(k)
        credentials(k)
        key_stores(k)
        kmip(k)
        tang(k)
        quotas(k, key)
        hsms(k)
        records(k, key, config)
        faults(k)
        found = metrics.entries(root, tomllib.loads(config.read_text())["observe"]["listen"])
        k("parity")
        k("cluster status --check")
        k("diagnose", status=1)
        k("secrets status")
        approvals(k, key)
        replication(k, regions)
        k.env = regions.env[REGION]
        k("secrets replace --yes", status=1)
        k("secrets status", status=1)
    return found


def keys(k: Shell) -> str:
    key = k("key create --alias alias/a --tag a=b")["KeyId"]
    k.write("policy", k.text(f"key policy show {key}"))
    k.script(f"""
        key list
        key show {key}
        key set-description {key} text
        key disable {key}
        key schedule-deletion {key}
        key show {key}
        key deletion status {key}
        key cancel-deletion {key}
        key enable {key}
        key enable-rotation {key}
        key rotate {key}
        key rotations {key}
        key disable-rotation {key}
        key tag {key} c=d
        key untag {key} c
        key tags {key}
        key policy show {key}
        key policy put {key} policy
        alias create alias/b {key}
        alias update alias/b {key}
        alias list
        alias delete alias/b
    """)
    external = k("key create --external")["KeyId"]
    k(f"key import {external} --days 9 --description text", stdin="k" * 32)
    k.script(f"""
        key show {external}
        key rotations {external}
        key delete-material {external}
    """)
    k("key show alias/missing", status=3)
    return key


def cryptography(k: Shell, key: str) -> None:
    signing = k("key create --spec ECC_NIST_P256 --usage SIGN_VERIFY")["KeyId"]
    agreement = k("key create --spec ECC_NIST_P256 --usage KEY_AGREEMENT")["KeyId"]
    mac = k("key create --spec HMAC_256 --usage GENERATE_VERIFY_MAC")["KeyId"]
    kem = k("key create --spec ML_KEM_768 --usage ENCAPSULATE_DECAPSULATE")["KeyId"]
    k.write("plain", "text")
    k.write("blob", k(f"key encrypt {key} plain")["CiphertextBlob"])
    k.write("signature", k(f"key sign {signing} plain")["Signature"])
    k.write("mac", k(f"key mac {mac} plain")["Mac"])
    k.write("capsule", k(f"key encapsulate {kem}")["SharedSecretCiphertextBlob"])
    k.text(f"key public-key {agreement}", save="public")
    k.script(f"""
        key decrypt blob
        key re-encrypt {key} blob
        key data-key {key}
        key data-key-pair {key} --spec ECC_NIST_P256
        key random
        key verify {signing} plain --signature signature
        key verify-mac {mac} plain --mac mac
        key public-key {signing}
        key public-key {agreement}
        key public-key {kem}
        key derive-shared-secret {agreement} public
        key decapsulate {kem} capsule
        key last-usage {key}
        file encrypt --key-id {key} plain --out encrypted --context a=b
        file show encrypted
        file decrypt encrypted --out decrypted
    """)


def identities(k: Shell, key: str) -> None:
    k.write("allow", policy(Action="*", Resource="*"))
    k.write("trust", policy(Action="sts:AssumeRole", Principal={"AWS": "*"}))
    k.write("anybody", policy(Action="kms:*", Resource="*", Principal={"AWS": f"{USER}/ada"}))
    k.script("""
        policy create p allow --description text
        policy update p allow
        user create ada --tag a=b
        group create g
        group add-user g ada
        role create r --trust trust --description text --tag a=b --boundary p
        role set-trust r trust
        policy set-boundary p user/ada
    """)
    for kind, name in [("user", "ada"), ("group", "g"), ("role", "r")]:
        k.script(f"""
            policy attach p {kind}/{name}
            policy put inline {kind}/{name} allow
            {kind} show {name}
            {kind} list
        """)
    k.script(f"""
        policy list
        policy show p
        policy show inline user/ada
        policy simulate user/ada decrypt --key-id {key}
        key who-can {key} decrypt
        key access {key}
        key search
        principal search
        policy preview {key} anybody
        user tag ada c=d
        user untag ada c
        role tag r c=d
        role untag r c
        role assume r
    """)
    k("policy lint --file trust", status=1)
    grant = k(f"grant create {key} {USER}/ada Decrypt --context a=b --name n --retiring-principal {USER}/ada")
    exact = k(f"grant create {key} {USER}/ada Encrypt --context a=b --exact")
    k(f"grant list {key}")
    k(f"grant revoke {key} {grant['GrantId']}")
    k(f"grant retire {key} {exact['GrantId']}")
    for identity in ["user/ada", "group/g", "role/r"]:
        k(f"policy detach p {identity}")
        k(f"policy remove inline {identity}")
    k.script("""
        policy remove-boundary user/ada
        group remove-user g ada
        group delete g
        role delete r
        user delete ada
        policy delete p
        service register backup.example --operation Decrypt --context-name backup:vault
        service register other.example
        service restrict other.example --unrestricted
        service list
        break-glass seal --shares 2 --threshold 2 --out shares
        break-glass open shares/share-1 shares/share-2 --reason test
        break-glass status
        break-glass close
        break-glass seal --threshold 2 --keeper user/operator --keeper user/dev
        break-glass open --reason test
        break-glass status
    """)


def oidc_providers(k: Shell) -> None:
    with Issuer(k.directory) as issuer:
        k.write("issuer-keys", issuer.jwks())
        k.write("issuer-ca", issuer.ca_pem)
    url = "https://issuer.example"
    k.script(f"""
        oidc-provider create {url} --client-id a --thumbprint {"0" * 40} --tag a=b
        oidc-provider update {url} --keys-file issuer-keys
        oidc-provider show {url}
        oidc-provider update {url} --ca-file issuer-ca
        oidc-provider show {url}
        oidc-provider tag {url} c=d
        oidc-provider untag {url} c
        oidc-provider list
        oidc-provider delete {url}
    """)


def credentials(k: Shell) -> None:
    serial = k(f"principal create {USER}/bob --kind user --out first")["Certificates"][0]["SerialNumber"]
    k(f"principal renew {USER}/bob --out bob")
    k("certificate request --out carol")
    k(f"principal create {USER}/carol --kind user --csr carol.csr --out carol")
    access_key = k(f"access-key create {USER}/bob")["AccessKeyId"]
    k("certificate renew --force", **signed_by("bob"))
    run("openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-subj", "/CN=ca",
        "-keyout", "outside.key", "-out", "outside.pem", cwd=k.directory)  # fmt: skip
    k("authority add outside.pem")
    k(f"authority remove {k('authority list')['Authorities'][-1]['Fingerprint']}")
    k.script(f"""
        access-key list
        access-key disable {access_key}
        access-key enable {access_key}
        access-key delete {access_key}
        principal revoke {USER}/bob {serial}
        principal certificates {USER}/bob
        principal list
        principal disable {USER}/bob
        principal enable {USER}/bob
        principal disable {USER}/bob --all-regions
        principal enable {USER}/bob --all-regions
    """)


def key_stores(k: Shell) -> None:
    with XksProxy() as proxy:
        k.write("xks.secret", proxy.credential["RawSecretAccessKey"])
        credential = f"--access-key-id {proxy.credential['AccessKeyId']} --secret-file xks.secret"
        k(f"key-store create external --xks-endpoint {proxy.endpoint} {credential}")
        k("key-store connect external")
        key = k(f"key create --key-store external --xks-key-id {proxy.add_key()}")["KeyId"]
        k.script(f"""
            key show {key}
            key encrypt {key} plain
            key-store update external --name vault
            key-store disconnect vault
        """)
        proxy.mode = "down"
        k("key-store connect vault", status=1)
        k("key-store show vault")
        k("key-store list")
        k("key-store disconnect vault")


def tang(k: Shell) -> None:
    k.script(f"""
        tang add disk
        tang replicate disk {OTHER_REGION}
        tang rotate disk
        tang import old {write_key_files(k.directory / "tang")}
        tang disable disk
        tang enable disk
        tang list
    """)


def kmip(k: Shell) -> None:
    key, other = (k("key create")["KeyId"] for _ in range(2))
    made = k(f"kmip create --key-id {key} --name disk")["ObjectId"]
    k(f"kmip client add disk --key-id {key} --out kmip")
    k(f"kmip client vouch --key-id {key} --certificate kmip/client.pem")
    endpoint = k.env["KEYWARD_KMIP_ENDPOINT"]
    source = f"--from {endpoint} --from-ca kmip/ca.pem --from-cert kmip/client.pem --from-key kmip/client.key"
    k(f"kmip import --key-id {other} {source} --ids {made},absent", status=1)
    client = Connection(endpoint, k.directory / "kmip")
    client.revoke(made, "KEY_COMPROMISE")
    client("destroy", made)
    k.script(f"""
        kmip list --key-id {key} --destroyed
        kmip show {made} --key-id {key}
        kmip restore {made} --key-id {key}
        kmip client list --key-id {key}
        kmip client remove disk --key-id {key}
        kmip certificate show
        kmip certificate renew
        kmip certificate replace --ca-out kmip/new-ca.pem
        key schedule-deletion {other}
        key cancel-deletion {other}
    """)


def quotas(k: Shell, key: str) -> None:
    k.script(f"""
        quota set --each-account --limit 1000/s
        quota set --each-principal --limit 1000/s
        key encrypt {key} plain
        quota show --each-account
        quota list
        quota usage
        quota plan
        quota delete --each-account
        quota budget set --account {ACCOUNT} --limit 1GiB
        quota budget list
        quota budget reset --account {ACCOUNT}
        quota profile list
        quota profile apply aws-us-east-1
    """)


def faults(k: Shell) -> None:
    k.script("""
        fault add --delay 1ms
        key random
        fault list
        cluster status
        fault clear
    """)


def hsms(k: Shell) -> None:
    cluster = "cluster-operatortour"
    k(f"hsm register {cluster} --module /absent.so --label tour --account {ACCOUNT}")
    k(f"hsm update {cluster} --serial 1234 --trust-anchor {k.env['KEYWARD_CA']}")
    k(f"key-store create operator-tour --hsm {cluster} --pin-file - --trust-anchor {k.env['KEYWARD_CA']}", "1234567")
    k("key-store connect operator-tour", status=1)
    k("key-store show operator-tour")
    k.script(f"""
        hsm list
        key-store disconnect operator-tour
        key-store delete operator-tour
        hsm remove {cluster}
    """)


def records(k: Shell, key: str, config: pathlib.Path) -> None:
    run("openssl", "genrsa", "-out", "audit.key", "2048", cwd=k.directory)
    run("openssl", "pkey", "-in", "audit.key", "-pubout", "-out", "audit.pub", cwd=k.directory)
    k(f"key disable {key}", status=3, **signed_by("bob"))
    k("audit query --event Encrypt --limit 1000")
    denied = k("audit query --event DisableKey --error AccessDeniedException")
    k.script(f"""
        explain {denied["requestID"]}
        audit events --event Encrypt --limit 1
        audit review
        audit verify
        audit heads --out heads --signing-key audit.key
        audit export --out export --signing-key audit.key
        audit verify --export export --public-key audit.pub
        usage report
        usage prices
        recovery-key create recovery.key
        recovery-key set recovery.key.pub
        recovery-key pin recovery.key
        recovery-key show
        backup status
        snapshot save snapshot
        backup run --to store
        backup status
        backup rule lift --keys-may-be-lost --reason tour
        backup list --from store
        backup search --from store --event CreateKey --limit 1
        backup verify --from store
        backup fetch --from store --snapshot fetched.snapshot --audit fetched
        backup rehearse --from store --recovery-key recovery.key
        backup restore --from store --recovery-key recovery.key --rehearsal {COPY}
        recovery-key remove --keys-may-be-lost
        snapshot show snapshot
        snapshot verify snapshot --config {config}
    """)


def approvals(k: Shell, key: str) -> None:
    k(f"principal create {USER}/second --kind operator --out second")
    k(f"approval require --allow-gaps DisableKey --approver {USER}/bob")
    for decision, command in [("deny", f"key disable {key}"), ("approve", "approval off")]:
        approval = re.search(r"approval id (\w+)", k(command, status=3)["Error"]["Message"])[1]
        k(f"approval justify {approval} needed")
        k(f"approval show {approval}")
        k(f"approval {decision} {approval}", **signed_by("second"))
    k("approval list")
    k("approval off")


def replication(k: Shell, regions: Regions) -> None:
    other = regions.env[OTHER_REGION]
    key = k("key create --multi-region")["KeyId"]

    def settle(primary: str) -> None:
        def is_settled(env: dict[str, str]) -> bool:
            text = k.run(f"key show {key} --output json", **env).stdout
            return '"KeyState": "Enabled"' in text and re.search(rf'"PrimaryKey": {{[^}}]*"{primary}"', text)

        wait_until(lambda: is_settled(k.env) and is_settled(other))

    k(f"key replicate {key} {OTHER_REGION}")
    settle(REGION)
    change = k(f"key replication {key}")["Change"]
    k(f"key wait-for {change}", **other)
    k(f"region status --change {change}")
    k(f"key show {key}")
    k(f"key schedule-deletion {key} --this-region")
    k(f"key show {key}")
    k(f"key cancel-deletion {key} --this-region")
    k(f"key disable {key} --all-regions")
    k(f"key enable {key} --all-regions")
    k(f"key update-primary {key} {OTHER_REGION}")
    settle(OTHER_REGION)
    k(f"region fail-over --to {REGION}", **other)
    settle(REGION)
    k(f"region fail-over --to {REGION}")
    k.write("bundle", k("region peer-bundle", **other)["Card"])

    # A promotion overrides a change that the other Region has not seen.
    regions.fault("cut", REGION, OTHER_REGION)
    wait_until(lambda: k("region status")["Links"][0]["Failing"])
    k(f"key enable-rotation {key}")
    k(f"region promote --lost {REGION} --force", **other)
    regions.fault("heal")
    wait_until(lambda: k("region report")["Reconciliations"])
    k(f"region reconcile {key} separate")
    k("region admit")
    wait_until(lambda: not json.loads(k.text("region history --output json"))["UncheckedRegions"])
    k("region history")
    k("region dismiss-conflicts 0")
    reopened = k(f"key policy show {key}")
    k.write("reopened.json", json.dumps(reopened))
    k.write("closed.json", json.dumps(reopened | {"Id": "keyward-closed-1"}))
    k(f"key policy put {key} closed.json --this-region")
    k(f"key reopen {key} reopened.json")
    # Only now, because the bundle has the nodes' own addresses, past the proxies that cut the link.
    k(f"region add bundle --accounts {ACCOUNT} --keys all")
    k(f"region trust {OTHER_REGION} --accounts {ACCOUNT} --keys replicated")
    k("region status")
    k(f"region trust {OTHER_REGION} --wide")
    k("region add bundle")
    k(f"region promote --lost {OTHER_REGION} --force")
    k(f"region forget {OTHER_REGION}")
    k("risk list")


@contextlib.contextmanager
def node(k: Shell, name: str) -> Iterator[None]:
    command = [k.binary, "server", "--config", f"{name}/keyward.toml"]
    with subprocess.Popen(command, cwd=k.directory, stderr=subprocess.DEVNULL) as process:
        try:
            yield
        finally:
            process.kill()


def cluster(k: Shell) -> None:
    bootstrap(k)
    setup(k)

    def status() -> list[dict]:
        return json.loads(k.run("cluster status --output json").stdout or "{}").get("Nodes", [])

    def wait_for_voters(count: int) -> None:
        wait_until(lambda: sum(one["Role"] == "voter" and one["LeaseMs"] > 0 for one in status()) == count)

    with reserve_ports() as ports:
        first, second, third = (f"127.0.0.1:{ports.getsockname()[1] + number}" for number in [1, 2, 3])
        config = "--config one/keyward.toml"
        addresses = f"--address {first} --listen {first}"
        k(
            f"cluster init --keys-may-be-lost --root file --region {REGION} {config} --data {k.directory}/one/data {addresses} --operator-out ."
        )
        k.env = {"KEYWARD_ENDPOINTS": first, "KEYWARD_CA": "one/ca.pem", **signed_by("operator")}
        k(f"config check {config}")
        with node(k, "one"):
            wait_for_voters(1)
            k.write("invitation", k("cluster invite")["Token"])
            addresses = f"--address {second} --listen {second}"
            k(f"cluster join invitation --config two/keyward.toml --data {k.directory}/two/data {addresses}")
            with node(k, "two"):
                wait_for_voters(2)
                k.script("""
                    cluster status
                    cluster ca
                    cluster ca --out new-ca.pem
                    cluster upgrade status
                    cluster upgrade finalize --yes
                    cluster transfer --to 1
                    cluster rotate-domain-key
                    cluster reset-time
                    audit prune --keep-days 1
                    snapshot save snapshot
                """)
                roots(k)
        k.script(f"""
            cluster readdress {config}
            cluster readdress {config} 1={first} 2={third}
            cluster resume {config} --yes
            cluster recover {config} --lost 2
            cluster recover-operator {config} --out rescue
        """)
        (k.directory / "one/data").rename(k.directory / "lost")
        k(f"snapshot restore snapshot {config} --merge lost --dry-run")
        k(f"snapshot restore snapshot {config} --from lost --dry-run", KEYWARD_BACKUP_STORE="absent")
        k(f"snapshot restore snapshot {config} --tombstones lost --operator-out restored")


def bootstrap(k: Shell) -> None:
    k("cluster prepare three")
    with reserve_ports() as ports:
        address = f"127.0.0.1:{ports.getsockname()[1] + 1}"
        k.write("three/keyward.toml", BOOTSTRAP.format(address=address, region=REGION))
        with node(k, "three"):
            k(f"cluster found --endpoint {address} --secret-file three/bootstrap.secret")
            files = "--secret-file three/bootstrap.secret --key three/operator.key --out claimed"
            k(f"cluster claim --endpoint {address} {files}")


def setup(k: Shell) -> None:
    (k.directory / "described").mkdir()
    with reserve_ports() as ports:
        port = ports.getsockname()[1] + 1
        k.write("described/region.toml", DESCRIPTION.format(region=REGION, port=port))
        k("setup kits described")
        k("setup install described/kits/127.0.0.1.kit --into machine")
        k("setup install described/kits/front.kit --into front")
        with node(k, "machine/etc/keyward"):
            k("setup found described")
            env = dict(re.findall(r"(\w+)=(\S+)", (k.directory / "described/env").read_text()))
            k("setup show", **env)
            k("setup show --out again", **env)


def roots(k: Shell) -> None:
    keepers = "".join(f" --keeper {USER}/{name}" for name in ["kim", "lee"])
    for name in ["kim", "lee"]:
        k(f"principal create {USER}/{name} --kind operator --out {name}")
    root = k(f"root add 1 file --path {k.directory}/file")["RootId"]
    root = k(f"root rotate 1 {root} file --path {k.directory}/file2")["RootId"]
    k(f"root remove 1 {root}")
    root = k(f"root add 1 shamir --path {k.directory}/shamir --needed 2 {keepers}")["RootId"]
    share = k(f"root take-share 1 {root}", **signed_by("kim"))["Share"]
    k(f"root submit-share 1 {root}", stdin=share)
    k("root admit file shamir")
    k("root list")
    k("root admit --all")
    k("root status")
    hsm = SoftHsm(k.directory / "probed")
    hsm.create("probed", "pin-271828")
    key = ["--key-type", "AES:32", "--sensitive", "--usage-decrypt", "--label", "a", "--id", "01" * 16]
    hsm.tool("probed", "pin-271828", "--keygen", *key)
    k.write("pin", "pin-271828")
    k(f"root probe --module {hsm.module('luna')} --token-label probed --key-label a --pin-file pin", **hsm.env)
    k(f"root remove 1 {root}")


def drill(k: Shell) -> None:
    k.write("drill.toml", DRILL)
    k("drill list")
    k("drill show leader-kill")
    k("drill check drill.toml")
    with reserve_ports() as ports:
        k(f"drill run drill.toml --report report --port-base {ports.getsockname()[1]} --expect-fail")
    k("drill verify report")
