"""The object cache over in-memory tiers: purges and negative entries."""

import asyncio
from collections.abc import Callable

from agent.cache.objects.core.config import NamespaceConfig
from agent.cache.objects.core.record import NEGATIVE
from agent.cache.redis.interfaces import LOG_END, Purge, TierError
from tests.harness.objects.services import ObjectsRig, space

Make = Callable[..., ObjectsRig]


def test_tag_purge_reaches_unnotified_agents(make: Make) -> None:
    rig = make()
    a, b = rig.agent("a"), rig.agent("b")
    rig.put(a, b"k1", b"v", tags=(b"t",))
    rig.put(a, b"k2", b"v", tags=(b"u",))
    assert rig.run(a.purge(space(rig), b"t")) == (1, "")
    assert rig.get(a, b"k1") == ("miss", None) and rig.get(b, b"k1") == ("miss", None)
    assert rig.get(b, b"k2") == ("l2", b"v")
    rig.put(a, b"k1", b"new", tags=(b"t",))
    assert rig.get(b, b"k1") == ("l2", b"new")
    assert rig.run(a.purge(space(rig))) == (2, "")
    assert rig.get(a, b"k1") == rig.get(rig.agent("c"), b"k2") == ("miss", None)
    told: list[tuple[str, str, int]] = []
    a.on_purged = lambda *said: told.append(said)
    rig.run(a.purge(space(rig), b"u"))
    assert told[0][:2] == ("n", "u")
    b.store.purge(space(rig, "b"), b"u", told[0][2] + (5000 << 16))  # from an agent whose clock is ahead
    rig.put(b, b"k3", b"v", tags=(b"u",))
    assert rig.get(b, b"k3") == ("l1", b"v")  # it was written after the purge


def test_polling_finds_an_unannounced_purge(make: Make) -> None:
    rig = make(l3=False, default=NamespaceConfig(coherence="ttl"))
    a, b = rig.agent("a"), rig.agent("b")
    for key in (b"k1", b"k2"):
        rig.put(a, key, b"v", tags=(b"t", key))
        assert [rig.get(b, key)[0] for _ in range(2)] == ["l2", "l1"]
    rig.run(a.purge(space(rig), b"k1"))
    rig.l2["eu"].failing = "timeout"
    rig.follow_purges(b)
    assert rig.get(b, b"k1")[0] == "l1"  # not polled yet
    rig.l2["eu"].failing = None
    rig.follow_purges(b)
    assert rig.get(b, b"k1")[0] == "miss" and rig.get(b, b"k2")[0] == "l1"
    rig.run(a.purge(space(rig)))
    rig.follow_purges(b)
    assert rig.get(b, b"k2")[0] == "miss"


def test_purge_is_retried_when_the_tier_recovers(make: Make) -> None:
    rig = make(default=NamespaceConfig(coherence="ttl"))
    a = rig.agent("a")
    for key in (b"k1", b"k2"):
        rig.put(a, key, b"v", tags=(key,))
    tier = rig.l2["eu"]
    tier.failing = "timeout"
    assert rig.run(a.purge(space(rig), b"k1")) == (1, "l2 timeout")
    rig.run(a.purges.writers["l2"].flush())
    tier.failing = None
    rig.run(a.purges.writers["l2"].flush())
    assert rig.get(rig.agent("b"), b"k1") == ("miss", None) and rig.get(rig.agent("b"), b"k2") == ("l2", b"v")


def test_purge_is_resent_after_tier_data_loss(make: Make) -> None:
    rig = make(l3=False, default=NamespaceConfig(coherence="ttl"))
    a, tier = rig.agent("a"), rig.l2["eu"]
    for key in (b"k1", b"k2"):
        rig.put(a, key, b"v", tags=(key,))
    rig.run(a.purge(space(rig), b"k1"))
    rig.follow_purges(a)
    tier.forget_purges()
    rig.follow_purges(a)
    rig.run(a.purges.drain(5))
    assert rig.get(rig.agent("b"), b"k1") == ("miss", None) and rig.get(rig.agent("b"), b"k2") == ("l2", b"v")


def test_reads_do_not_wait_for_the_recheck_of_l1_after_a_gap(make: Make) -> None:
    rig = make(l3=False, default=NamespaceConfig(coherence="ttl"))
    a, b, tier = rig.agent("a"), rig.agent("b"), rig.l2["eu"]
    namespace = space(rig, "b")
    for key in (b"held", b"kept", b"purged", b"valid"):
        rig.put(a, key, b"v", tags=(key,))
    assert rig.get(b, b"held")[0] == rig.get(b, b"kept")[0] == "l2"
    stamp = a.writer.stamp()
    rig.run(tier.append_purges("n", [Purge("held", stamp), Purge("purged", stamp)], 60_000))
    read_purges, last_purges = tier.read_purges, tier.last_purges
    may_answer = asyncio.Event()
    failures = [TierError("timeout")]

    async def skip_entries(name, position):
        tier.read_purges = read_purges
        return await read_purges(name, LOG_END)

    async def hold_the_recheck(name, tags):
        if "kept" in tags:
            await may_answer.wait()
            if failures:
                raise failures.pop()
        return await last_purges(name, tags)

    tier.read_purges, tier.last_purges = skip_entries, hold_the_recheck
    b.purges.horizon_s = -1.0  # so that each read from the tier reads the log first
    confirmed_at = namespace.purges_read_at = float("-inf")
    assert rig.run(asyncio.wait_for(b.get(namespace, b"valid"), 30)).layer == "l2"
    assert rig.get(b, b"purged")[0] == "miss"
    assert namespace.purges_read_at == confirmed_at

    may_answer.set()
    for _ in range(10):  # the first attempt fails
        rig.follow_purges(b)
    assert not failures and namespace.purges_read_at > confirmed_at
    assert rig.get(b, b"held")[0] == "miss" and rig.get(b, b"kept")[0] == "l1"


def test_negative_entry_lasts_for_its_ttl(make: Make) -> None:
    rig = make(default=NamespaceConfig(negative=3, stale=100))
    a, b = rig.agent("a"), rig.agent("b")
    rig.put(a, b"k", b"", flags=NEGATIVE)
    answer = rig.run(b.get(space(rig, "b"), b"k"))
    assert answer.layer == "l2" and answer.record is not None and answer.record.negative and not answer.found
    assert rig.get(b, b"k") == ("l1", None)
    rig.now += 4
    assert rig.get(b, b"k") == ("miss", None)
