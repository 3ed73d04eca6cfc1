"""Keeps the copies of reference tables equal to the home shard's, inside the caller's transactions."""

from collections.abc import Sequence
from string.templatelib import Template
from typing import Final

from agent.database.sql.calls import Call, Procedure
from agent.database.sql.errors import unsupported

START_CAPTURE: Final = t"SELECT pg_catalog.set_config('pilotfish.reference_writes', 'capture', true)"
TAKE_CHANGES: Final = t"SELECT pilotfish.take_changes()"


def apply_sql(changes: bytes) -> Template:
    return t"SELECT pilotfish.apply_changes({changes.decode()})"


def replicate(changes: bytes | None, home: str, others: Sequence[str], log: list[Template] | None = None) -> Procedure[None]:
    """Repeat the changes since START_CAPTURE on the other shards. `changes` is the first result of TAKE_CHANGES."""
    while changes:
        sql = apply_sql(changes)
        if log is not None:
            log.append(sql)
        for shard in others:
            yield Call(shard, sql)
        changes = yield Call(home, TAKE_CHANGES)


def synchronize(name: str, home: str, others: Sequence[str]) -> Procedure[None]:
    """Fill empty copies, and overwrite those in which a new column got other values."""
    checksum = t"SELECT pilotfish.checksum({name})"
    expected = yield Call(home, checksum)
    for shard in others:
        if (found := (yield Call(shard, checksum))) == expected:
            continue
        overwrite = found != b"0 "
        yield Call(home, t"SELECT pilotfish.open_rows({name}, {overwrite})")
        while rows := (yield Call(home, t"FETCH pilotfish_rows")):
            yield Call(shard, apply_sql(rows))
        yield Call(home, t"CLOSE pilotfish_rows")
        if (yield Call(shard, checksum)) != expected:
            raise unsupported(f"reference table {name} would differ on shard {shard}", "Give it a primary key.")
