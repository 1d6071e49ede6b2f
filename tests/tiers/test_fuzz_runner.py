"""`make fuzz` passes only a run that has fuzzed, and can tell all fuzz tests apart."""

import pytest
from fuzz.run import declared, judge

LOG = "#9\tINITED cov: 80 ft: 90 corp: 4/99b exec/s: 0\n#700\tDONE   cov: 95 ft: 200 corp: 12/300b lim: 64\n"


def test_a_run_with_inputs_and_coverage_passes():
    assert judge(0, LOG) == (True, "700 inputs, coverage 80 to 95, corpus 12")


@pytest.mark.parametrize(
    ("status", "log"),
    [
        (77, LOG),
        (0, "test result: ok. 1 passed"),
        (0, LOG.replace("#700", "#9")),
        (0, LOG.replace("cov: 95 ", "")),
        (0, LOG.replace("corp: 12", "corp: 1")),
    ],
)
def test_a_run_that_crashed_or_saw_nothing_fails(status, log):
    assert not judge(status, log)[0]


def test_each_fuzz_test_has_a_name_of_its_own():
    names = [name for name, _ in declared()]
    assert "s3_xml" in names and len(names) == len(set(names))
