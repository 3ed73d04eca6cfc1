"""Peers and Redis give a user's response only to that user."""

import pytest

from tests.harness.proxy.upstream import Upstream, response
from tests.harness.redis.servers import RedisServer
from tests.harness.shared_cache.agents import SharedCacheMesh, get, stored_responses, with_tiers
from tests.harness.wait import wait_until

USERS = {"session=ann": ["Cookie: session=ann"], "session=bob": ["Cookie: session=bob"], "nobody": []}


def page(request):
    headers = [("Vary", "Cookie")] if request.target == "/varied" else []
    return response(request.header("cookie") or "nobody", headers=headers)


@pytest.mark.parametrize("target", ["/me", "/varied"])
def test_redis_keeps_users_apart(target):
    with RedisServer() as redis, Upstream(page) as upstream:
        tiers = {"l2": {"nodes": [redis.address], "timeout": "2s"}}
        with SharedCacheMesh(upstream, "a", "b", cache={"ttl_default": "5m"}, asks=False, tiers=tiers) as fleet:
            first, second = map(with_tiers, fleet.agents.values())
            for count, (body, lines) in enumerate(USERS.items(), 1):
                assert get(first, target, *lines).body.decode() == body
                wait_until(lambda count=count: stored_responses(redis, target) == count + 1, "the response and its Vary marker")
                reply = get(second, target, *lines)
                assert reply.body.decode() == body
                assert "pilotfish-l2; hit" in reply.header("cache-status")
            assert redis.cli("KEYS", "*session*") == []


def test_peers_keep_users_apart():
    with Upstream(page) as upstream, SharedCacheMesh(upstream, "a", "b", cache={"ttl_default": "5m"}) as fleet:
        fleet.wait_for_all()
        owner = fleet.agents[fleet.owner("a", "/me")]
        [other] = [agent for agent in fleet.agents.values() if agent is not owner]
        for body, lines in USERS.items():
            assert get(owner, "/me", *lines).body.decode() == body
            reply = get(other, "/me", *lines)
            assert reply.body.decode() == body
            assert "pilotfish-peer; hit" in reply.header("cache-status")
        assert len(upstream.requests) == len(USERS)
