"""The SDK against the API: keys, their values, and watching them."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import pytest

from agent.consensus.machine.config import Limits
from pilotfish import (
    AsyncSidecar,
    Compacted,
    CompareFailed,
    InvalidRequest,
    LeaseLost,
    TooLarge,
    Written,
)
from tests.harness.state.sidecar import LossyRelay, StateThread, client, run
from tests.harness.wait import BOUND_S, until


async def is_gone(sidecar: AsyncSidecar, key: str) -> bool:
    return await sidecar.kv.get(key) is None


# -- kv


def test_binary_keys_and_values(state: StateThread) -> None:
    async def test() -> None:
        async with client(state) as sidecar:
            for key in (b"plain", b"a/b//c", b"..", b".", b"../x", b"\xff\x00?#%&=+ ", "schlüssel", b"%2F"):
                assert await sidecar.kv.get(key) is None
                written = await sidecar.kv.put(key, b"\x00\xfe" + (key if isinstance(key, bytes) else key.encode()))
                item = await sidecar.kv.get(key)
                assert item is not None and item.value[2:] == (key if isinstance(key, bytes) else key.encode())
                assert (item.mod_revision, item.version) == (written.revision, 1)
            page = await sidecar.kv.range("")
            assert [item.key for item in page.items] == sorted(item.key for item in page.items) and len(page.items) == 8
            found = [item async for item in sidecar.kv.scan(b"\xff")]
            assert [item.key for item in found] == [b"\xff\x00?#%&=+ "]
            assert await sidecar.kv.delete(b"..") and not await sidecar.kv.delete(b"..")
            assert await sidecar.kv.count("") == 7
            assert (await sidecar.kv.put("empty", "")).version == 1
            empty = await sidecar.kv.get("empty")
            assert empty is not None and empty.value == b""

    run(test)


def test_conditions(state: StateThread) -> None:
    async def test() -> None:
        async with client(state) as sidecar:
            kv = sidecar.kv
            first = await kv.put("a", "1", if_absent=True)
            with pytest.raises(CompareFailed) as failed:
                await kv.put("a", "2", if_absent=True)
            assert failed.value.current is not None and failed.value.current.text == "1"
            with pytest.raises(CompareFailed) as failed:
                await kv.put("b", "2", if_revision=77)
            assert failed.value.current is None
            second = await kv.put("a", "2", if_revision=first.revision)
            assert second == Written(second.revision, 2) and second.revision > first.revision
            assert await kv.cas("a", "3", expect="1") is None
            assert await kv.cas("a", b"\xff", expect="2") is not None
            assert await kv.cas("a", "4", expect=b"\xff") is not None
            assert await kv.cas("c", "1", expect=None) is not None
            assert await kv.cas("c", "1", expect=None) is None
            with pytest.raises(CompareFailed):
                await kv.delete("c", if_version=9)
            assert await kv.delete("c", if_version=1)
            done = await kv.txn([{"key": "a", "value": "4"}], [{"put": {"key": "x", "value": "y"}}], [])
            assert done["succeeded"] is True

    run(test)


def test_pages_and_ranges(state: StateThread) -> None:
    async def test() -> None:
        async with client(state) as sidecar:
            for number in range(25):
                await sidecar.kv.put(f"n/{number:02}", str(number))
            page = await sidecar.kv.range("n/", limit=10)
            assert len(page.items) == 10 and page.next is not None
            rest = await sidecar.kv.range("n/", limit=100, after=page.next, keys_only=True)
            assert rest.items[0].key == b"n/10" and rest.next is None and rest.items[0].value == b""
            between = await sidecar.kv.range(start="n/03", end="n/05")
            assert [item.text for item in between.items] == ["3", "4"]
            assert await sidecar.kv.count(start="n/20") == 5
            with pytest.raises(ValueError, match="one or the other"):
                await sidecar.kv.range("n", start="a")
            with pytest.raises(ValueError, match="found no range"):
                await sidecar.kv.delete_range()
            assert await sidecar.kv.delete_range("n/1") == 10
            assert await sidecar.kv.count("n/") == 15
            for consistency in ("lease", "stale"):
                assert (await sidecar.kv.get("n/00", consistency=consistency, max_staleness_s=None)) is not None

    run(test)


def test_keys_with_ttl_or_lease(state: StateThread) -> None:
    async def test() -> None:
        async with client(state) as sidecar:
            await sidecar.kv.put("brief", "1", ttl_s=0.5)
            async with await sidecar.leases.grant(30) as lease:
                await sidecar.kv.put("mine", "1", lease=lease.id)
                info = await sidecar.leases.get(lease.id)
                assert info is not None and info.keys == (b"mine",) and 0 < info.left_s <= 30
                assert lease.id in [row.id for row in await sidecar.leases.list()]
            assert await sidecar.kv.get("mine") is None
            assert await sidecar.leases.get(lease.id) is None
            with pytest.raises(LeaseLost):
                lease.check()
            with pytest.raises(LeaseLost):
                await sidecar.kv.put("x", "1", lease=lease.id)
            state.do(lambda: state.service.pass_time(5))
            await until(lambda: is_gone(sidecar, "brief"), "the key to be gone")

    run(test)


def test_empty_names_and_numeric_values_are_rejected(state: StateThread) -> None:
    """An empty key would be the path of all keys, and `bytes(5)` is five zeros."""

    async def test() -> None:
        async with client(state) as sidecar:
            await sidecar.kv.put("a", "1")
            with pytest.raises(InvalidRequest, match="empty"):
                await sidecar.kv.get("")
            for make in (sidecar.lock, sidecar.election, sidecar.counter):
                with pytest.raises(InvalidRequest, match="empty"):
                    make("")
            number: Any = 5
            with pytest.raises(TypeError, match="found int, expected bytes or str"):
                await sidecar.kv.put("a", number)
            assert [item.text async for item in sidecar.kv.scan("")] == ["1"]

    run(test)


def test_usage_errors_are_immediate_and_actionable(state: StateThread) -> None:
    async def test() -> None:
        async with client(state) as sidecar:
            with pytest.raises(TooLarge):
                await sidecar.kv.put("a", bytes(1_500_000))
            with pytest.raises(InvalidRequest, match="max_staleness"):
                await sidecar.kv.get("a", consistency="stale", max_staleness_s=1e9)
            with pytest.raises(InvalidRequest):
                await sidecar.kv.range("a", limit=100_000)

    run(test)


# -- watch


@asynccontextmanager
async def watching(sidecar: AsyncSidecar, **what: Any) -> AsyncIterator[Any]:
    async with sidecar.kv.watch(**what) as watch:
        yield watch


def test_a_watch_gives_each_change_once_in_order_through_broken_connections(state: StateThread) -> None:
    async def test(lossy: LossyRelay) -> None:
        async with client(state) as writer, client(lossy) as sidecar:
            await writer.kv.put("w/0", "before")
            seen: list[tuple[str, bytes, int]] = []
            async with watching(sidecar, prefix="w/") as watch:
                for number in range(1, 61):
                    if number % 10 == 0:
                        lossy.cut()
                    await writer.kv.put(f"w/{number % 7}", str(number))
                    await writer.kv.put("other", "x")
                    if number % 9 == 0:
                        await writer.kv.delete(f"w/{number % 7}")
                for _ in range(66):
                    event = await asyncio.wait_for(anext(watch), BOUND_S)
                    seen.append((event.kind, event.item.value, event.revision))
                assert watch.revision == seen[-1][2]
            puts = [int(value) for kind, value, _ in seen if kind == "put"]
            assert puts == list(range(1, 61))
            assert [revision for *_, revision in seen] == sorted({revision for *_, revision in seen})
            async with watching(sidecar, prefix="w/", after=seen[30][2]) as again:
                event = await asyncio.wait_for(anext(again), BOUND_S)
                assert event.revision == seen[31][2]

    with LossyRelay(state.address) as lossy:
        run(lambda: test(lossy))


def test_changes_of_one_revision_come_together(state: StateThread) -> None:
    async def test() -> None:
        async with client(state) as sidecar, watching(sidecar, prefix="t/") as watch:
            await sidecar.kv.txn([], [{"put": {"key": f"t/{number}", "value": "x" * 5000}} for number in range(50)])
            events = [await asyncio.wait_for(anext(watch), BOUND_S) for _ in range(50)]
            assert len({event.revision for event in events}) == 1 and len({event.item.key for event in events}) == 50

    run(test)


def test_watch_delivers_values_that_expand_in_json(state: StateThread) -> None:
    async def test() -> None:
        async with client(state) as sidecar, watching(sidecar, key="zeros") as watch:
            await sidecar.kv.put("zeros", bytes(1_000_000))
            assert (await asyncio.wait_for(anext(watch), BOUND_S)).item.value == bytes(1_000_000)

    run(test)


def test_compacted_watch_reports_the_oldest_revision() -> None:
    with StateThread(Limits(history_events=20)) as state:

        async def test() -> None:
            async with client(state) as sidecar:
                for number in range(50):
                    await sidecar.kv.put("a", str(number))
                with pytest.raises(Compacted) as gone:
                    await anext(sidecar.kv.watch(key="a", after=1))
                assert 1 < gone.value.oldest <= gone.value.revision
                page = await sidecar.kv.range("a")
                async with sidecar.kv.watch(key="a", after=page.revision) as watch:
                    await sidecar.kv.put("a", "last")
                    assert (await asyncio.wait_for(anext(watch), BOUND_S)).item.text == "last"

        run(test)


def test_watch_does_not_resume_in_a_recreated_store(state: StateThread) -> None:
    """A group that was recreated, or recovered from a lagging survivor, has unrelated revisions."""

    async def test() -> None:
        with StateThread() as other:
            async with client(lossy) as sidecar, watching(sidecar, prefix="") as watch:
                for number in range(5):
                    await sidecar.kv.put("a", str(number))
                    await asyncio.wait_for(anext(watch), BOUND_S)
                lossy.lead_to(other.address)
                with pytest.raises(Compacted, match="was reset") as gone:
                    await asyncio.wait_for(anext(watch), BOUND_S)
                assert gone.value.revision == 0

    with LossyRelay(state.address) as lossy:
        run(test)


def test_watch_reports_expired_keys(state: StateThread) -> None:
    async def test() -> None:
        async with client(state) as sidecar, watching(sidecar, key="brief") as watch:
            await sidecar.kv.put("brief", "x", ttl_s=0.5)
            assert (await asyncio.wait_for(anext(watch), BOUND_S)).kind == "put"
            state.do(lambda: state.service.pass_time(5))
            event = await asyncio.wait_for(anext(watch), BOUND_S)
            assert (event.kind, event.expired, event.item.key) == ("delete", True, b"brief")

    run(test)
