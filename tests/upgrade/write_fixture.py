"""Has the binaries of a new release write `fixtures/COMMIT`, which `test_stored_data.py` opens.

    PYTHONPATH=tests/clients target/venv/bin/python -B tests/upgrade/write_fixture.py COMMIT

Never write a fixture again to make a test pass. For a new release, extend the last one's objects with a subclass.
All keys and secrets in a fixture are made for it, and protect nothing.

| file | contents |
|---|---|
| `files.tar.xz` | two linked Regions, their snapshots, roots and audit trails, the callers' files, all stores |
| `calls.jsonl` | calls, and the responses of the old binaries |
"""

import argparse
import socket
import subprocess
import sys
import tarfile
from pathlib import Path

from stored_calls import save_calls
from stored_objects import CREATED, OPENED
from stored_objects_0_20 import Objects020
from stored_regions import WRITTEN_IN, WRITTEN_PORT, Clock, Deployment
from support import ROOT, ignore_aws_configuration

HERE = Path(__file__).resolve().parent


def write(commit: str, binaries: Path) -> None:
    WRITTEN_IN.mkdir()
    with Deployment(binaries / "keyward", WRITTEN_IN, WRITTEN_PORT, Clock(CREATED)) as deployment:
        calls = Objects020(deployment).write()
        # One node crashes, so that the next start has to recover its databases and its audit trail.
        deployment.us.stop()
        deployment.eu.kill()
        for node in deployment.nodes.values():
            records = node.text("audit", "query", "--config", node.config, "--limit", 100_000)
            (node.directory / "audit-records.jsonl").write_text(records)
        assert deployment.clock.now() < Clock(OPENED).now(), "the tests would start before the last change"
    fixture = HERE / "fixtures" / commit
    fixture.mkdir(parents=True, exist_ok=True)
    save_calls(fixture / "calls.jsonl", calls)
    with tarfile.open(fixture / "files.tar.xz", "w:xz", preset=9) as archive:
        archive.add(WRITTEN_IN, ".", filter=without_leftovers)
    print(f"wrote {fixture.relative_to(ROOT)}, with {len(calls)} calls")


def without_leftovers(file: tarfile.TarInfo) -> tarfile.TarInfo | None:
    """Leaves out what describes the machine (logs and links), and the random bytes that reserve space for S3."""
    path = Path(file.name)
    is_temporary = len(path.parts) == 1 and path.suffix in [".log", ".bundle"]
    if is_temporary or file.issym() or path.name.startswith("LOG") or path == Path("s3/data/reserve"):
        return None
    file.uname = file.gname = ""
    file.mtime = int(Clock(OPENED).now().timestamp())
    return file


def main() -> None:
    parser = argparse.ArgumentParser(description="Write the fixture of a released commit.")
    parser.add_argument("commit")
    parser.add_argument("--binaries", type=Path, help=argparse.SUPPRESS)
    arguments = parser.parse_args()
    if arguments.binaries is None:
        binaries = subprocess.check_output([HERE / "build-release.sh", arguments.commit], text=True).strip()
        # In namespaces of its own, the fixture gets neither the name nor a path of this machine.
        namespaces = ["unshare", "--map-root-user", "--uts", "--mount", "--net"]
        sys.exit(subprocess.call([*namespaces, sys.executable, "-B", *sys.argv, "--binaries", binaries]))
    socket.sethostname("fixture")
    subprocess.check_call(["mount", "--types", "tmpfs", "fixture", WRITTEN_IN.parent])
    subprocess.check_call(["ip", "link", "set", "lo", "up"])
    ignore_aws_configuration()
    write(arguments.commit, arguments.binaries)


if __name__ == "__main__":
    main()
