"""A machine on which the manual's commands work as they are written, and reach nothing outside it.

Its root is a temporary directory, and its only network is a loopback interface of its own, on which the manual's
host names are nodes. So a command's default paths and ports are safe too.
"""

import subprocess
import sys
from pathlib import Path

from support import ROOT, TIMEOUT_SECONDS

HOME = Path("/home/operator")
HOSTS = {
    "kms-1.example.com kms-1 kms.example.com": "127.0.0.11",
    "kms-2.example.com kms-2": "127.0.0.12",
    "kms-3.example.com kms-3": "127.0.0.13",
    "us-1": "127.0.0.21",
    "localhost": "127.0.0.1",
}
VARIABLES = {
    "PATH": f"/opt/keyward:{Path(sys.executable).parent}:/usr/bin:/usr/sbin:/bin:/sbin",
    "HOME": str(HOME),
    "LANG": "C.UTF-8",
    "AWS_EC2_METADATA_DISABLED": "true",
    "KEYWARD_LAZY_RSA_STOCK": "1",
    "KEYWARD_TEST_TIMEOUT": str(TIMEOUT_SECONDS),
    "KEYWARD_TIMEOUT": "60",
    "SOFTHSM2_CONF": f"{HOME}/softhsm2.conf",
}
# The stores are on a file system of their own, as if another machine's disk was mounted there.
BOOT = """
binary=$1 program=$2
shift 2
ip link set lo up
mkdir -p proc dev/shm dev/pts tmp opt/keyward etc/keyward var/lib var/backups mnt/backups backup media/safe root home/operator
for directory in /usr /bin /sbin /lib /lib64 /etc/alternatives "$@"; do
    [ ! -e "$directory" ] || { mkdir -p ".$directory" && mount --bind -o ro "$directory" ".$directory"; }
done
for device in null zero random urandom; do touch dev/$device && mount --bind /dev/$device dev/$device; done
ln -s /proc/self/fd dev/fd && ln -s fd/0 dev/stdin
touch opt/keyward/keyward && mount --bind -o ro "$binary" opt/keyward/keyward
mount -t proc proc proc
mount -t tmpfs memory dev/shm
mount -t devpts -o ptmxmode=666 terminals dev/pts && ln -s pts/ptmx dev/ptmx
mount -t tmpfs stores var/backups && mkdir var/backups/keyward && mount --bind var/backups/keyward mnt/backups
exec chroot . env -C "$HOME" python "$program"
"""


def run_on_new_machine(binary: str, root: Path, program: Path, stdin: str) -> subprocess.CompletedProcess[str]:
    """Runs a Python program. All processes of the machine end with it."""
    (root / "etc").mkdir(parents=True)
    (root / "etc/hosts").write_text("".join(f"{address} {names}\n" for names, address in HOSTS.items()))
    (root / "etc/nsswitch.conf").write_text("hosts: files\n")
    (root / "etc/passwd").write_text(f"root:x:0:0::{HOME}:/bin/sh\n")
    namespaces = ["unshare", "--map-root-user", "--mount", "--net", "--pid", "--kill-child"]
    visible = [sys.base_prefix, sys.prefix, ROOT / "docs", ROOT / "tests"]
    command = ["setpriv", "--pdeathsig", "KILL", *namespaces, "sh", "-euc", BOOT, "sh", binary, program, *visible]
    options = {"cwd": root, "env": VARIABLES, "input": stdin, "timeout": 5 * TIMEOUT_SECONDS}
    return subprocess.run(command, capture_output=True, text=True, check=False, **options)
