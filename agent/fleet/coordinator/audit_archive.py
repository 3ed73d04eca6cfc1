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

from agent.fleet.coordinator.audit import HEAD, RECORDS, Audit
from agent.fleet.coordinator.audit_chain import Record, verify
from agent.fleet.coordinator.config import CoordinatorAudit
from agent.fleet.coordinator.store.interfaces import Conflict, Store, Term
from agent.runtime.file_sync import sync_file

POLL_S: Final = 10.0
STEP: Final = 50
"""Records per batch. Each batch is deleted in one commit."""
FILE_RECORDS: Final = 10_000


class BrokenChain(Exception):
    """Records due for archiving failed verification. They stay in the store for inspection."""


class Archive:
    """Archives old records. `warn` receives warnings for the operator."""

    def __init__(self, audit: Audit, store: Store, config: CoordinatorAudit, warn: Callable[[str], None]) -> None:
        self._audit = audit
        self._store = store
        self._config = config
        self._warn = warn
        self.records = 0
        """Number of records this replica has archived."""

    async def maintain(self, term: Term) -> None:
        """Archive periodically while this replica leads."""
        while True:
            while await self.step(term):
                pass
            await asyncio.sleep(POLL_S)

    async def step(self, term: Term | None) -> bool:
        """Archive one batch, or return False if none is due. Raises BrokenChain, OSError and the errors of `Store.commit`."""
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
            self._warn(f"audit records up to {number} are dropped: coordinator.audit.archive names no folder for them")
        after = msgspec.structs.replace(head, archived=number, archived_hash=tip)
        try:
            await self._store.commit(
                {HEAD: msgspec.json.encode(after)}, [f"{RECORDS}{record.number:012}" for record in page.records], {HEAD: revision}, term
            )
        except Conflict:
            return True  # a record was appended concurrently; the retry skips records already in the file
        self.records += len(page.records)
        return True


def append(folder: Path, records: list[Record]) -> None:
    """Append the records to the newest file or a new one, and fsync. Raises OSError."""
    folder.mkdir(parents=True, exist_ok=True)
    path = max(folder.glob("audit-*.jsonl"), key=lambda one: one.stat().st_mtime_ns, default=None)
    lines = path.read_bytes().splitlines(keepends=True) if path is not None else []
    if path is not None and lines and not lines[-1].endswith(b"\n"):  # torn by a crash; the record is still in the store
        os.truncate(path, sum(map(len, lines[:-1])))
        del lines[-1]
    follows, fresh = _fresh(lines, records)
    if not fresh:
        return
    if path is None or not follows or len(lines) >= FILE_RECORDS:
        path = folder / f"audit-{fresh[0].number:012}.jsonl"
        if path.exists() and path.stat().st_size:  # left from before the store was reset
            path = path.with_stem(f"{path.stem}-{fresh[0].hash[:12]}")
    with open(path, "ab") as file:
        file.write(b"".join(msgspec.json.encode(record) + b"\n" for record in fresh))
        file.flush()
        sync_file(file.fileno())


def _fresh(lines: list[bytes], records: list[Record]) -> tuple[bool, list[Record]]:
    """Return whether the records continue this file, and those not yet in it.

    Compares hashes, because another replica may have archived in between, and a reset store numbers from 1 again.
    """
    if not lines:
        return False, records
    first, last = (msgspec.json.decode(line, type=Record) for line in (lines[0], lines[-1]))
    if records[0].previous == last.hash:
        return True, records
    index = records[0].number - first.number
    if 0 <= index < len(lines) and msgspec.json.decode(lines[index], type=Record).hash == records[0].hash:
        return True, [record for record in records if record.number > last.number]
    return False, records
