"""Which tests are in which tier. CONTRIBUTING.md says what each tier is for."""

# The long tier upgrades from its binaries, which `make release-binaries` builds.
LAST_RELEASE = "f130d28e"
# The Python tests in `make test`: a directory or file in tests/, and a text that their ids must contain.
QUICK_PYTHON = {
    "clients/parity/": "",
    "clients/test_kmip.py": "",
    "manual/": "",
    "surface/": "",
    "tiers/": "",
    # The newest stored data.
    "upgrade/test_stored_data.py": LAST_RELEASE,
    "upgrade/test_stored_data_0_20.py": "",
}
# The commits that were released.
RELEASED = {"7133692", "ac50cd6", "b3a7e88", "76fa964", LAST_RELEASE}

# Rust tests, as filters of cargo-nextest. `test_tiers.py` checks that each test matches exactly one.
_TIMING = r"test(/(^|::)timing::/) | (package(keyward-policy) & test(/^speed::/))"
_SWEEPS = r"package(keyward-sim) & test(/^tests::/) - test(/^tests::(few_seeds|limits)::/)"
_REGIONS = r"binary_id(keyward::region) - test(/^journeys::/)"
_LONG = f"(({_SWEEPS}) | ({_REGIONS}) | binary_id(keyward::costs)) - ({_TIMING})"
RUST = {"quick": f"all() - ({_LONG}) - ({_TIMING})", "long": _LONG, "timing": _TIMING}
# The tiers that also run the Rust tests with `#[ignore]`.
RUNS_IGNORED = {"long", "timing"}
# Ignored tests that no tier runs itself: a part of the name, and the file that runs the test by it.
RUN_ELSEWHERE = {
    "surface::print_entries": "tests/surface/test_surface.py",
    "for_a_week": "benches/figures.py",
}


def python_tier(test_id: str, markers: set[str]) -> str:
    """Returns the marker of a Python test's tier."""
    if "integration" in markers:
        return "integration"
    is_quick = any(test_id.startswith(path) and text in test_id for path, text in QUICK_PYTHON.items())
    return "quick" if is_quick else "long"
