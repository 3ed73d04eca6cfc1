"""The sync and async object clients against the API, including agent and loader failures."""

import asyncio
import threading
from collections.abc import Callable, Iterator
from typing import Any

import pytest

from agent.cache.objects.core.config import NamespaceConfig
from agent.cache.redis.interfaces import Key
from pilotfish import (
    MSGPACK,
    OCTETS,
    TEXT,
    AgentUnreachable,
    AsyncSidecar,
    CompareFailed,
    InvalidRequest,
    NotConfigured,
    Sidecar,
    TooLarge,
)
from tests.harness.objects.api import ObjectsThread
from tests.harness.redis.memory_tier import MemoryTier
from tests.harness.state.sidecar import LossyRelay, StateThread, run
from tests.harness.wait import wait_until


@pytest.fixture(scope="module")
def api() -> Iterator[ObjectsThread]:
    spaces = {"stale": NamespaceConfig(ttl=0, stale=60, negative=30), "n": NamespaceConfig(negative=30)}
    with ObjectsThread(namespaces=spaces, strict=True, value_bytes_max=10_000) as made:
        yield made


@pytest.fixture
def sidecar(api: ObjectsThread) -> Iterator[Sidecar]:
    with Sidecar(api.address, timeout_s=10) as made:
        yield made


def test_every_codec_round_trips(sidecar: Sidecar) -> None:
    for codec, value in ((OCTETS, b"\0\xff"), (TEXT, "fräulein"), (MSGPACK, {"x": [1, b"\0"]})):
        space: Any = sidecar.objects.namespace("n", codec)
        space.put(f"codec {codec.content_type}/../%", value)
        found = space.get(f"codec {codec.content_type}/../%")
        assert found is not None and found.value == value and found.layer == "l1" and found.age_s < 5
    space = sidecar.objects.namespace("n")
    put = space.put("json", {"name": "Ada"}, ttl_s=60, tags=["users"])
    found = space.get("json", seen=put.version)
    assert found is not None and found.value == {"name": "Ada"} and found.version == put.version and put.stored == ("l1", "l2")
    space.delete("json")
    assert space.get("json") is None


def test_read_your_writes_and_monotonic_reads(api: ObjectsThread, sidecar: Sidecar) -> None:
    space = sidecar.objects.namespace("n")
    tier = api.tiers[0]
    assert isinstance(tier, MemoryTier)
    space.put("mine", 1)
    old = api.run(tier.get(Key("n", b"mine")))
    assert old is not None
    space.put("mine", 2)
    tier.set_raw(Key("n", b"mine"), old)  # the tier has lost the newer one, and so has the agent
    api.do(lambda: api.service.invalidate("n", b"mine"))
    assert not space.get_many(["mine"])
    assert space.get("mine") is None
    with Sidecar(api.address, timeout_s=10) as other:
        found = other.objects.namespace("n").get("mine")
        assert found is not None and found.value == 1  # a client that has seen no newer version may read it
    assert [space.get_or_load("mine", lambda value=value: value) for value in (3, 4)] == [3, 3]


def test_compare_and_set(sidecar: Sidecar) -> None:
    space = sidecar.objects.namespace("n")
    first = space.put("cas", 1, if_absent=True)
    with pytest.raises(CompareFailed) as failed:
        space.put("cas", 2, if_absent=True)
    assert failed.value.version == first.version
    second = space.put("cas", 2, if_version=first.version)
    with pytest.raises(CompareFailed) as failed:
        space.put("cas", 3, if_version=first.version)
    assert failed.value.version == second.version


def test_a_conditional_put_whose_answer_is_lost_is_done_once(api: ObjectsThread) -> None:
    with LossyRelay(api.address) as lossy, Sidecar(lossy.address, timeout_s=10) as sidecar:
        lossy.lose_answers = 1
        sidecar.objects.namespace("n").put("lossy", 1, if_absent=True)
        assert lossy.lost == 1


def test_batch_operations(sidecar: Sidecar) -> None:
    space = sidecar.objects.namespace("n")
    done = space.put_many({f"many {number}": number for number in range(300)}, tags=["many"])
    assert len(done) == 300
    found = space.get_many([*(f"many {number}" for number in range(300)), "none"])
    assert {key: each.value for key, each in found.items()} == {b"many %d" % number: number for number in range(300)}
    space.delete_many(["many 0", "many 1"])
    assert len(space.get_many([f"many {number}" for number in range(10)])) == 8
    assert space.purge("many") == 298
    assert not space.get_many([f"many {number}" for number in range(10)])
    packed = sidecar.objects.namespace("n", MSGPACK)
    packed.put_many({b"\xff": {"x": b"\0\xff"}})
    assert packed.get_many([b"\xff"])[b"\xff"].value == {"x": b"\0\xff"}
    with pytest.raises(ValueError, match="tag"):
        space.purge()


def test_oversized_batch_gets_are_split(sidecar: Sidecar, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("agent.cache.objects.api.BATCH_BYTES_MAX", 100)
    space = sidecar.objects.namespace("n", OCTETS)
    space.put_many({f"part {number}": bytes(60) for number in range(5)})
    assert len(space.get_many([f"part {number}" for number in range(5)])) == 5


def test_oversized_batch_puts_are_split() -> None:
    with ObjectsThread() as api, Sidecar(api.address, timeout_s=10) as sidecar:
        space = sidecar.objects.namespace("n", OCTETS)
        values = {b"%d" % number: bytes([number]) * 300_000 for number in range(20)}
        values[b"as JSON six times as much"] = bytes(1_000_000)
        assert space.put_many(values).keys() == values.keys()
        assert {key: found.value for key, found in space.get_many(values).items()} == values


def test_missing_object_is_loaded_once(api: ObjectsThread) -> None:
    loads = []

    async def load() -> int:
        loads.append(1)
        await asyncio.sleep(0)
        return 42

    async def both() -> None:
        async with AsyncSidecar(api.address) as one, AsyncSidecar(api.address) as other:
            spaces = [sidecar.objects.namespace("n") for sidecar in (one, other)]
            found = await asyncio.gather(*(spaces[number % 2].get_or_load("load", load, ttl_s=60) for number in range(40)))
            assert found == [42] * 40 and len(loads) == 1

    run(both)


def test_sync_client_from_threads(sidecar: Sidecar) -> None:
    space = sidecar.objects.namespace("n")
    loads: list[str] = []
    found: list[Any] = []

    def load() -> str:
        loads.append(threading.current_thread().name)
        return "value"

    threads = [threading.Thread(target=lambda: found.append(space.get_or_load("threads", load)), name=f"t{number}") for number in range(8)]
    for each in threads:
        each.start()
    for each in threads:
        each.join(60)
    assert found == ["value"] * 8
    assert len(loads) == 1 and loads[0].startswith("t")  # in the caller's thread


def test_stale_value_is_returned_and_reloaded_in_background(sidecar: Sidecar) -> None:
    space = sidecar.objects.namespace("stale")
    space.put("k", "old")
    assert space.get_or_load("k", lambda: "new", ttl_s=60) == "old"

    def is_new() -> bool:
        found = space.get("k")
        return found is not None and found.value == "new"

    wait_until(is_new, "the new value")


def test_fresh_loads_instead_of_returning_a_stale_value(sidecar: Sidecar) -> None:
    space = sidecar.objects.namespace("stale")
    space.put("refused", "old")
    assert space.get_or_load("refused", lambda: "new", ttl_s=600, fresh=True) == "new"
    assert space.get_or_load("refused", lambda: "loaded twice", fresh=True) == "new"


def test_a_loader_that_fails_lets_the_next_try(sidecar: Sidecar, api: ObjectsThread) -> None:
    space = sidecar.objects.namespace("n")

    def fails() -> str:
        raise KeyError("no such row")

    with pytest.raises(KeyError):
        space.get_or_load("fails", fails)
    assert space.get_or_load("fails", lambda: "then", wait_s=0.1) == "then"
    assert api.service.stats.fills > 0


def test_uncacheable_value_is_returned_and_releases_waiters(sidecar: Sidecar, api: ObjectsThread) -> None:
    space = sidecar.objects.namespace("n")
    assert space.get_or_load("huge", lambda: "x" * 20_000) == "x" * 20_000
    with pytest.raises(TypeError, match="serializable"):
        space.get_or_load("odd", lambda: {1, 2})
    for key in ("huge", "odd"):
        assert api.ask("GET", f"/v1/objects/n/{key}?lease=1s&wait=0").header("pilotfish-fill"), key


def test_value_of_another_codec_is_reloaded(sidecar: Sidecar) -> None:
    sidecar.objects.namespace("n", OCTETS).put("codec", b"\x81\xa1a\x01")
    space = sidecar.objects.namespace("n")
    assert space.get_or_load("codec", lambda: {"a": 1}) == {"a": 1}
    assert space.get_or_load("codec", lambda: "not asked again") == {"a": 1}


def test_negative_load_result_is_cached(sidecar: Sidecar) -> None:
    space = sidecar.objects.namespace("n")
    assert space.get_or_load("nobody", lambda: None) is None
    assert space.get_or_load("nobody", lambda: "asked again") is None
    assert space.get("nobody") is None


def test_timed_out_waiter_loads_for_itself(sidecar: Sidecar, api: ObjectsThread) -> None:
    space = sidecar.objects.namespace("n")
    api.ask("GET", "/v1/objects/n/slow?lease=60s")
    assert space.get_or_load("slow", lambda: "own", wait_s=0.05) == "own"
    assert space.get("slow") is None  # this caller did not hold the fill lease


def test_without_an_agent_the_loader_answers() -> None:
    with Sidecar("127.0.0.1:1") as sidecar:
        space = sidecar.objects.namespace("n")
        assert space.get_or_load("k", lambda: "loaded") == "loaded"
        with pytest.raises(AgentUnreachable):
            space.get("k", timeout_s=0.2)


def test_usage_errors_are_reported(sidecar: Sidecar) -> None:
    space = sidecar.objects.namespace("n")
    with pytest.raises(TooLarge):
        space.put("k", "x" * 20_000)
    with pytest.raises(InvalidRequest, match="tags"):
        space.put("k", "x", tags=[str(number) for number in range(40)])
    with pytest.raises(TypeError, match="'users', expected a list"):
        space.put("k", "x", tags="users")
    number: Any = 7
    for mistake in (
        lambda: space.put(number, "x"),
        lambda: sidecar.objects.namespace("n", OCTETS).put("k", number),
        lambda: space.get_many("k"),
        lambda: space.delete_many(b"k"),  # type: ignore[arg-type]
    ):
        with pytest.raises(TypeError, match=r"found int|'int'|expected a list"):
            mistake()
    with pytest.raises(ValueError, match="without commas"):
        space.get_or_load("k", lambda: "x", tags=["users,eu"])
    with pytest.raises(NotConfigured, match=r"objects\.namespaces"):
        sidecar.objects.namespace("other").get("k")
    with StateThread() as state, Sidecar(state.address) as without, pytest.raises(NotConfigured, match="objects:"):
        without.objects.namespace("n").get("k")


def test_missing_consensus_is_an_error_not_a_miss(sidecar: Sidecar) -> None:
    asking: list[Callable[[], object]] = [
        lambda: sidecar.kv.get("k"),
        lambda: sidecar.kv.put("k", "v"),
        lambda: sidecar.lock("k").holder(),
        lambda: sidecar.election("k").leader(),
        lambda: sidecar.leases.get(7),
        sidecar.status,
    ]
    for ask in asking:
        with pytest.raises(NotConfigured, match="consensus:"):
            ask()


def test_tier_failure_is_reported_without_failing_the_put(sidecar: Sidecar, api: ObjectsThread) -> None:
    tier = api.tiers[0]
    assert isinstance(tier, MemoryTier)
    tier.failing = "timeout"
    try:
        put = sidecar.objects.namespace("n").put("degraded", 1)
        assert put.degraded == "l2 timeout" and put.stored == ("l1",)
    finally:
        tier.failing = None
    assert sidecar.objects.status()["namespaces"]["n"]["entries"] > 0
