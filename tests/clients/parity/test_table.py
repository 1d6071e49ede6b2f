"""Checks the parity table. Runs last, and needs all other tests of this directory."""
from support import ROOT

from . import page, table

PAGE = ROOT / "docs/reference/parity.md"


def test_every_row_has_evidence_and_the_page_is_current(request, all_evidence):
    results, problems = table.build(all_evidence)
    assert not problems, "\n".join(problems)
    text = page.render(results)
    if request.config.getoption("write_parity"):
        assert not request.session.testsfailed, "docs/reference/parity.md was not written: a failed test is no evidence"
        PAGE.write_text(text)
    assert PAGE.read_text() == text, "docs/reference/parity.md is stale: run `make parity`"
