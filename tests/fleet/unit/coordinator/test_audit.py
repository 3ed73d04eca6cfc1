"""The audit log: one chain across writers and uncertain commits, and its archive."""

import asyncio
from collections.abc import Awaitable, Callable, Collection, Mapping
from pathlib import Path
from random import Random
from typing import Any

import msgspec
import pytest

from agent.fleet.coordinator.audit import DOCUMENT_BYTES_MAX, RECORDS, Audit, AuditEvent
from agent.fleet.coordinator.audit_archive import Archive, BrokenChain
from agent.fleet.coordinator.audit_chain import Record, verify
from agent.fleet.coordinator.config import CoordinatorAudit
from agent.fleet.coordinator.store.interfaces import Conflict, Entry, OutcomeUnknown, StoreUnavailable, Term, TermOver
from agent.fleet.coordinator.store.memory import MemoryStore


class AmbiguousCommitStore(MemoryStore):
    """Loses some commit responses; half of those commits were applied."""

    def __init__(self, seed: int) -> None:
        super().__init__()
        self.rng = Random(seed)

    async def commit(
        self, puts: Mapping[str, bytes], deletes: Collection[str] = (), expect: Mapping[str, int] = {}, term: Term | None = None
    ) -> int:
        await asyncio.sleep(0)
        fate = self.rng.random()
        if fate < 0.2:
            raise OutcomeUnknown("lost on the way there")
        made = await super().commit(puts, deletes, expect, term)
        if fate < 0.4:
            raise OutcomeUnknown("lost on the way back")
        return made


def run(test: Callable[[], Awaitable[None]]) -> None:
    asyncio.run(asyncio.wait_for(test(), 120))


async def records(audit: Audit) -> list[Record]:
    return (await audit.page(0, 10_000)).records


@pytest.mark.parametrize("seed", range(5))
def test_concurrent_writers_form_one_chain_without_duplicates(seed: int) -> None:
    async def test() -> None:
        store = AmbiguousCommitStore(seed)
        audits = [Audit(store, name, lambda: 1.0) for name in "abc"]
        await asyncio.gather(*(audit.record("ada", "add", f"{audit._by}{number}") for number in range(15) for audit in audits))
        found = await records(audits[0])
        assert verify(found)[0] == []
        assert sorted(record.subject for record in found) == sorted(f"{name}{number}" for name in "abc" for number in range(15))

    run(test)


def test_a_change_and_its_record_are_committed_together_or_not_at_all() -> None:
    async def test() -> None:
        store = AmbiguousCommitStore(9)
        audit = Audit(store, "a", lambda: 1.0)
        assert await audit.commit(AuditEvent("ada", "set", "x", None, {"v": 1}), {"x": b"1"}, expect={"x": 0}) == 1
        with pytest.raises(Conflict) as told:
            await audit.commit(AuditEvent("bob", "set", "x"), {"x": b"2"}, expect={"x": 0})
        assert list(told.value.found) == ["x"]
        term = await store.campaign("chief", "a")
        await term.resign()
        with pytest.raises(TermOver):
            await audit.commit(AuditEvent("shards", "move", "x"), {"x": b"3"}, term=term)
        assert [record.actor for record in await records(audit)] == ["ada"]
        entry = await store.get("x")
        assert entry is not None and entry.value == b"1"

    run(test)


def test_uncertain_change_is_not_reported_as_failed() -> None:
    class Lost(MemoryStore):
        """Applies the first commit, then stops responding."""

        gone = False

        async def get(self, key: str) -> Entry | None:
            if self.gone:
                raise StoreUnavailable("cut off")
            return await super().get(key)

        async def commit(self, *given: Any, **more: Any) -> int:
            await super().commit(*given, **more)
            self.gone = True
            raise OutcomeUnknown("lost on the way back")

    async def test() -> None:
        store = Lost()
        with pytest.raises(OutcomeUnknown):
            await Audit(store, "a", lambda: 1.0).commit(AuditEvent("ada", "rollout.next", "web"), {"x": b"1"})
        with pytest.raises(StoreUnavailable):
            await Audit(store, "a", lambda: 1.0).commit(AuditEvent("ada", "rollout.next", "web"), {"x": b"2"})

    run(test)


def test_long_documents_are_recorded_by_hash() -> None:
    async def test() -> None:
        audit = Audit(MemoryStore(), "a", lambda: 1.0)
        await audit.record("ada", "set", "x", before="x" * DOCUMENT_BYTES_MAX, after={1: (2, 3)})
        (record,) = await records(audit)
        assert record.before["omitted_bytes"] == DOCUMENT_BYTES_MAX + 2 and record.after == {"1": [2, 3]}
        assert verify([record])[0] == []

    run(test)


def test_pages_go_through_the_whole_log() -> None:
    async def test() -> None:
        audit = Audit(MemoryStore(), "a", lambda: 1.0)
        assert (await audit.page(None, 5)).records == []
        for number in range(230):
            await audit.record("ada", "add", str(number))
        latest = await audit.page(None, 7)
        assert [record.number for record in latest.records] == list(range(224, 231)) and not latest.more
        seen: list[int] = []
        more = True
        while more:
            page = await audit.page(seen[-1] if seen else 0, 30)
            seen += [record.number for record in page.records]
            more = page.more
        assert seen == list(range(1, 231))

    run(test)


def test_archiving_keeps_the_chain_intact(tmp_path: Path) -> None:
    async def test() -> None:
        store = AmbiguousCommitStore(3)
        audit = Audit(store, "a", lambda: 1.0)
        archive = Archive(audit, store, CoordinatorAudit(keep=20, archive=str(tmp_path)), lambda text: None)
        for number in range(150):
            await audit.record("ada", "add", str(number))
            if number % 40 == 39:
                more = True
                while more:
                    try:
                        more = await archive.step(None)
                    except OutcomeUnknown:
                        continue
        page = await audit.page(0, 1000)
        lines = [line for path in sorted(tmp_path.iterdir()) for line in path.read_bytes().splitlines()]
        old = [msgspec.json.decode(line, type=Record) for line in lines]
        assert len((await store.list(RECORDS))[0]) == 150 - page.head.archived <= 50
        assert old[page.head.archived - 1].hash == page.head.archived_hash
        assert verify([*old[: page.head.archived], *page.records]) == ([], 150, page.head.hash)

    run(test)


def test_recreated_store_is_archived_separately(tmp_path: Path) -> None:
    async def test() -> None:
        for life in ("first", "second", "third"):
            store = MemoryStore()
            audit = Audit(store, "a", lambda: 1.0)
            archive = Archive(audit, store, CoordinatorAudit(keep=20, archive=str(tmp_path)), lambda text: None)
            for number in range(150):
                await audit.record(life, "add", str(number))
                if number in (100, 149):
                    while await archive.step(None):
                        pass
        logs = [[msgspec.json.decode(line, type=Record) for line in path.read_bytes().splitlines()] for path in tmp_path.iterdir()]
        assert sorted(log[0].actor for log in logs) == ["first", "second", "third"]
        assert all(len(log) == 130 and verify(log)[0] == [] for log in logs)

    run(test)


def test_tampered_records_are_not_archived(tmp_path: Path) -> None:
    async def test() -> None:
        store = MemoryStore()
        audit = Audit(store, "a", lambda: 1.0)
        for number in range(10):
            await audit.record("ada", "add", str(number))
        key = f"{RECORDS}{3:012}"
        entry = await store.get(key)
        assert entry is not None
        await store.commit({key: entry.value.replace(b"ada", b"eve")})
        with pytest.raises(BrokenChain, match="record 3 was changed"):
            await Archive(audit, store, CoordinatorAudit(keep=1, archive=str(tmp_path)), lambda text: None).step(None)
        assert len((await store.list(RECORDS))[0]) == 10

    run(test)
