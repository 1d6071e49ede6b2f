"""The conformance suite. Every test runs over AWS's protocol and over gRPC. Its calls generate docs/reference/parity.md."""
import pytest

shows = pytest.mark.shows
each = pytest.mark.parametrize
