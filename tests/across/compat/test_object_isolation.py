"""Kubernetes namespaces get their own objects, and keep those of the last release. Run by `make compat`."""

import time
from contextlib import ExitStack
from functools import partial

import pytest

from tests.across.compat.builds import CURRENT, Agent
from tests.harness.cluster.mesh import clustered
from tests.harness.cluster.serf import PORT
from tests.harness.net.addresses import loopback_address
from tests.harness.objects.agents import ObjectAgent
from tests.harness.objects.sites import WAN_PORT
from tests.harness.redis.servers import RedisServer
from tests.harness.shared_cache.agents import with_tiers
from tests.harness.wait import wait_until

pytestmark = pytest.mark.slow


class Pod(Agent, ObjectAgent):
    def value(self, key):
        return self.read(f"rows/{key}")[1]

    def delete(self, target):
        assert self.ask("DELETE", f"/v1/objects/{target}").status == 200

    def replace(self, key, version, value):
        return self.ask("PUT", f"/v1/objects/rows/{key}", value, f'If-Match: "{version}"').status


class Pods(ExitStack):
    """One cluster, whose agents share Redis or else their memory."""

    def __init__(self, has_redis):
        super().__init__()
        self.redis = self.enter_context(RedisServer()) if has_redis else None
        self.running = {}

    def start(self, build, agent_id):
        host = loopback_address()
        seeds = [f"{each}:{PORT}" for each in self.running.values() or [host]]
        cluster = {"preset": None, "peers": {"bind": f"{host}:0"}}
        config = clustered(agent_id, host, seeds, cluster=cluster, api={"listen": f"{host}:15030"}, objects={"default": {"ttl": "1h"}})
        if self.redis is not None:
            config["tiers"] = {"l2": {"nodes": [self.redis.address], "timeout": "5s"}}
        pod = self.enter_context(Pod(build, config, environ={"POD_NAMESPACE": agent_id.partition(".")[2]}))
        self.running[pod] = host
        self._wait_for_members()
        return with_tiers(pod) if self.redis is not None else pod

    def stop(self, pod):
        del self.running[pod]
        assert pod.stop() == 0
        self._wait_for_members()

    def _wait_for_members(self):
        def counts(pod):
            alive = sum(row["state"] == "alive" for row in pod.get("/cluster/members"))
            return {alive, pod.metric("pilotfish_peer_cache_members", space="objects")}

        wait_until(lambda: all(counts(pod) == {len(self.running)} for pod in self.running), "the members to agree", interval_s=0.1)


def upgrade_has_ended(redis):
    return redis.cli("GET", "pf:old") == "0" and time.time() * 1000 > int(redis.cli("GET", "pf:end"))


def wait_for(pod, key, value):
    wait_until(lambda: pod.value(key) == value, f"{key} to be {value}")


def test_agents_keep_the_plain_names_until_the_time_that_redis_has():
    with Pods(has_redis=True) as pods:
        pods.redis.cli("SET", "pf:end", str(int(time.time() + 3600) * 1000))
        pods.start(CURRENT, "a.prod").put("rows/early", b"1")
        wait_until(lambda: pods.redis.cli("EXISTS", "pf:o:rows:{early}") == 1, "the plain name")


@pytest.mark.parametrize("has_redis", [True, False], ids=["redis", "peers"])
def test_a_rolling_upgrade_keeps_objects_and_then_separates_them(release, has_redis):
    with Pods(has_redis) as pods:
        old = pods.start(release, "old.prod")
        versions = {key: old.put(f"rows/{key}?tags={key}", b"old")["version"] for key in ("kept", "deleted", "purged", "replaced", "cas")}
        new = pods.start(CURRENT, "a.prod")
        for writer, reader in ((old, new), (new, old)):
            for value in (b"1", b"2"):
                writer.put("rows/mixed", value)
                wait_for(reader, "mixed", value)
            writer.delete("rows/mixed")
            wait_for(reader, "mixed", None)
        pods.stop(old)
        if has_redis:
            wait_until(lambda: upgrade_has_ended(pods.redis), "the upgrade to end", interval_s=0.2)

        staging = pods.start(CURRENT, "a.staging")
        assert staging.value("kept") is None
        staging.delete("rows/kept")
        staging.delete("rows?all=true")
        staging.put("rows/kept", b"staging")
        for key in versions:
            wait_for(new, key, b"old")
        pods.stop(staging)

        new.delete("rows/deleted")
        new.delete("rows?tag=purged")
        new.put("rows/replaced?ttl=1ms", b"brief")
        if has_redis:
            assert [new.replace("cas", versions["cas"], b"new") for _ in range(2)] == [200, 412]
            pods.stop(new)
            pods.redis.cli("DEL", "pf:o:rows@prod:{deleted}")  # as when the tombstone expires
        later = pods.start(CURRENT, "b.prod")
        wait_for(later, "kept", b"old")
        assert [later.value(key) for key in ("deleted", "purged", "replaced")] == [None] * 3
        assert later.value("cas") == (b"new" if has_redis else b"old")


def unclustered(build, agent_id, **servers):
    config = {
        "agent": {"id": agent_id, "region": "eu" if build == CURRENT or "l3" not in servers else "us"},
        "api": {"listen": f"{loopback_address()}:15030"},
        "objects": {"default": {"ttl": "1h"}},
        "tiers": {name: {"nodes": [server.address], "timeout": "5s"} for name, server in servers.items()},
    }
    return Pod(build, config, environ={"POD_NAMESPACE": agent_id.partition(".")[2]})


def assert_coherent(old, new):
    """Each agent replaces, deletes and purges what the other has written."""
    for first, second in ((new, old), (old, new)):
        changes = (
            (b"2", partial(second.put, "rows/mixed", b"2")),
            (None, partial(second.delete, "rows/mixed")),
            (None, partial(second.delete, "rows?tag=t")),
        )
        for expected, change in changes:
            first.put("rows/mixed?tags=t", b"1")
            wait_for(second, "mixed", b"1")
            change()
            wait_for(first, "mixed", expected)


@pytest.mark.parametrize("shared", ["l2", "l3"])
def test_agents_that_share_only_redis_see_each_others_writes(release, shared):
    with ExitStack() as stack:
        redis = stack.enter_context(RedisServer())

        def start(build, agent_id):
            servers = {"l2": stack.enter_context(RedisServer()), "l3": redis} if shared == "l3" else {"l2": redis}
            return with_tiers(stack.enter_context(unclustered(build, agent_id, **servers)))

        old = start(release, "old.prod")
        new = start(CURRENT, "a.prod")
        assert_coherent(old, new)
        assert [pod.ask("PUT", "/v1/objects/rows/once", b"v", "If-None-Match: *").status for pod in (new, old)] == [200, 412]

        staging = start(CURRENT, "a.staging")
        assert staging.value("once") is None
        staging.put("rows/once", b"staging")
        assert (old.value("once"), new.value("once"), staging.value("once")) == (b"v", b"v", b"staging")

        def writes_its_own_name():
            new.put("rows/later", b"prod")
            return redis.cli("EXISTS", "pf:o:rows@prod:{later}") == 1

        assert old.stop() == 0
        wait_until(writes_its_own_name, "the upgrade to end", interval_s=0.2)
        assert (new.value("once"), staging.value("once"), staging.value("later")) == (b"v", b"staging", None)


@pytest.mark.parametrize("has_new_gateway", [False, True])
def test_linked_regions_see_each_others_invalidations(release, has_new_gateway):
    """The chart upgrades a region's gateways before its applications' agents."""
    gateways = {"eu": loopback_address(), "us": loopback_address()}
    with ExitStack() as stack:
        servers = {region: stack.enter_context(RedisServer()) for region in gateways}

        def start(build, agent_id, region, host):
            seeds = [f"{gateways[region]}:{PORT}"]
            config = clustered(agent_id, host, seeds, cluster={"preset": None}, api={"listen": f"{host}:15030"}, objects={})
            config["agent"]["region"] = region
            config["tiers"] = {"l2": {"nodes": [servers[region].address], "timeout": "5s"}}
            if host == gateways[region]:
                config["cluster"]["wan"] = {"bind": f"{host}:{WAN_PORT}", "seeds": [f"{each}:{WAN_PORT}" for each in gateways.values()]}
            return with_tiers(stack.enter_context(Pod(build, config, environ={"POD_NAMESPACE": agent_id.partition(".")[2]})))

        def writes_under(name):
            servers["eu"].cli("DEL", f"pf:o:{name}:{{probe}}")
            new.put("rows/probe", b"v")
            return servers["eu"].cli("EXISTS", f"pf:o:{name}:{{probe}}")

        start(CURRENT, "gateway-1.pilotfish", "eu", gateways["eu"])
        gateway = start(CURRENT if has_new_gateway else release, "gateway-2.pilotfish", "us", gateways["us"])
        old = start(release, "old.prod", "us", loopback_address())
        new = start(CURRENT, "a.prod", "eu", loopback_address())
        wait_until(lambda: writes_under("rows"), "the other region's release to be known", interval_s=0.2)
        for first, second in ((new, old), (old, new)):
            first.put("rows/mixed?ttl=1h", b"1")
            second.delete("rows/mixed")
            wait_for(first, "mixed", None)

        assert old.stop() == 0
        if not has_new_gateway:
            assert gateway.stop() == 0
        wait_until(lambda: writes_under("rows@prod"), "the upgrade to end", interval_s=0.2)
