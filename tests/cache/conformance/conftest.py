"""Fixtures shared by the conformance tests."""

from collections.abc import Iterator
from contextlib import ExitStack

import pytest

from tests.harness.proxy.caching_agent import Rig
from tests.harness.redis.servers import RedisServer


@pytest.fixture(scope="module", params=["alone", "before a tier"])
def rig(request: pytest.FixtureRequest) -> Iterator[Rig]:
    policies: dict[str, dict[str, object]] = {
        "web": {},
        "strip": {"set_cookie": "strip"},
        "pass": {"set_cookie": "pass"},
        "plain": {"heuristic": False},
        "stale": {"stale_if_error": "1h"},
        "unreachable": {"stale_if_unreachable": "2m"},
        "strict": {"stale_if_unreachable": "0s"},
        "language": {"vary_language": "select"},
    }
    with ExitStack() as stack:
        redis = stack.enter_context(RedisServer()).address if request.param == "before a tier" else ""
        yield stack.enter_context(Rig(policies, redis=redis))
