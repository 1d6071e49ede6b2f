"""Restarts the S3 server of a development Region, also with another setting."""

import contextlib
import os
import signal
from collections.abc import Iterator
from typing import Any

from support import REGION, wait_until


def crash(regions: Any) -> None:
    """Kills the S3 server, and waits for the next one."""
    pid = regions.s3_pid()
    os.kill(pid, signal.SIGKILL)
    wait_until(lambda: not os.path.exists(f"/proc/{pid}") and regions.is_s3_listening())


@contextlib.contextmanager
def storing_plaintext(regions: Any) -> Iterator[None]:
    """Meanwhile, a bucket without a default encryption stores plaintext."""
    config = regions.data / "s3" / REGION / "keyward-s3.toml"
    defaults = config.read_text()
    config.write_text(f"encrypt_new_buckets = false\n{defaults}")
    crash(regions)
    try:
        yield
    finally:
        config.write_text(defaults)
        crash(regions)
