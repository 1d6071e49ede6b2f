"""What the manual's commands take for granted: the values of their placeholders, and the keys, users and files.

Each pattern is a regular expression that a part of a command matches.
"""

import re
from pathlib import Path

import trail_samples
from manual_walk_region import RECOVERY_KEY, STORE
from manual_walk_sources import blocks
from support import ACCOUNT
from tang_support import write_key_files

IAM = f"arn:aws:iam::{ACCOUNT}"
# The scripts below set the variables. Their patterns see a command with these values.
PLACEHOLDERS = {
    r"(?<=explain )1234abcd\S+": "$REQUEST",
    r"(?<=key import )1234abcd\S+|(?<=delete-material )1234abcd\S+": "$IMPORTED",
    r"1234abcd-\S+|\bKEY\b(?![_=])": "$KEY",
    r"mrk-(…|1234\.\.\.)": "$MRK",
    r"AKIAIOSFODNN7EXAMPLE": "$ACCESS_KEY",
    r"\bSERIAL\b": "$SERIAL",
    r"5f3c\.\.\.": "$AUTHORITY",
    r"3f9c0c6a7f4c2b1e\b": "$APPROVAL",
    r"0c237476\.\.\.": "$GRANT",
    r"\bTOKEN\b": "$TOKEN",
    r"\bID\b": "$OBJECT",
    r"cks-1234\w+": "$KEY_STORE",
    r"us-east-1/1f0c\.\.\./42": "$CHANGE",
    r"file:3f9c\w+": "$ROOT",
    r"user/backup(?= --kind backup)": "user/second-backup",
    r"(?<=cluster retire )3|(?<=cluster remove )3": "$NODE",
    r"(?<=--at )\S+": "$NOW",
    r"\b(SO-)?PIN\b": "12345678",
    r"\b(kms-1|localhost):7100": "kms-1.example.com:7100",
    r"kms-4\.example\.com(?=:7100 --node 2)": "kms-2.example.com",
    r"10\.1\.0\.(\d)": r"kms-\1.example.com",
    r"proxy\.example:\d+": "us-1:7100",
    r"(?<=--aws )0\.0\.0\.0": "127.0.0.11",
    # These examples are written for a Region other than eu-west-1.
    r"(?<=--without-region )eu-west-1|(?<=tang replicate db-1 )eu-west-1": "us-east-1",
    r"^\d+ \d+ \* \* \* +root +": "",
}
FUNCTIONS = r"""
field() { local name=$1; shift; keyward "$@" --output json | grep -Po "\"$name\": \"?\K[^\",]+" | sed -n 1p; }
allow() { echo '{"Version": "2012-10-17", "Statement": {"Effect": "Allow", '"$1"'}}'; }
certificate() {
    openssl req -config /dev/null -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout /tmp/unused.key \
        -subj "/CN=$1" -out "$@"
}
hsm() {
    mkdir -p tokens && echo "directories.tokendir = $PWD/tokens" > softhsm2.conf
    softhsm2-util --init-token --free --label $1 --so-pin 12345678 --pin 12345678
    install -m 600 <(echo 12345678) /etc/keyward/pin
}
key_store() {
    hsm $1
    keyward hsm register cluster-abcdefghijk --module /usr/lib/softhsm/libsofthsm2.so --label $1 --account 111122223333
    KEY_STORE=$(field CustomKeyStoreId key-store create $1 --hsm cluster-abcdefghijk --pin-file /etc/keyward/pin)
}
point() { keyward alias delete $1 || true; keyward key create --alias "$@"; }
"""
TRUST = f"""allow '"Action": "sts:AssumeRole", "Principal": {{"AWS": "{IAM}:user/reader"}}' > trust.json"""
JWKS = """openssl genrsa 2048 | openssl rsa -modulus -noout | cut -d= -f2 | basenc -d --base16 | basenc -w0 --base64url |
    sed 's/=*$/"}]}/; s/^/{"keys": [{"kty": "RSA", "kid": "a", "e": "AQAB", "n": "/' > keys.json"""


def user(name: str) -> tuple[str, str]:
    """`principal create` and `root add` want other kinds of principals."""
    pattern = rf"^(?!keyward (principal create|root add)).*(user/|add-user \w+ ){name}\b"
    return pattern, f"keyward principal certificates {IAM}:user/{name} || keyward user create {name}"


def key(name: str, options: str = "") -> tuple[str, str]:
    script = f"keyward key show alias/{name} || keyward key create --alias alias/{name} {options}"
    return rf"(?<!--alias )(?<!alias create )alias/{name}\b", script


def role(name: str) -> tuple[str, str]:
    script = f"{TRUST}; keyward role show {name} || keyward role create {name} --trust trust.json"
    return rf"keyward policy .*role/{name}\b", script


def write_program() -> None:
    Path("invoices.py").write_text(blocks("start/first-program.md", "python")[0])


def write_trail() -> None:
    Path("AWSLogs").mkdir()
    trail_samples.write(Path("AWSLogs/trail.json"), trail_samples.calls([3, 5]))


# A pattern, and a script or a function that runs before the first command of a walk with that pattern.
ONCE = [
    *map(user, ["ada", "bob", "eve", "orders"]),
    *map(role, ["ci", "reader", "orders"]),
    *map(key, ["orders", "app", "storage"]),
    key("releases", "--spec ECC_NIST_P256 --usage SIGN_VERIFY"),
    key("tokens", "--spec HMAC_256 --usage GENERATE_VERIFY_MAC"),
    (r"\$KEY\b", "KEY=$(field KeyId key create)"),
    # Files
    (r"/etc/(app|bash_)|\.local/", "mkdir -p /etc/{app,bash_completion.d} ~/.local/share/bash-completion/completions"),
    (r"notes\.txt|app\.tar|token\.json|backup\.tar", "tee notes.txt app.tar token.json backup.tar in.bin data <<< a"),
    (
        r"(?<![/\w])(bootstrap\.secret|operator\.(pub|key))",
        "cp -p region/{bootstrap.secret,operator.pub,operator.key,backup.pub} .",
    ),
    (r"--recovery-key recovery\.key\.pub", "cp region/recovery.key.pub ."),
    (r"--roots-of /media/node-2/", "mkdir /media/node-2; cp /kms-2/etc/keyward/keyward.toml /media/node-2"),
    (r"--(ca|authority) ca\.pem", "cp region/ca.pem ."),
    (r"trust\.json", TRUST),
    (r"read\.json", """allow '"Action": "kms:Decrypt", "Resource": "'$(field Arn key create)'"' > read.json"""),
    (r"(reopen|preview) .*policy\.json", "keyward key policy show $(field KeyId key create) > policy.json"),
    (r"keys\.json", JWKS),
    (r"corporate-ca\.pem", "certificate corporate-ca.pem -addext basicConstraints=critical,CA:true"),
    (r"array\.pem", "certificate array.pem"),
    (r"carol\.csr", "[ -e carol.csr ] || keyward certificate request --out carol"),
    (r"invoices\.py", write_program),
    (r"AWSLogs", write_trail),
    (r"/var/lib/tang", lambda: write_key_files(Path("/var/lib/tang"))),
    (
        r"audit\.(key|pub)",
        """openssl genrsa -out audit.key 2048; openssl pkey -in audit.key -pubout -out audit.pub
        keyward audit heads --out heads.json --signing-key audit.key; cp -r /kms-2/var/lib/keyward/audit copy
        keyward audit export --out november --signing-key audit.key""",
    ),
    ("audit heads", "rm -r heads.json* november"),
    # Access
    (r"\$ACCESS_KEY", f"keyward user create job; ACCESS_KEY=$(field AccessKeyId access-key create {IAM}:user/job)"),
    (
        r"\$REQUEST",
        r"""REQUEST=$( (KEYWARD_CERT=/tmp/outsider.pem KEYWARD_KEY=/tmp/outsider.key keyward key create 2>&1 || true) |
        grep -Po 'request id \K[\w-]+')""",
    ),
    (r"\$AUTHORITY", "AUTHORITY=$(field Fingerprint authority list)"),
    (r"grant create .* backup\.example", "keyward service register backup.example --context-name backup:vault"),
    (r"policy show read user/ada", "keyward policy put read user/ada read.json"),
    (r"--cert ada\.pem", f"rm -f ada.pem ada.key; keyward principal renew {IAM}:user/ada --out ada"),
    (
        r"break-glass close",
        f"""keyward principal renew {IAM}:user/eve --out eve
        keyward break-glass open --reason test --cert eve.pem --key eve.key""",
    ),
    (r"approval require", f"keyward principal create {IAM}:user/second --kind operator --out second"),
    (
        r"\$APPROVAL",
        r"""APPROVAL=$( (keyward key schedule-deletion $(field KeyId key create) 2>&1 || true) |
        grep -Po 'approval id \K\w+')""",
    ),
    (r"approval approve", "KEYWARD_OPERATOR_CERT=second.pem KEYWARD_OPERATOR_KEY=second.key"),
    (r"\$OBJECT", "OBJECT=$(field ObjectId kmip list --key-id alias/storage)"),
    # HSMs and roots
    (r"--key-store signing|key-store show signing|\$KEY_STORE", "key_store signing"),
    (r"--key-store signing", "keyward key-store connect signing"),
    (r"root probe", "hsm keyward"),
    (r"softhsm2-util .*--label keyward", 'mkdir tokens; echo "directories.tokendir = $PWD/tokens" > softhsm2.conf'),
    (r"key-store update signing --pin|key-store delete signing", "keyward key-store update releases --name signing"),
    (
        r"--keeper arn:",
        f"for it in ada max lee; do keyward principal create {IAM}:user/$it --kind operator --out $it; done",
    ),
]
# Likewise, but before each such command.
ALWAYS = [
    (r"\$MRK", "MRK=$(field KeyId key create --multi-region)"),
    (r"key (disable|rotate|update-primary|replication) \$MRK", "keyward key replicate $MRK us-east-1"),
    (r"\$CHANGE", "CHANGE=$(field Change key replication $MRK)"),
    (
        r"\$IMPORTED material",
        """IMPORTED=$(field KeyId key create --external); head -c 32 /dev/urandom > next.bin
        head -c 32 /dev/urandom > material.bin; base64 material.bin > material.txt; chmod 600 material.* next.bin""",
    ),
    (
        r"derive-shared-secret",
        """point alias/exchange --spec ECC_NIST_P256 --usage KEY_AGREEMENT
        keyward key public-key alias/exchange > theirs.pem""",
    ),
    (r"key encapsulate", "point alias/exchange --spec ML_KEM_768 --usage ENCAPSULATE_DECAPSULATE"),
    (r"key decapsulate", "field SharedSecretCiphertextBlob key encapsulate alias/exchange > ciphertext.b64"),
    (r"alias create alias/app", "keyward alias delete alias/app || true"),
    (r"file decrypt backup\.tar\.kwd$", "rm backup.tar"),
    (r"key cancel-deletion", "keyward key schedule-deletion $KEY"),
    (
        r"grant retire",
        f"""keyward grant create $KEY {IAM}:user/ada Decrypt --retiring-principal {IAM}:user/reader > grant
        GRANT=$(awk '/^GrantId/ {{print $2}}' grant) TOKEN=$(awk '/^GrantToken/ {{print $2}}' grant)""",
    ),
    (
        r"user/(app|operator) \$SERIAL",
        r"""keyward principal renew $(grep -o 'arn:\S*' <<< "$COMMAND") --out exposed
        SERIAL=$(openssl x509 -in exposed.pem -noout -serial | cut -d= -f2 | tr A-F a-f)""",
    ),
    (r"--ca-out ca\.pem", "rm -f ca.pem"),
    (r"recovery-key create recovery\.key", "rm -f recovery.key*"),
    (r"recovery-key set recovery\.key\.pub", "rm -f recovery.key{,.pub}; keyward recovery-key create recovery.key"),
    (r"setup kits region", "[ -e region/region.toml ] || keyward setup show --out region"),
    (r"setup show --out region", "rm -f region/region.toml"),
    (
        r"snapshot restore eu-west-1",
        "rm -f *.snapshot; keyward snapshot save eu-west-1.snapshot; cp eu-west-1.snapshot later.snapshot",
    ),
    # A new recovery key gives each node a new root, which the job's last snapshot may lack.
    (
        r"backup rehearse .*--config",
        f"until keyward cluster status --check; do sleep 0.1; done; keyward backup run --to {STORE}",
    ),
    (r"\$NOW", "NOW=$(date -u +%FT%T.%3NZ)"),
    (r"\$ROOT", "ROOT=$(keyward root list | awk '$1 == 2 {print $2; exit}')"),
    (r"root add 2 shamir", "keyward root admit peers pkcs11 tpm shamir"),
    (r"--recovery-key recovery\.key( |$)", f"cp -p {RECOVERY_KEY} ."),
    (r"--recovery-key /media/safe/recovery\.key", f"cp -p {RECOVERY_KEY} /media/safe"),
    (r"recovery-key create /media/safe/recovery\.key", "rm -f /media/safe/recovery.key"),
]


def with_values(statement: str) -> str:
    for pattern, value in PLACEHOLDERS.items():
        statement = re.sub(pattern, value, statement)
    return statement
