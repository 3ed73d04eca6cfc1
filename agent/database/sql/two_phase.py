"""The names of prepared transactions, and the SQL that lists and finishes them."""

import secrets
from collections.abc import Iterable
from string.templatelib import Template
from typing import Final, NamedTuple

import msgspec

from agent.database.sql.errors import SqlError, unsupported
from agent.database.sql.quoting import joined, literals
from agent.database.sql.shard_map import ShardMap

ALREADY_FINISHED: Final = ("42704", "55000")
"""COMMIT PREPARED fails with these if another process has finished the transaction, or is doing so."""


class PreparedName(NamedTuple):
    """The fields of a prepared transaction's name."""

    prefix: str
    database_id: str
    decider: str
    decision: str
    shard: str


def parse_name(name: str) -> PreparedName:
    return PreparedName(*name.split(":"))


def _shard_bits(shard_map: ShardMap, shards: Iterable[str]) -> int:
    return sum(1 << shard_map.shards[name].number for name in set(shards) if name in shard_map.shards)


def new_decision(shard_map: ShardMap, lock_holders: Iterable[str]) -> str:
    """A unique id that also records the shards on which the transaction may hold locks."""
    return f"{secrets.token_hex(16)}-{_shard_bits(shard_map, lock_holders):x}"


def may_have_used(name: str, shards: Iterable[str], shard_map: ShardMap) -> bool:
    """Whether a prepared transaction may have held locks on one of these shards. True if its name does not record that."""
    _, _, recorded = parse_name(name).decision.partition("-")
    try:
        return bool(int(recorded, 16) & _shard_bits(shard_map, shards))
    except ValueError:
        return True


def receipt_call(decision: str, writers: Iterable[str], now: float) -> Template:
    """The function call by which a shard records that it has its part of a transaction."""
    return t"pilotfish.record_receipt({decision}, ARRAY[{literals(writers):q}], pg_catalog.to_timestamp({now}))"


def prepared_name(database_id: str, decider: str, decision: str, shard: str) -> str:
    return f"pilotfish:{database_id}:{decider}:{decision}:{shard}"


def needs_prepared_transactions(shard: str) -> SqlError:
    hint = "Raise it to max_connections on every shard and restart them, or use one transaction per shard key."
    return unsupported(f'a transaction cannot write to several shards, because max_prepared_transactions is 0 on shard "{shard}"', hint)


def prepared_sql(database_id: str, age_s: float = 0, own_only: bool = False) -> Template:
    """A query that lists a shard's prepared transactions, or returns NULL. `own_only` keeps those that the login may finish."""
    pattern = f"pilotfish:{database_id}:%"
    conditions = [t"database = pg_catalog.current_database()", t"gid LIKE {pattern}"]
    if age_s:
        conditions.append(t"prepared <= pg_catalog.clock_timestamp() - {age_s} * interval '1 s'")
    if own_only:
        conditions.append(t"(owner = session_user OR pg_catalog.current_setting('is_superuser')::bool)")
    return t"SELECT pg_catalog.json_agg(gid) FROM pg_catalog.pg_prepared_xacts WHERE {joined(conditions, t' AND '):q}"


def decode_names(document: bytes | None) -> list[str]:
    return [name for name in msgspec.json.decode(document or b"[]", type=list[str]) if name.count(":") == 4]


def outcome_sql(name: str) -> Template:
    """A query for the deciding shard: whether the transaction has committed, or NULL while it is open."""
    return t"SELECT pilotfish.outcome({parse_name(name).decision})"


def finish_sql(name: str, committed: bool) -> Template:
    action = t"COMMIT" if committed else t"ROLLBACK"
    return t"{action:q} PREPARED {name:l}"


def forget_sql(decisions: Iterable[str]) -> Template:
    return t"SELECT pilotfish.forget({msgspec.json.encode(list(decisions)).decode()})"
