"""No command allows a core dump (docs/reference/parties.md)."""

import os
import re
import resource
import subprocess
from pathlib import Path

import pytest
from environment import without_settings


@pytest.mark.parametrize(
    "line",
    [
        "keyward file encrypt missing",
        "keyward tang serve",
        "keyward backup run",
        "keyward ui",
        "keyward server --config missing",
        "keyward-s3 --config missing",
    ],
)
def test_a_command_forbids_core_dumps_before_it_reads_a_file(binary, tmp_path, line):
    if resource.getrlimit(resource.RLIMIT_CORE)[1] == 0:
        pytest.skip("this shell forbids core dumps already")
    name, *arguments = line.split()
    quiet = {"stdin": subprocess.DEVNULL, "stdout": subprocess.DEVNULL, "stderr": subprocess.DEVNULL}
    command = [Path(binary).with_name(name), *arguments]
    with subprocess.Popen(command, cwd=tmp_path, env=without_settings(), **quiet) as process:
        # The limits of a process can be read until its status is collected.
        os.waitid(os.P_PID, process.pid, os.WEXITED | os.WNOWAIT)
        limits = Path(f"/proc/{process.pid}/limits").read_text()
    assert re.search(r"Max core file size +0 +0 ", limits)
