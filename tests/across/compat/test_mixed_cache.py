"""The last release and the working tree share Redis during an upgrade, and honour each other's purges. Run by `make compat`."""

import pytest

from pilotfish import Sidecar
from tests.across.compat.builds import CURRENT, Agent
from tests.harness.net.addresses import loopback_address
from tests.harness.proxy.upstream import Upstream, response
from tests.harness.redis.servers import RedisServer
from tests.harness.shared_cache.agents import HOST, get, stored_responses, with_tiers
from tests.harness.wait import wait_until

pytestmark = pytest.mark.slow
DIGEST = "local value = redis.call('GET', KEYS[1]) return value and redis.sha1hex(value) or ''"


def config(redis, upstream, **cache):
    service = {"hosts": [HOST], "endpoints": [upstream.address], "cache": {"enabled": True, "tiers": True, **cache}}
    tiers = {"l2": {"nodes": [redis.address], "timeout": "5s"}}
    return {"api": {"listen": f"{loopback_address()}:15030"}, "objects": {}, "services": {"web": service}, "tiers": tiers}


def test_purges_and_deletes_cross_versions(release):
    page = response("page", headers=[("Cache-Control", "public, max-age=600"), ("Surrogate-Key", "pages")])
    with (
        RedisServer() as redis,
        Upstream(page) as upstream,
        Agent(release, config(redis, upstream)) as old,
        Agent(CURRENT, config(redis, upstream)) as new,
    ):
        for name, (one, other) in {"forward": (old, new), "backward": (new, old)}.items():
            check_objects(with_tiers(one), with_tiers(other), name)
            check_pages(one, other, redis, name)


def check_objects(one, other, name):
    with Sidecar(one.api, timeout_s=60) as first, Sidecar(other.api, timeout_s=60) as second:
        writer, reader = first.objects.namespace("rows"), second.objects.namespace("rows")
        for way in ("delete", "tag", "tag", "all"):
            key = f"{name}-{way}"
            assert writer.get_or_load(key, lambda: "v", tags=["t"]) == "v"
            wait_until(lambda key=key: getattr(reader.get(key), "layer", "") == "l1", "a copy in memory")
            if way == "delete":
                writer.delete(key)
            else:
                writer.purge("t" if way == "tag" else None, everything=way == "all")
            wait_until(lambda key=key: reader.get(key) is None, f"the {way} to arrive")


def check_pages(one, other, redis, name):
    for target in (f"/{name}/shared", f"/{name}/purged"):
        get(one, target)
    wait_until(lambda: stored_responses(redis, name) == 2, "both pages in Redis")
    assert "hit" in get(other, f"/{name}/shared").header("cache-status")
    stamp = redis.cli("EVAL", DIGEST, 1, "pf:t:{http.web:t:pages}")
    one.post("/cache/purge", {"tag": "pages"})
    wait_until(lambda: redis.cli("EVAL", DIGEST, 1, "pf:t:{http.web:t:pages}") not in (stamp, ""), "the purge in Redis")
    assert "hit" not in get(other, f"/{name}/purged").header("cache-status")


@pytest.mark.parametrize("headers", [[], [("Cache-Control", "max-age=600")], [("Cache-Control", "public")]])
def test_a_users_page_from_the_last_release_does_not_leak(release, headers):
    with RedisServer() as redis, Upstream(lambda request: response(request.header("cookie") or "nobody", headers=headers)) as upstream:
        old_config, new_config = (config(redis, upstream, ttl_default="5m") for _ in range(2))
        with Agent(release, old_config) as old, Agent(CURRENT, new_config) as new:
            get(with_tiers(old), "/from-old", "Cookie: ann")
            wait_until(lambda: stored_responses(redis, "from-old") >= 1, "Ann's page in Redis")
            assert get(with_tiers(new), "/from-old").body == b"nobody"
            assert get(new, "/from-old", "Cookie: bob").body == b"bob"

            get(new, "/from-new", "Cookie: ann")
            wait_until(lambda: stored_responses(redis, "from-new") == 2, "Ann's page and its Vary marker in Redis")
            assert get(old, "/from-new", "Cookie: bob").body == b"bob"
