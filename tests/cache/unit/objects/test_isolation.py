"""Objects that 0.9 has stored under plain names, as the agents of two Kubernetes namespaces see them."""

import asyncio

import pytest

from agent.cache.objects.core.origin import is_foreign, new_origin
from agent.cache.objects.interfaces import Refused
from agent.cache.objects.isolation import Isolation
from agent.cache.objects.request_options import parse_path
from agent.cache.objects.service import ObjectService
from agent.cache.redis.interfaces import ABSENT
from tests.harness.objects.services import ObjectsRig, PutRequest

DAY_S = 86_400
TOMBSTONE_EXPIRED_S = 700


class Pod:
    """A newly started agent, whose L1 is empty."""

    def __init__(self, rig, kubernetes_namespace="prod"):
        agent_id = f"web-{len(rig.agents)}.{kubernetes_namespace}"
        origin = new_origin(agent_id, kubernetes_namespace)

        async def start():
            return ObjectService(rig.config, rig.tiers("eu"), "eu", origin, lambda: rig.now, kubernetes_namespace)

        self.rig = rig
        self.service = rig.agents[agent_id] = rig.run(start())
        self.isolation = Isolation(self.service, agent_id)
        self.namespace = parse_path(self.service, b"n").namespace

    def read(self, **settings):
        options = parse_path(self.service, b"n/k")
        for name, value in settings.items():
            setattr(options, name, value)
        return self.rig.run(self.isolation.get(options))

    def value(self):
        result = self.read()
        return result.record.payload if result.found else None

    def put(self, value, **settings):
        return self.rig.run(self.isolation.put(self.namespace, b"k", PutRequest(value, **settings)))

    def delete(self):
        self.rig.run(self.isolation.delete(self.namespace, b"k"))

    def purge(self, tag=b""):
        self.rig.run(self.isolation.purge(self.namespace, tag))


@pytest.fixture
def rig():
    rig = ObjectsRig()
    yield rig
    rig.close()


@pytest.fixture
def old_version(rig):
    version = rig.put(rig.agent("old.prod"), b"k", b"old", ttl_s=DAY_S, stale_s=DAY_S, tags=(b"t",)).version
    rig.now += 1
    return version


REMOVALS = {
    "delete": Pod.delete,
    "purge": Pod.purge,
    "tag": lambda pod: pod.purge(b"t"),
    "replace": lambda pod: pod.put(b"brief", ttl_s=1),
}


@pytest.mark.parametrize("removal", REMOVALS)
@pytest.mark.parametrize("is_redis_down", [False, True])
def test_a_removed_object_never_returns(rig, old_version, removal, is_redis_down):
    pod = Pod(rig)
    for tier in rig.tiers("eu"):
        tier.failing = "timeout" if is_redis_down else None
    REMOVALS[removal](pod)
    for tier in rig.tiers("eu"):
        tier.failing = None
    assert rig.run(pod.service.drain(10)) == 0
    rig.now += TOMBSTONE_EXPIRED_S
    assert pod.value() is Pod(rig).value() is None


@pytest.mark.parametrize("removal", REMOVALS)
def test_another_namespace_leaves_it_alone(rig, old_version, removal):
    staging = Pod(rig, "staging")
    assert staging.value() is None
    assert staging.isolation.peek_plain(staging.namespace.plain, b"k", None) is None
    REMOVALS[removal](staging)
    assert Pod(rig).value() == b"old"


def test_a_purge_reaches_other_agents_copies(rig, old_version):
    reader = Pod(rig)
    assert reader.value() == b"old"
    assert reader.isolation.peek_plain(reader.namespace.plain, b"k", None) is not None
    Pod(rig).purge(b"t")
    rig.follow_purges(reader.service)
    assert reader.value() is None


def test_conditional_puts_compare_with_it(rig, old_version):
    with pytest.raises(Refused, match="expected version"):
        Pod(rig).put(b"new", expect=ABSENT)
    Pod(rig, "staging").put(b"staging", expect=ABSENT)
    Pod(rig).put(b"new", expect=old_version)
    with pytest.raises(Refused, match="expected version"):
        Pod(rig).put(b"newer", expect=old_version)
    assert (Pod(rig).value(), Pod(rig, "staging").value()) == (b"new", b"staging")


def test_it_is_loaded_again_only_when_stale(rig, old_version):
    pod = Pod(rig)
    fresh = pod.read(leases=True)
    assert (fresh.record.payload, fresh.token) == (b"old", 0)
    rig.l2["eu"].failing = rig.l3.failing = "timeout"
    assert not pod.read(leases=True).degraded
    rig.l2["eu"].failing = rig.l3.failing = None
    rig.now += DAY_S
    stale = pod.read(leases=True)
    assert stale.record.payload == b"old"
    pod.put(b"loaded", token=stale.token, ttl_s=1)
    assert Pod(rig).value() == b"loaded"
    rig.now += TOMBSTONE_EXPIRED_S
    assert Pod(rig).value() is None


def test_a_conditional_put_invalidates_its_load(rig, old_version):
    loader = Pod(rig)
    rig.now += DAY_S
    token = loader.read(leases=True).token
    rig.now += 1
    Pod(rig).put(b"new", expect=old_version)
    with pytest.raises(Refused, match="concurrent write"):
        loader.put(b"loaded", token=token)
    assert Pod(rig).value() == b"new"


def test_requests_wait_for_silent_seeds_only_once(rig, old_version, monkeypatch):
    monkeypatch.setattr("agent.cache.objects.isolation.JOIN_WAIT_S", 0.1)
    pod = Pod(rig)
    pod.service.conditional_puts.has_joined = lambda: False
    assert pod.value() == b"old"
    began = pod.service.loop.time()
    pod.put(b"new")
    assert pod.value() == b"new"
    assert pod.service.loop.time() - began < 1


def test_concurrent_loaders_all_get_it(rig, old_version):
    pod = Pod(rig)
    options = parse_path(pod.service, b"n/k")
    options.leases = True

    async def read_together():
        return await asyncio.gather(*(pod.isolation.get(options) for _ in range(20)))

    assert {(result.record.payload, result.token) for result in rig.run(read_together())} == {(b"old", 0)}


def test_batches_read_and_replace_it(rig, old_version):
    pod = Pod(rig)
    found = rig.run(pod.isolation.get_many(pod.namespace, [b"k", b"none"]))
    assert [result.found for result in found.values()] == [True, False]
    rig.run(pod.isolation.put_many(pod.namespace, [(b"k", PutRequest(b"brief", ttl_s=1))]))
    rig.now += TOMBSTONE_EXPIRED_S
    assert Pod(rig).value() is None


def test_writes_use_the_plain_name_beside_an_old_agent(rig):
    pod = Pod(rig)
    pod.put(b"before", ttl_s=DAY_S)
    pod.isolation.has_old_agent = lambda: True
    assert pod.value() == b"before"
    pod.put(b"during")
    assert rig.get(rig.agent("old.prod"), b"k")[1] == Pod(rig).value() == b"during"


def beside_an_old_agent(rig, kubernetes_namespace):
    pod = Pod(rig, kubernetes_namespace)
    pod.isolation.has_old_agent = lambda: True
    return pod


@pytest.mark.parametrize("is_stale", [False, True])
def test_namespaces_stay_apart_beside_an_old_agent(rig, old_version, is_stale):
    rig.now += DAY_S * is_stale
    prod, staging = (beside_an_old_agent(rig, name) for name in ("prod", "staging"))
    miss = staging.read(leases=True)
    assert not miss.found
    assert prod.read(leases=True, refresh=True).token
    staging.put(b"loaded", token=miss.token)
    assert (prod.value(), staging.value()) == (b"old", b"loaded")
    assert rig.run(staging.isolation.get_many(staging.namespace, [b"k"]))[b"k"].record.payload == b"loaded"
    staging.delete()
    assert (prod.value(), staging.value()) == (b"old", None)
    staging.put(b"staging", expect=ABSENT)
    assert (Pod(rig).value(), Pod(rig, "staging").value()) == (b"old", b"staging")


def test_the_first_write_waits_for_the_tiers_clients(rig):
    pod = Pod(rig)
    reply_at = pod.service.loop.time() + 0.1
    pod.isolation.has_asked_tiers = pod.isolation.has_old_agent = lambda: pod.service.loop.time() >= reply_at
    pod.put(b"first")
    assert rig.get(rig.agent("old.prod"), b"k")[1] == b"first"


@pytest.mark.parametrize(
    ("origin", "own_id", "expected"),
    [
        ("web-1.staging.0a0b0c0d", "web-2.prod", True),
        ("web-1.prod.0a0b0c0d", "web-2.prod", False),
        ("web-1.0a0b0c0d", "web-2.prod", False),
        ("web-1.example.com.0a0b0c0d", "web-2.example.com", False),
        ("w" * 45 + ".pr.0a0b0c0d", "web-2.prod", False),
        ("w" * 45 + ".st.0a0b0c0d", "web-2.prod", True),
        (new_origin("w" * 100, "staging"), "web", True),
        (new_origin("w" * 100, "prod"), "web", False),
        (new_origin("vm", ""), "web", True),
    ],
    ids=range(9),
)
def test_only_evident_writers_are_foreign(origin, own_id, expected):
    assert is_foreign(origin, own_id, "prod") is expected
