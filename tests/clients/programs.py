"""Finds the third-party programs that `make test-integrations` installs."""

import shutil

from support import ROOT

INSTALLED = ROOT / "target" / "programs" / "bin"


def program(name: str) -> str:
    """Returns the path of a program in `programs.txt`. One that the Makefile has installed comes before one in PATH."""
    path = shutil.which(name, path=INSTALLED) or shutil.which(name) or shutil.which(name, path="/usr/sbin")
    if path is None:
        raise FileNotFoundError(f"{name} is not installed: run `make test-integrations`, or put it into PATH")
    return path
