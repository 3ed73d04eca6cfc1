"""Real agents of two Kubernetes namespaces share a Redis."""

import json

from tests.harness.objects.agents import ObjectAgent, settings
from tests.harness.redis.servers import RedisServer
from tests.harness.shared_cache.agents import with_tiers
from tests.harness.wait import wait_until

NAMESPACES = {"rows": {"quota": "1MiB"}, "common": {"isolated": False}}


def pod(redis, kubernetes_namespace):
    return ObjectAgent(settings(redis, "web", namespaces=NAMESPACES), environ={"POD_NAMESPACE": kubernetes_namespace})


def test_objects_stay_apart_unless_they_opt_out():
    with RedisServer() as redis, pod(redis, "prod") as prod, pod(redis, "staging") as staging, pod(redis, "") as outside:
        for agent in (prod, staging, outside):
            with_tiers(agent)
        outside.put("rows/first", b"outside")  # so that the pods look under the plain name
        prod.put("rows/k", b"prod")
        assert staging.read("rows/k")[1] is outside.read("rows/k")[1] is None
        assert staging.ask("PUT", "/v1/objects/rows/k", b"staging", "If-None-Match: *").status == 200
        for target in ("rows/k", "rows?all=true"):
            assert staging.ask("DELETE", f"/v1/objects/{target}").status == 200
        assert prod.read("rows/k")[1] == b"prod"
        assert prod.ask("GET", "/v1/objects/rows@staging/k").status == 400

        outside.put("rows/theirs", b"outside")
        assert prod.read("rows/theirs")[1] is None
        prod.put("rows/theirs", b"prod")
        assert outside.read("rows/theirs")[1] == b"outside"

        prod.put("common/k", b"prod")
        assert staging.read("common/k")[1] == outside.read("common/k")[1] == b"prod"


def test_users_see_their_own_names():
    with RedisServer() as redis, pod(redis, "prod") as prod:
        with_tiers(prod).put("rows/k", b"v")

        def hot():
            for _ in range(50):
                prod.read("rows/k")
            return json.loads(prod.ask("GET", "/v1/hot").body)["objects"]

        assert [row["namespace"] for row in wait_until(hot, "a listed object")] == ["rows"]
        namespaces = prod.status()["namespaces"]
        assert list(namespaces) == ["common", "rows"]
        assert namespaces["rows"]["entries"] == 1


def test_an_unused_plain_name_is_not_read():
    with RedisServer() as redis, pod(redis, "prod") as prod:
        with_tiers(prod)

        def gets_of_a_put():
            redis.cli("CONFIG", "RESETSTAT")
            prod.put("rows/k", b"v")
            return redis.info("commandstats")["cmdstat_get"].partition(",")[0]

        wait_until(lambda: gets_of_a_put() == "calls=2", "only the two tiers' put scripts to read")
        assert redis.cli("GET", "eu:u:{rows}") == "0"
