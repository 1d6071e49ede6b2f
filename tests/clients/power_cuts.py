"""Machines whose power can be cut. `tests/region/shims/recorded_syncs.c` records what their processes have synced."""

import random
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

from environment import without_settings
from processes import Process

SHIM = Path(__file__).resolve().parents[1] / "region/shims/recorded_syncs.c"
SECTOR = 512
# What happens to the unsynced sectors of each file. With "lost" and "short", unsynced lengths and names are lost too.
DAMAGES = ["lost", "short", "zeros", "garbage", "hole", "torn", "reordered"]


def compile_shim(directory: Path) -> Path:
    library = directory / "recorded_syncs.so"
    subprocess.run(["cc", "-shared", "-fPIC", "-pthread", "-O1", "-o", library, SHIM], check=True)
    return library


def after_cut(synced: bytes, written: bytes, damage: str) -> bytes:
    """Returns the content of a file after a power cut. An append does not damage the bytes before it."""
    if damage == "lost" or synced == written:
        return synced
    old = synced.ljust(len(written), b"\0")
    dirty = []
    for start in range(0, len(written), SECTOR):
        end = min(start + SECTOR, len(written))
        if old[start:end] != written[start:end]:
            is_append = start < len(synced) < end and written.startswith(synced[start:], start)
            dirty.append((len(synced) if is_append else start, end))
    content, garbage = bytearray(written), random.Random(0).randbytes
    for number, (start, end) in enumerate(dirty):
        if damage == "zeros" or (damage == "hole" and number == 0):
            content[start:end] = bytes(end - start)
        elif damage == "garbage":
            content[start:end] = garbage(end - start)
        elif damage == "torn" and number == len(dirty) // 2:
            middle = (start + end) // 2
            content[middle:end] = old[middle:end]
        elif damage == "reordered":
            content[start:end] = written[slice(*dirty[-1 - number])].ljust(SECTOR, b"\0")[: end - start]
    return bytes(content[: len(synced)] if damage == "short" else content)


class Machine:
    """A directory `disk`, and one process that uses it."""

    def __init__(self, directory: Path, shim: Path) -> None:
        self.directory = directory.resolve()
        self.disk, self.log = self.directory / "disk", self.directory / "log"
        self.env = without_settings()
        self.env.update(LD_PRELOAD=str(shim), KEYWARD_TEST_MACHINE=str(self.directory))
        self.process: Process | None = None
        self.disk.mkdir(parents=True)
        self.sync()

    def start(self, *command: str | Path) -> None:
        self.process = Process(command, self.log, env=self.env, start_new_session=True)

    def is_running(self) -> bool:
        return self.process is not None and self.process.poll() is None

    def kill(self) -> None:
        if self.process:
            self.process.kill()

    def die_in_sync(self, pattern: str, number: int = 1) -> None:
        """Lets the process die in a later sync of a path that matches, before the sync has any effect."""
        (self.directory / "cut").write_text(f"{number} {pattern}")

    def cut_power(self, damage: str) -> None:
        """Kills the process, and replaces the disk by what the machine finds at its next start."""
        self.kill()
        (self.directory / "cut").unlink(missing_ok=True)
        after = self.directory / "after"
        after.mkdir()
        names = self._synced_names(self.disk.stat().st_ino, Path()) if damage in ("lost", "short") else self._names()
        for name, file in names:
            if file is None:
                (after / name).mkdir()
            else:
                (after / name).write_bytes(after_cut(self._synced(file.stat().st_ino), file.read_bytes(), damage))
                shutil.copymode(file, after / name)
        shutil.rmtree(self.disk)
        after.rename(self.disk)
        self.sync()

    def sync(self) -> None:
        """Records everything on the disk as synced. No process may be running."""
        synced, links = self.directory / "synced", self.directory / "links"
        for records in synced, links:
            shutil.rmtree(records, ignore_errors=True)
            records.mkdir()
        for path in self.disk, *self.disk.rglob("*"):
            inode = str(path.stat().st_ino)
            if path.is_dir():
                entries = [f"{'d' if one.is_dir() else 'f'} {one.stat().st_ino} {one.name}\n" for one in path.iterdir()]
                if entries:
                    (synced / inode).write_text("".join(entries))
            elif not (links / inode).exists():
                (links / inode).hardlink_to(path)
                shutil.copyfile(path, synced / inode)

    def _synced(self, inode: int) -> bytes:
        record = self.directory / "synced" / str(inode)
        return record.read_bytes() if record.exists() else b""

    def _names(self) -> Iterator[tuple[Path, Path | None]]:
        """Returns each name with its file, or with `None` for a directory."""
        for path in sorted(self.disk.rglob("*")):
            yield path.relative_to(self.disk), None if path.is_dir() else path

    def _synced_names(self, directory: int, path: Path) -> Iterator[tuple[Path, Path | None]]:
        for kind, inode, name in map(str.split, self._synced(directory).decode().splitlines()):
            file = self.directory / "links" / inode
            if kind == "d":
                yield path / name, None
                # A start removes these, and the inodes of their directories are used again.
                if not name.startswith(("checkpoint", "incoming-")):
                    yield from self._synced_names(int(inode), path / name)
            elif file.exists():
                yield path / name, file
