"""Moves the oldest audit records from the store to files on the leader.

`Head` keeps the number and hash of the last archived record, so the chain continues. Files are append-only JSON lines. `pilotfish
audit verify FILE…` checks them, also across replicas.
"""

import asyncio
import os
from collections.abc import Callable
from pathlib import Path
from typing import Final

import msgspec

from agent.coordinator.audit import HEAD, RECORDS, Audit
from agent.coordinator.audit_chain import Record, verify
from agent.coordinator.config import CoordinatorAudit
from agent.coordinator.store.interfaces import Conflict, Store, Term

LOOK_S: Final = 10.0
STEP: Final = 50
"""Records at a time: their deletion is one commit."""
FILE_RECORDS: Final = 10_000


class BrokenChain(Exception):
    """What should go to the archive is not as it was written. It stays, for somebody to look at."""


class Archive:
    """tell: called with what an operator should know."""

    def __init__(self, audit: Audit, store: Store, config: CoordinatorAudit, tell: Callable[[str], None]) -> None:
        self._audit = audit
        self._store = store
        self._config = config
        self._tell = tell
        self.records = 0
        """That this replica archived."""

    async def tend(self, term: Term) -> None:
        """While this replica leads."""
        while True:
            while await self.step(term):
                pass
            await asyncio.sleep(LOOK_S)

    async def step(self, term: Term | None) -> bool:
        """Archive some records, if there are more than are kept. Raises BrokenChain, OSError, and as `Store.commit`."""
        head, revision = await self._audit.head()
        count = min(head.number - head.archived - self._config.keep, STEP)
        if count < 1:
            return False
        page = await self._audit.page(head.archived, count)
        faults, number, tip = verify(page.records, head.archived, head.archived_hash)
        if faults or not page.records:
            raise BrokenChain(f"audit log: {faults[0].text if faults else 'records are missing'}; it is not archived")
        if self._config.archive:
            await asyncio.to_thread(append, Path(self._config.archive), page.records)
        else:
            self._tell(f"audit records up to {number} are dropped: coordinator.audit.archive names no folder for them")
        after = msgspec.structs.replace(head, archived=number, archived_hash=tip)
        try:
            await self._store.commit(
                {HEAD: msgspec.json.encode(after)}, [f"{RECORDS}{record.number:012}" for record in page.records], {HEAD: revision}, term
            )
        except Conflict:
            return True  # a record was written meanwhile; what is in the file already is not written twice
        self.records += len(page.records)
        return True


def append(folder: Path, records: list[Record]) -> None:
    """Add them to the newest file, or begin another; on the disk when this returns. Raises OSError."""
    folder.mkdir(parents=True, exist_ok=True)
    path = max(folder.glob("audit-*.jsonl"), key=lambda one: one.stat().st_mtime_ns, default=None)
    lines = path.read_bytes().splitlines(keepends=True) if path is not None else []
    if path is not None and lines and not lines[-1].endswith(b"\n"):  # torn by a crash: it is still in the store
        os.truncate(path, sum(map(len, lines[:-1])))
        del lines[-1]
    follows, fresh = _fresh(lines, records)
    if not fresh:
        return
    if path is None or not follows or len(lines) >= FILE_RECORDS:
        path = folder / f"audit-{fresh[0].number:012}.jsonl"
        if path.exists() and path.stat().st_size:  # of the log that there was before the store began anew
            path = path.with_stem(f"{path.stem}-{fresh[0].hash[:12]}")
    with open(path, "ab") as file:
        file.write(b"".join(msgspec.json.encode(record) + b"\n" for record in fresh))
        file.flush()
        os.fsync(file.fileno())


def _fresh(lines: list[bytes], records: list[Record]) -> tuple[bool, list[Record]]:
    """Whether the records go on with a file of these lines, and those that are not in it yet. Numbers alone do not tell: others may have
    archived in between, and a store that began anew counts from 1 again."""
    if not lines:
        return False, records
    first, last = (msgspec.json.decode(line, type=Record) for line in (lines[0], lines[-1]))
    if records[0].previous == last.hash:
        return True, records
    place = records[0].number - first.number
    if 0 <= place < len(lines) and msgspec.json.decode(lines[place], type=Record).hash == records[0].hash:
        return True, [record for record in records if record.number > last.number]
    return False, records
