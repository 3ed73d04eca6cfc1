"""Copies an unsharded database into empty shards. Routers refuse statements until the copy is complete and verified."""

from collections.abc import Callable

from agent.database.admin import layout, triggers
from agent.database.admin.cluster import AdminError, Cluster, Relation, Server, transactions
from agent.database.admin.fence import refresh_routers
from agent.database.admin.inspection import USER_RELATIONS, read_columns
from agent.database.admin.operations import recover, require_settled
from agent.database.sql.quoting import identifiers, verbatim
from agent.database.sql.shard_map import Table


def import_database(cluster: Cluster, source: Server, imported: Callable[[str, int], None]) -> None:
    """`imported` receives each verified table's name and row count."""
    if cluster.map.importing:
        recover(cluster)
    else:
        require_settled(cluster)
    servers = cluster.servers()
    tables = _matching_tables(cluster, source)
    if not cluster.map.importing:
        _require_empty(cluster, tables)
        cluster.publish(importing=True)
        refresh_routers(cluster)
        try:
            _require_empty(cluster, tables)  # a router may have written meanwhile
        except AdminError:
            cluster.publish(importing=False)
            raise
    else:
        refresh_routers(cluster)
    relations = [Relation(name) for name in tables]
    with transactions(servers, lock_timeout_s=60):
        for server in servers:
            with triggers.suspended(server, relations):
                server.run(t"TRUNCATE {identifiers(relations):q}")
                _copy_tables(cluster, source, server, tables)
        for name, table in tables.items():
            imported(name, _verify(servers, source, name, table))
        _continue_sequences(cluster, source)
    for server in servers:
        server.run(t"ANALYZE {identifiers(relations):q}")
    cluster.publish(importing=False)


def _copy_tables(cluster: Cluster, source: Server, server: Server, tables: dict[str, Table]) -> None:
    """Give one shard its rows."""
    for name, table in tables.items():
        if table.key:
            server.copy_from(source, name, table, layout.owned_by(server.name, table, cluster.map))
        elif table.reference or server.name == cluster.map.home:
            server.copy_from(source, name, table)


def _matching_tables(cluster: Cluster, source: Server) -> dict[str, Table]:
    if source.value(t"SELECT to_regnamespace('pilotfish_data')"):
        raise AdminError("the source is itself a shard")
    stored = t"SELECT nspname, relname FROM {USER_RELATIONS:q} WHERE relkind IN ('r', 'p') AND NOT relispartition"
    own, theirs = set(cluster[cluster.map.home].run(stored)), set(source.run(stored))
    tables = {name: table for name, table in cluster.map.schema.tables.items() if ("public", name) in own}
    if outside := sorted(".".join(name) for name in theirs if name[0] != "public"):
        raise AdminError(f"an import copies only the schema public, not {outside[0]}; restore a dump through the router instead")
    source_columns = read_columns(source)
    different = [".".join(name) for name in own ^ theirs]
    if not different:
        different = [name for name in tables if tables[name].columns != source_columns[name]]
    different += layout.sequences(cluster[cluster.map.home]) - layout.sequences(source)
    if different or not tables:
        raise AdminError(f"the source and the shards need the same tables, columns and sequences: {', '.join(sorted(different))}")
    return tables


def _require_empty(cluster: Cluster, tables: dict[str, Table]) -> None:
    for server in cluster.servers():
        for name in tables:
            if server.run(t"SELECT 1 FROM {Relation(name):i} LIMIT 1"):
                raise AdminError(f"table {name} already has rows on shard {server.name}; an import needs empty tables")


def _verify(servers: list[Server], source: Server, name: str, table: Table) -> int:
    relation = Relation(name)
    expected = source.checksum(relation, table)
    copies = [server.checksum(relation, table) for server in servers]
    if not table.reference:
        copies = [(sum(count for count, _ in copies), sum(total for _, total in copies))]
    if any(copy != expected for copy in copies):
        raise AdminError(f"table {name} differs from the source; stop writes to the source and import again")
    return expected[0]


def _continue_sequences(cluster: Cluster, source: Server) -> None:
    for server in cluster.servers():
        interleaved = layout.floors(server)
        for sequence in layout.sequences(server):
            [(value, used)] = source.run(t"SELECT last_value, is_called FROM {verbatim(sequence):q}")
            if sequence in interleaved:
                layout.interleave(server, {sequence: value if used else value - 1})
            else:
                server.run(t"SELECT setval({sequence}, {value}, {used})")
