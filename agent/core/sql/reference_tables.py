"""Keeps the copies of reference tables equal to the home shard's, inside the caller's transactions."""

from collections.abc import Sequence
from typing import Final

from agent.core.sql.calls import Call, Procedure
from agent.core.sql.errors import unsupported
from agent.core.sql.quoting import literal

START_CAPTURE: Final = "SELECT pg_catalog.set_config('pilotfish.reference_writes', 'capture', true)"


def apply_sql(changes: bytes) -> str:
    return f"SELECT pilotfish.apply_changes({literal(changes.decode())})"


def replicate(home: str, others: Sequence[str], log: list[str] | None = None) -> Procedure[bool]:
    """Repeat the changes since START_CAPTURE on the other shards, and return whether there were any."""
    changed = False
    while changes := (yield Call(home, "SELECT pilotfish.take_changes()")):
        if log is not None:
            log.append(apply_sql(changes))
        for shard in others:
            yield Call(shard, apply_sql(changes))
        changed = True
    return changed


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
