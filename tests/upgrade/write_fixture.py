"""Has the binaries of a released commit write `fixtures/COMMIT`, which `test_stored_data.py` opens.

    PYTHONPATH=tests/clients target/venv/bin/python -B tests/upgrade/write_fixture.py ac50cd6

Never write a fixture again to make a test pass. For a new release, add a subclass of the last one's objects to
`RELEASES`. All keys and secrets in a fixture are made for it, and protect nothing.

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
from stored_objects import CREATED, OPENED, Objects
from stored_objects_0_1 import Objects01
from stored_objects_0_9 import Objects09
from stored_objects_0_10 import Objects010
from stored_objects_0_19 import Objects019
from stored_objects_0_20 import Objects020
from stored_regions import WRITTEN_IN, WRITTEN_PORT, Clock, Deployment
from support import ROOT, ignore_aws_configuration

RELEASES = {
    "7133692": Objects,
    **dict.fromkeys(["ac50cd6", "66e5591", "9065a7b", "728f2db", "dc87631", "62cb4af"], Objects01),
    "b3a7e88": Objects09,
    **dict.fromkeys(
        ["bce37ef", "0ffb1e5", "03f3f68", "a73fa9f", "d21a691", "5ec03ad", "458b1db", "681116f", "0eea2a9"], Objects010
    ),
    "76fa964": Objects019,
    "f130d28e": Objects020,
}
HERE = Path(__file__).resolve().parent


def write(commit: str, binaries: Path) -> None:
    WRITTEN_IN.mkdir()
    with Deployment(binaries / "keyward", WRITTEN_IN, WRITTEN_PORT, Clock(CREATED)) as deployment:
        calls = RELEASES[commit](deployment).write()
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
    parser.add_argument("commit", choices=RELEASES)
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
