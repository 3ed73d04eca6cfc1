"""Names prepared transactions, and finishes those that a router left behind."""

from collections.abc import Iterable
from typing import Final

import msgspec

from agent.core.sql.calls import Call, Procedure
from agent.core.sql.errors import SqlError, unsupported
from agent.core.sql.quoting import literal

ALREADY_FINISHED: Final = ("42704", "55000")
"""COMMIT PREPARED fails with these if another process has finished the transaction, or is doing so."""


def prepared_name(database_id: str, decider: str, decision: str, shard: str) -> str:
    return f"pilotfish:{database_id}:{decider}:{decision}:{shard}"


def needs_prepared_transactions(shard: str) -> SqlError:
    hint = "Raise it to max_connections on every shard and restart them, or use one transaction per shard key."
    return unsupported(f'a transaction cannot write to several shards, because max_prepared_transactions is 0 on shard "{shard}"', hint)


def in_doubt_sql(database_id: str, age_s: float) -> str:
    """Lists the prepared transactions that the caller may finish, or returns NULL."""
    return f"""SELECT pg_catalog.json_agg(gid) FROM pg_catalog.pg_prepared_xacts WHERE database = pg_catalog.current_database()
        AND gid LIKE {literal(f"pilotfish:{database_id}:%")} AND prepared <= pg_catalog.clock_timestamp() - interval '{age_s} s'
        AND (owner = session_user OR pg_catalog.current_setting('is_superuser')::bool)"""


def decode_names(document: bytes | None) -> list[str]:
    return [name for name in msgspec.json.decode(document or b"[]", type=list[str]) if name.count(":") == 4]


def finish(shard: str, name: str) -> Procedure[bool]:
    """Commit or roll back a prepared transaction. Returns False while its deciding transaction is still open."""
    _, _, decider, decision, _ = name.split(":")
    outcome = yield Call(decider, f"SELECT pilotfish.outcome({literal(decision)})")
    if outcome is not None:
        yield Call(shard, f"{'COMMIT' if outcome == b't' else 'ROLLBACK'} PREPARED {literal(name)}")
    return outcome is not None


def forget_sql(decisions: Iterable[str]) -> str:
    return f"SELECT pilotfish.forget({literal(msgspec.json.encode(list(decisions)).decode())})"
