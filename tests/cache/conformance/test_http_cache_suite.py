"""The public HTTP cache tests (cache-tests.fyi).

`python -m tests.cache.conformance.cache_suite --fetch` runs it by hand. These tests fail:

- Nine `age-parse-*` expect an invalid or repeated `Age` to mean stale. The agent follows RFC 9111 section 5.1.
- Four `stale-close-*` expect a 200 for a request that the upstream never answers. The agent returns 502.
- `headers-store-Transfer-Encoding`: an unknown transfer coding gets 502.
- `conditional-lm-fresh-no-lm`: without `Last-Modified`, the agent compares with `Date` (RFC 9111 section 4.3.2).
- `partial-store-partial-complete`: parts without a validator cannot be merged (RFC 9110 section 15.3.7.3).
- Five optimal tests expect a response that is not public to be shared between requests with different credentials.
"""

import pytest

from tests.cache.conformance.cache_suite.runner import missing, run_suite, tally

UNPASSABLE = "wants a 200 with the upstream's second number from an upstream that hung up; the agent answers 502, as it must"
OUTDATED = "this release of the suite contradicts RFC 9111 section 5.1: the first Age counts, and an invalid one is ignored"
AGE_TESTS = ("nonnumeric", "negative", "float", "prefix-twoline", "dup-0", "dup-0-twoline", "dup-old", "parameter", "numeric-parameter")
NOT_PUBLIC = "the response is not public, and the requests differ in a header or cookie that may identify the caller"
GIVEN_UP = ("other-cookie", "other-authorization-must-revalidate", "vary-cache-key", "vary-normalise-combine", "vary-normalise-space")
NOT_PASSED = {
    **dict.fromkeys(GIVEN_UP, NOT_PUBLIC),
    **{f"age-parse-{name}": OUTDATED for name in AGE_TESTS},
    "stale-close-must-revalidate": UNPASSABLE,
    "stale-close-proxy-revalidate": UNPASSABLE,
    "stale-close-no-cache": UNPASSABLE,
    "stale-close-s-maxage=2": UNPASSABLE,
    "headers-store-Transfer-Encoding": "an unknown transfer coding that was not asked for: 502, strict framing",
    "conditional-lm-fresh-no-lm": "RFC 9111 section 4.3.2: without Last-Modified, Date is compared, and is later",
    "partial-store-partial-complete": "a part without a validator can be joined to nothing (RFC 9110 section 15.3.7.3)",
}
"""Required and optimal tests of the public suite that are known not to pass."""


@pytest.mark.slow
@pytest.mark.skipif(bool(missing()), reason=missing())
def test_public_suite_passes_except_documented_cases() -> None:
    report = run_suite()
    if any(row["verdict"] == "setup" and row["id"] not in NOT_PASSED for row in report):
        report = run_suite()  # on a busy machine, a response that lives for two seconds can expire while a test sets itself up
    failed = {row["id"]: (row["verdict"], row["detail"]) for row in report if row["verdict"] != "pass" and row["kind"] != "check"}
    assert (tally(report, "required")[1], tally(report, "optimal")[1]) == (157, 86), "the whole suite ran"
    assert {name: why for name, why in failed.items() if name not in NOT_PASSED} == {}
    assert [name for name in NOT_PASSED if name not in failed] == [], (
        "passes by now: take it off the list, here and in docs/guides/caching.md"
    )
