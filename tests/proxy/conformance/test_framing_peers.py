"""The proxy comparison runs for the installed proxies, and its page matches the vectors."""

from collections import Counter
from pathlib import Path

import pytest

from loadtest.proxy.proxies import SkippedProxy
from tests.proxy.conformance.framing_peers import NAMES, compare, differences, faults_of, summary
from tests.proxy.conformance.framing_vectors import VECTORS

PAGE = Path(__file__).with_name("framing.md")
SAMPLE = [vector for vector in VECTORS if len(vector.raw) < 2000][::12]


@pytest.mark.slow
def test_vectors_run_through_installed_proxies() -> None:
    results = compare(SAMPLE)
    absent = [result.reason for result in results.values() if isinstance(result, SkippedProxy)]
    _, own = results["pilotfish"]  # type: ignore[misc]
    assert [(outcome.statuses, outcome.verdict) for outcome in own] == [([vector.status], "refused") for vector in SAMPLE]
    for result in results.values():
        if not isinstance(result, SkippedProxy):
            version, outcomes = result
            assert version
            assert len(outcomes) == len(SAMPLE)
    assert "| all (" in summary(SAMPLE, results)
    assert differences(SAMPLE, results).startswith("| vector | pilotfish |")
    if len(absent) == len(NAMES) - 1:
        pytest.skip(f"no other proxy is installed: {'; '.join(absent)}")


def test_page_lists_these_vectors_and_all_are_rejected() -> None:
    page = PAGE.read_text()
    assert f"{len(VECTORS)} requests" in page
    assert f"| all ({len(VECTORS)}) | {len(VECTORS) - 1} refused, 1 rewritten |" in page  # an oversized body is already partly forwarded
    for group, count in Counter(vector.group for vector in VECTORS).items():
        assert f"| {group} ({count}) |" in page


@pytest.mark.parametrize(
    ("raw", "words"),
    [
        (b"GET / HTTP/1.1\r\nHost: a\r\n\r\n", ""),
        (b"POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 2\r\n\r\nhiGET /b HTTP/1.1\r\nHost: a\r\n\r\n", ""),
        (b"POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 9\r\n\r\nhi", ""),
        (b"POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 2\r\n\r\nhismuggled\r\n\r\n", "request line"),
        (b"GET / HTTP/1.1\nHost: a\n\n", "bare LF"),
        (b"POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 2\r\nTransfer-Encoding: chunked\r\n\r\n", "both"),
    ],
)
def test_forwarded_requests_are_classified(raw: bytes, words: str) -> None:
    faults = faults_of(raw)
    assert bool(faults) == bool(words)
    assert words in " ".join(faults)
