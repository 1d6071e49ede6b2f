"""AWS's SDKs for JavaScript and Rust. The programs contain the assertions."""
import pytest

from support import JAVASCRIPT, ROOT, run


def test_javascript(dev_env):
    run("node", JAVASCRIPT / "sdk.js")


@pytest.mark.integration
def test_rust(dev_env):
    run(ROOT / "target/clients/rust/debug/aws-sdk-client")
