"""Keeps the copies of reference tables equal to the home shard's, inside the caller's transactions."""

from collections.abc import Sequence
from typing import Final

from agent.database.sql.calls import Call, Procedure
from agent.database.sql.errors import unsupported
from agent.database.sql.quoting import literal

START_CAPTURE: Final = "SELECT pg_catalog.set_config('pilotfish.reference_writes', 'capture', true)"
TAKE_CHANGES: Final = "SELECT pilotfish.take_changes()"


def apply_sql(changes: bytes) -> str:
    return f"SELECT pilotfish.apply_changes({literal(changes.decode())})"


def replicate(changes: bytes | None, home: str, others: Sequence[str], log: list[str] | None = None) -> Procedure[None]:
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
    checksum = f"SELECT pilotfish.checksum({literal(name)})"
    expected = yield Call(home, checksum)
    for shard in others:
        if (found := (yield Call(shard, checksum))) == expected:
            continue
        overwrite = found != b"0 "
        yield Call(home, f"SELECT pilotfish.open_rows({literal(name)}, {overwrite})")
        while rows := (yield Call(home, "FETCH pilotfish_rows")):
            yield Call(shard, apply_sql(rows))
        yield Call(home, "CLOSE pilotfish_rows")
        if (yield Call(shard, checksum)) != expected:
            raise unsupported(f"reference table {name} would differ on shard {shard}", "Give it a primary key.")
