"""Two-phase commit for the commands and the supervisor, and recovery of any router's prepared transactions."""

import secrets
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Final

import psycopg

from agent.database.admin.cluster import AdminError, Cluster, Server
from agent.database.sql import two_phase

_UNREACHABLE_ROLES: Final = t"""SELECT DISTINCT owner FROM pg_prepared_xacts WHERE database = current_database() AND gid ~ '^pilotfish:'
    AND prepared < now() - interval '5 seconds' AND NOT pg_has_role(owner, 'SET')"""


def in_doubt(cluster: Cluster, server: Server, age_s: float = 0) -> list[str]:
    """The prepared transactions of all roles."""
    return two_phase.decode_names(server.text(two_phase.prepared_sql(cluster.map.id, age_s)))


def finish_all(cluster: Cluster, age_s: float = 0) -> None:
    """Finish those whose deciding shard is reachable and has decided."""
    for shard in cluster.map.shards.keys() & cluster.connected.keys():
        for name in in_doubt(cluster, cluster[shard], age_s):
            with suppress(AdminError, psycopg.errors.UndefinedObject, psycopg.errors.ObjectNotInPrerequisiteState):
                committed = cluster[two_phase.parse_name(name).decider].value(two_phase.outcome_sql(name))
                if committed is not None:
                    _finish(cluster[shard], name, committed)


def _finish(server: Server, name: str, committed: bool) -> None:
    """Only its own role or a superuser can finish a transaction. Without that role, leave it to a router that has its login."""
    query = t"""SELECT CASE WHEN current_setting('is_superuser')::bool THEN session_user
        WHEN pg_has_role(owner, 'SET') THEN owner END FROM pg_prepared_xacts WHERE gid = {name}"""
    role = server.value(query)
    if role is None:
        return
    server.run(t"SET ROLE {role:i}")
    try:
        server.run(two_phase.finish_sql(name, committed))
    finally:
        server.run(t"RESET ROLE")


def unreachable_roles(server: Server) -> list[str]:
    """The roles whose stalled prepared transactions the administrator cannot finish."""
    return server.column(_UNREACHABLE_ROLES)


def forget_finished(cluster: Cluster) -> None:
    """A decision that was visible before no shard had a prepared part of it is no longer needed."""
    if not cluster.map.shards.keys() <= cluster.stored.keys():
        return
    decisions = {server: server.value(two_phase.forget_sql([])) for server in cluster.servers()}
    needed = {two_phase.parse_name(name).decision for server in decisions for name in in_doubt(cluster, server)}
    for server, found in decisions.items():
        if finished := set(found) - needed:
            server.run(two_phase.forget_sql(finished))


@contextmanager
def atomic(cluster: Cluster) -> Iterator[None]:
    """One transaction on all shards, which the home shard decides."""
    home, *others = servers = cluster.servers()
    for server in others:
        if server.value(t"SHOW max_prepared_transactions") == "0":
            raise two_phase.needs_prepared_transactions(server.name)
    decision = secrets.token_hex(16)
    try:
        for server in servers:
            server.run(t"BEGIN; SET LOCAL lock_timeout = '60s'")
        yield
        home.run(t"SELECT pilotfish.decide({decision})")
        for server in others:
            name = two_phase.prepared_name(cluster.map.id, home.name, decision, server.name)
            server.run(t"PREPARE TRANSACTION {name:l}")
        home.run(t"COMMIT")
    finally:
        for server in servers:
            with suppress(psycopg.Error):
                server.connection.rollback()
        finish_all(cluster)
