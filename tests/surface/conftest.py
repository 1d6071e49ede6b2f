from support import ROOT


def pytest_addoption(parser):
    parser.addoption("--keyward", default=ROOT / "target/debug/keyward", help="the binary to test")
    parser.addoption("--append", action="store_true", help="add new entries to the lists")
