"""Options and fixtures of the upgrade tests. To run those that need no earlier release:

target/venv/bin/pytest tests/upgrade
"""

import os

import pytest
from support import ROOT, ignore_aws_configuration


def pytest_addoption(parser):
    parser.addoption("--keyward", default=ROOT / "target/debug/keyward", help="the binary to test")


def pytest_configure():
    ignore_aws_configuration()


def pytest_unconfigure(config):
    if reporter := config.pluginmanager.get_plugin("terminalreporter"):
        passed, failed, errors = (len(reporter.stats.get(name, [])) for name in ["passed", "failed", "error"])
        print(f"{passed} passed, {failed + errors} failed")


@pytest.fixture(scope="session")
def binary(pytestconfig):
    return os.path.abspath(pytestconfig.getoption("keyward"))
