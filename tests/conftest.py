"""Options of all Python tests, and how they share a machine. To run some of them:

target/venv/bin/pytest tests/clients -k rotation
"""

import functools
import os
import shutil

import botocore.session
import pytest
from xdist.scheduler import LoadScopeScheduling

pytest.register_assert_rewrite("support", "s3_support", "console_support", "parity")

from support import ROOT, ignore_aws_configuration
from tiers.selection import RELEASED, python_tier

PARITY = "clients/parity/"
# Each of these tests has Regions of its own, and together they would keep one worker longer than all others.
STORED_DATA = "upgrade/test_stored_data.py"


def pytest_addoption(parser):
    parser.addoption("--keyward", default=str(ROOT / "target/debug/keyward"), help="the binary to test")
    parser.addoption("--write-parity", action="store_true", help="rewrite docs/reference/parity.md")
    parser.addoption("--write-reference", action="store_true", help="rewrite the generated pages of the manual")
    parser.addoption("--append", action="store_true", help="add new entries to the lists in tests/surface")


def pytest_configure():
    ignore_aws_configuration()
    # Otherwise each session of boto3 parses AWS's models again, which takes longer than most calls.
    botocore.session.create_loader = functools.cache(botocore.session.create_loader)


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(items):
    for item in items:
        parameters = item.callspec.params if hasattr(item, "callspec") else {}
        commit = parameters.get("commit")
        # The long tier opens and restores the data of unreleased commits, and leaves their other tests.
        if commit and commit not in RELEASED and not item.get_closest_marker("opens"):
            item.add_marker("integration")
        item.add_marker(python_tier(item.nodeid, {marker.name for marker in item.iter_markers()}))
    # The parity table needs the calls of all other tests of its directory.
    items.sort(key=lambda item: item.nodeid.startswith(f"{PARITY}test_table.py"))


class FilesInOrder(LoadScopeScheduling):
    """Gives each file to one worker, because its tests share Regions. The parity suite counts as one file."""

    def _split_scope(self, nodeid):
        if nodeid.startswith(STORED_DATA):
            return nodeid
        return PARITY if nodeid.startswith(PARITY) else nodeid.split("::")[0]


def pytest_xdist_make_scheduler(config, log):
    return FilesInOrder(config, log)


@pytest.fixture(scope="session")
def binary(pytestconfig):
    return os.path.abspath(pytestconfig.getoption("keyward"))


@pytest.fixture(scope="module")
def module_directory(request, tmp_path_factory):
    """Makes directories for the Regions that a file's tests share. They are removed once these have passed.

    pytest would keep them until the whole run ends, and they take up to 3 GB for each file.
    """
    made, failed_before = [], request.session.testsfailed

    def make(name):
        made.append(tmp_path_factory.mktemp(name))
        return made[-1]

    yield make
    if request.session.testsfailed == failed_before:
        for directory in made:
            shutil.rmtree(directory, ignore_errors=True)
