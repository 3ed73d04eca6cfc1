"""Two-phase commit for the commands and the supervisor, and recovery of any router's prepared transactions."""

import secrets
from collections.abc import Iterator
from contextlib import contextmanager, suppress

import psycopg

from agent.core.sql import two_phase
from agent.core.sql.quoting import literal
from agent.database.admin.cluster import AdminError, Cluster, Server


def in_doubt(cluster: Cluster, server: Server, age_s: float = 0) -> list[str]:
    return two_phase.decode_names(server.text(two_phase.in_doubt_sql(cluster.map.id, age_s)))


def finish_all(cluster: Cluster, age_s: float = 0) -> None:
    """Finish those whose deciding shard is reachable and has decided."""
    for shard in cluster.map.shards.keys() & cluster.connected.keys():
        for name in in_doubt(cluster, cluster[shard], age_s):
            with suppress(AdminError, psycopg.errors.UndefinedObject, psycopg.errors.ObjectNotInPrerequisiteState):
                cluster.run(two_phase.finish(shard, name))


def forget_finished(cluster: Cluster) -> None:
    """A decision that was visible before no shard had a prepared part of it is no longer needed."""
    if not cluster.map.shards.keys() <= cluster.stored.keys():
        return
    decisions = {server: server.value(two_phase.forget_sql([])) for server in cluster.servers()}
    needed = {name.split(":")[3] for server in decisions for name in in_doubt(cluster, server)}
    for server, found in decisions.items():
        if finished := set(found) - needed:
            server.run(two_phase.forget_sql(finished))


@contextmanager
def atomic(cluster: Cluster) -> Iterator[None]:
    """One transaction on all shards, which the home shard decides."""
    home, *others = servers = cluster.servers()
    for server in others:
        if server.value("SHOW max_prepared_transactions") == "0":
            raise two_phase.needs_prepared_transactions(server.name)
    decision = secrets.token_hex(16)
    try:
        for server in servers:
            server.run("BEGIN; SET LOCAL lock_timeout = '60s'")
        yield
        home.run("SELECT pilotfish.decide(%s)", decision)
        for server in others:
            server.run(f"PREPARE TRANSACTION {literal(two_phase.prepared_name(cluster.map.id, home.name, decision, server.name))}")
        home.run("COMMIT")
    finally:
        for server in servers:
            with suppress(psycopg.Error):
                server.connection.rollback()
        finish_all(cluster)
