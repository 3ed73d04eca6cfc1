"""The coordinator's storage contract, for every backend."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import asynccontextmanager
from typing import Any

import pytest

from agent.fleet.coordinator.store.interfaces import COMMIT_KEYS_MAX, VALUE_BYTES_MAX, Conflict, Store, TermOver, TooLarge
from tests.harness.coordinator.store import BACKENDS, Backend

WAIT_S = 60


@pytest.fixture(scope="module", params=BACKENDS, ids=lambda backend: backend.name)
def running(request: pytest.FixtureRequest) -> Iterator[Backend]:
    with request.param() as backend:
        yield backend


@pytest.fixture
def backend(running: Backend) -> Backend:
    running.fresh()
    return running


def run(test: Callable[[], Awaitable[None]]) -> None:
    asyncio.run(asyncio.wait_for(test(), 120))


@asynccontextmanager
async def opened(backend: Backend, count: int = 1) -> AsyncIterator[Any]:
    """One replica's view of the store, or several."""
    stores = [backend.store() for _ in range(count)]
    try:
        yield stores[0] if count == 1 else stores
    finally:
        for store in stores:
            await store.close()


def test_committed_keys_are_read_and_listed_in_order(backend: Backend) -> None:
    async def test() -> None:
        async with opened(backend, 2) as (store, other):
            assert await store.get("a/1") is None
            before = await store.commit({"a/2": b"two", "a/10": b"\x00\xff", "b": b""})
            after = await store.commit({"a/1": b"one"}, ["b", "never"])
            assert after > before
            entry = await other.get("a/1")
            assert entry is not None and (entry.key, entry.value, entry.revision) == ("a/1", b"one", after)
            entries, revision = await other.list("a/")
            assert [(entry.key, entry.value, entry.revision) for entry in entries] == [
                ("a/1", b"one", after),
                ("a/10", b"\x00\xff", before),
                ("a/2", b"two", before),
            ]
            assert revision >= after
            assert await other.get("b") is None

    run(test)


def test_long_lists_are_complete(backend: Backend) -> None:
    async def test() -> None:
        async with opened(backend) as store:
            keys = [f"many/{number:04}" for number in range(1100)]
            for start in range(0, len(keys), COMMIT_KEYS_MAX):
                await store.commit(dict.fromkeys(keys[start : start + COMMIT_KEYS_MAX], b"x" * 2000))
            entries, _ = await store.list("many/")
            assert [entry.key for entry in entries] == keys

    run(test)


def test_failed_precondition_is_named_and_changes_nothing(backend: Backend) -> None:
    async def test() -> None:
        async with opened(backend) as store:
            first = await store.commit({"x": b"1", "y": b"1"}, expect={"x": 0, "y": 0})
            with pytest.raises(Conflict) as told:
                await store.commit({"x": b"2", "z": b"2"}, ["y"], expect={"x": first, "y": first - 1, "gone": 7})
            assert told.value.found == {"y": first, "gone": 0}
            assert [entry.value for entry in (await store.list(""))[0]] == [b"1", b"1"]
            await store.commit({"x": b"2"}, ["y"], expect={"x": first, "y": first, "z": 0})
            assert [(entry.key, entry.value) for entry in (await store.list(""))[0]] == [("x", b"2")]

    run(test)


def test_one_conflicting_writer_wins_each_round(backend: Backend) -> None:
    async def test() -> None:
        async with opened(backend, 4) as stores:
            await stores[0].commit({"sum": b"0"})

            async def add(store: Store) -> None:
                done = 0
                while done < 10:
                    entry = await store.get("sum")
                    assert entry is not None
                    try:
                        await store.commit({"sum": b"%d" % (int(entry.value) + 1)}, expect={"sum": entry.revision})
                        done += 1
                    except Conflict:
                        await asyncio.sleep(0.001)

            await asyncio.gather(*(add(store) for store in stores))
            entry = await stores[1].get("sum")
            assert entry is not None and entry.value == b"40"

    run(test)


def test_limits_are_checked_before_commit(backend: Backend) -> None:
    async def test() -> None:
        async with opened(backend) as store:
            for puts in ({"big": b"x" * (VALUE_BYTES_MAX + 1)}, {"": b""}, {f"k{n}": b"" for n in range(COMMIT_KEYS_MAX + 1)}):
                with pytest.raises(TooLarge):
                    await store.commit(puts)
            with pytest.raises(ValueError, match="both"):
                await store.commit({"a": b""}, ["a"])
            await store.commit({"big1": b"x" * VALUE_BYTES_MAX, "big2": b"x" * (VALUE_BYTES_MAX - 100)})
            half = [f"k{number}" for number in range(COMMIT_KEYS_MAX // 2)]
            await store.commit(dict.fromkeys(half, b""), expect=dict.fromkeys(half, 0))
            assert len((await store.list("k"))[0]) == len(half)

    run(test)


def test_next_leader_has_a_greater_token(backend: Backend) -> None:
    async def test() -> None:
        async with opened(backend, 2) as (store, other):
            assert await store.leader("chief") == ("", 0)
            term = await store.campaign("chief", "one")
            assert await other.leader("chief") == ("one", term.number) and not term.lost.is_set()
            waiting = asyncio.create_task(other.campaign("chief", "two"))
            beside = await other.campaign("another", "two")
            await store.commit({"a": b"1"}, term=term)
            assert not waiting.done()
            await term.resign()
            assert term.lost.is_set()
            async with asyncio.timeout(WAIT_S):
                second = await waiting
            assert second.number > term.number and await store.leader("chief") == ("two", second.number)
            with pytest.raises(TermOver):
                await store.commit({"a": b"late"}, term=term)
            await other.commit({"a": b"2"}, term=second)
            await other.commit({"b": b"2"}, expect={"b": 0}, term=beside)
            entry = await store.get("a")
            assert entry is not None and entry.value == b"2"

    run(test)


def test_a_candidate_that_withdrew_never_leads(backend: Backend) -> None:
    async def test() -> None:
        async with opened(backend, 3) as (store, second, third):
            term = await store.campaign("chief", "one")
            withdrawn = asyncio.create_task(second.campaign("chief", "two"))
            await asyncio.sleep(0.05)
            withdrawn.cancel()
            await asyncio.gather(withdrawn, return_exceptions=True)
            await term.resign()
            async with asyncio.timeout(WAIT_S):
                await third.campaign("chief", "three")
            assert (await store.leader("chief"))[0] == "three"

    run(test)
