"""A request that differs from an earlier one only in its key is planned without parsing, and gets the same plan."""

import asyncio
from itertools import product

import pytest

from agent.core.http.errors import BadMessage
from agent.runtime.api.config import ApiConfig
from agent.runtime.api.errors import ApiError
from agent.runtime.api.router import ONE
from agent.runtime.api.server import ApiServer

NAMES = ("a", "b/c", "b/c/", "user%3A7", "a/renew", "50%", "é", "a<b", "a b", "n" * 1_025, "n" * 5_000, "")
QUERIES = ("", "?timeout=2s", "?max_staleness=1s&x=/y", "?consistency=wrong")
COMPARED = ("method", "name", "parameters", "timeout_s", "fails_fast", "consistency", "max_staleness_s", "freshness", "seen")
FIELDS = ("", "Pilotfish-Seen: eu=1@a\r\n", "Pilotfish-Seen: eu=2@a\r\n", "Idempotency-Key: 1\r\n", "Origin: http://other\r\n")


@pytest.fixture
def server():
    async def make():
        return ApiServer(ApiConfig())

    made = asyncio.run(make())
    made.router.add("GET", "kv", ONE, print, None, whole_path=True)
    made.router.add("GET", "leases", ONE, print, None)
    made.router.add("GET", "leases", f"{ONE}/renew", print, None)
    return made


def head(target, method="GET", fields=""):
    return f"{method} {target} HTTP/1.1\r\nHost: localhost\r\n{fields}\r\n".encode()


def outcome(server, raw):
    try:
        plan = server.plan(raw)
    except (ApiError, BadMessage) as error:
        return error.status, str(error)
    values = {name: getattr(plan, name) for name in COMPARED}
    return values | {"route": plan.route.label, "sender": plan.sender.idempotency}


def test_plans_do_not_depend_on_earlier_requests(server):
    cases = product(("GET", "POST"), ("kv", "leases", "none"), NAMES, QUERIES, FIELDS)
    heads = [head(f"/v1/{resource}/{name}{query}", method, fields) for method, resource, name, query, fields in cases]
    in_sequence = [outcome(server, raw) for raw in heads]
    for raw, expected in zip(heads, in_sequence, strict=True):
        server._plans.clear()
        server._templates.clear()
        assert outcome(server, raw) == expected, raw


def test_another_key_shares_the_parse_but_not_the_version_or_the_memo(server):
    first = server.plan(head("/v1/kv/a?timeout=2s", fields="Pilotfish-Seen: eu=1@a\r\n"))
    first.memo = "a's response"
    second = server.plan(head("/v1/kv/user%3A7?timeout=2s"))
    assert second.parameters is first.parameters
    assert (second.name, second.timeout_s, second.seen, second.memo) == (b"user:7", 2.0, None, None)
