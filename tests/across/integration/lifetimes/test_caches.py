"""The long timers of the response and object caches expire under traffic."""

from functools import partial

import pytest

from tests.cache.integration.peers.test_tiers import loaded
from tests.harness.objects.agents import ObjectAgent, settings
from tests.harness.process.short_timers import WRAPPER, expiries
from tests.harness.proxy.upstream import Upstream, response
from tests.harness.redis.servers import RedisServer
from tests.harness.shared_cache.agents import HOST, SharedCacheMesh, get, with_tiers
from tests.harness.traffic import Traffic
from tests.harness.wait import wait_until

pytestmark = pytest.mark.slow


def respond(request):
    is_heuristic = request.target == "/heuristic"
    header = ("Last-Modified", "Sat, 01 Jan 2000 00:00:00 GMT") if is_heuristic else ("Cache-Control", "public, max-age=31536000")
    return response(request.target, headers=[header])


def wait_for_expiry(traffic, redis, pattern):
    """Wait until a Redis key that matches the pattern has come and gone."""
    keys = []

    def appeared():
        keys.extend(redis.cli("KEYS", pattern))
        return keys

    traffic.until(appeared, f"a key like {pattern}")
    traffic.until(lambda: not redis.cli("EXISTS", keys[0]), f"{keys[0]} to expire")


def test_peer_links_capped_responses_and_the_hot_list_expire():
    with Upstream(respond) as upstream, RedisServer() as redis:
        mesh = SharedCacheMesh(upstream, "a", "b", tiers={"l2": {"nodes": [redis.address], "timeout": "1s"}})
        mesh.wrappers = dict.fromkeys(mesh.hosts, WRAPPER)

        def fetch(template, number):
            target = template.format(number)
            for agent in mesh.agents.values():
                reply = get(agent, target)
                assert (reply.status, reply.body) == (200, target.encode())

        def heuristic_loads():
            return sum(request.target == "/heuristic" for request in upstream.requests)

        with mesh:
            mesh.wait_for_all()
            agent = with_tiers(mesh.agents["a"])
            with Traffic(*(partial(fetch, template) for template in ("/heuristic", "/popular", "/new/{}"))) as traffic:
                traffic.until(lambda: "; hit" in get(agent, "/heuristic").header("Cache-Status"), "a heuristic hit")
                loads, renewals = heuristic_loads(), expiries(agent, "link")
                wait_for_expiry(traffic, redis, "*:o:*/new/*")
                wait_for_expiry(traffic, redis, "*hot}")
                traffic.until(lambda: heuristic_loads() > loads, "heuristic freshness to end")
                traffic.until(lambda: expiries(agent, "link") > renewals + 6, "renewed links")


def test_objects_and_purge_stamps_expire():
    with RedisServer() as redis, ObjectAgent(settings(redis, "a"), wrapper=WRAPPER) as agent:
        with_tiers(agent)

        def write_and_read(number):
            agent.put("through/busy", b"%d" % number)
            assert agent.read("through/busy")[1] == b"%d" % number

        def read_purged(number):
            assert agent.ask("GET", "/v1/objects/through/purged").status == 404

        agent.put("through/purged?tags=old", b"value")
        assert agent.ask("DELETE", "/v1/objects/through?tag=old").status == 200
        with Traffic(write_and_read, read_purged) as traffic:
            agent.put("through/brief?ttl=2s", b"value")
            wait_for_expiry(traffic, redis, "*:t:{through:old}")
            traffic.until(lambda: agent.ask("GET", "/v1/objects/through/brief").status == 404, "the object to expire")


def test_a_purged_response_stays_gone_after_its_stamp_expires():
    body = b"old"
    with (
        Upstream(lambda request: response(body, headers=[("Cache-Control", "public, max-age=31536000")])) as upstream,
        RedisServer() as redis,
    ):
        meshes = [SharedCacheMesh(upstream, name, asks=False, tiers={"l2": {"nodes": [redis.address], "timeout": "1s"}}) for name in "ab"]
        for mesh in meshes:  # they share only Redis
            mesh.wrappers = dict.fromkeys(mesh.hosts, WRAPPER)
        with meshes[0] as first, meshes[1] as second:
            writer, reader = with_tiers(first.agents["a"]), with_tiers(second.agents["b"])

            def read(number):
                for target in ("/busy", f"/new/{number}"):
                    assert get(reader, target).body == b"new"

            for target in ("/busy", "/idle"):
                assert loaded(writer, target) == b"old"
            body = b"new"
            writer.post("/cache/purge", {"host": HOST})
            stamps = wait_until(lambda: redis.cli("KEYS", "*:t:*"), "the purge stamp")
            with Traffic(read) as traffic:
                traffic.until(lambda: not redis.cli("EXISTS", *stamps), "the stamp to expire")
                assert get(reader, "/idle").body == b"new"
