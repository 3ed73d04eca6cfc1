"""Installs Pilotfish's own tables and functions on a shard."""

import secrets
from importlib.resources import files
from typing import Final

from agent.database.admin.cluster import Server
from agent.database.sql.quoting import verbatim
from agent.database.sql.shard_map import ShardMap

_REPEATABLE: Final = (
    "schema",
    "tables",
    "sequences",
    "references",
    "transactions",
    "receipts",
    "guards",
    "introspection",
    "schema_copy",
    "catalog_facts",
    "key_checks",
    "moves",
    "ids",
)
ENABLE_GUARDS: Final = t"INSERT INTO pilotfish.guards_enabled DEFAULT VALUES ON CONFLICT DO NOTHING"


def read_sql(name: str) -> str:
    return files(__package__).joinpath("sql", f"{name}.sql").read_text()


def install_functions(server: Server) -> None:
    server.run(t"SET LOCAL check_function_bodies = off")
    for name in _REPEATABLE:
        server.run(verbatim(read_sql(name)))
    server.run(t"GRANT EXECUTE ON ALL FUNCTIONS IN SCHEMA pilotfish TO PUBLIC")


def install(server: Server, shard_map: ShardMap) -> None:
    """On an empty database, in the caller's transaction."""
    server.run(verbatim(read_sql("catalog")))
    install_functions(server)
    server.store_map(shard_map)
    server.run(ENABLE_GUARDS)


def share_secret(home: Server, servers: list[Server]) -> None:
    """Give these shards the secret with which the home shard signs its changes to reference tables."""
    home.run(t"INSERT INTO pilotfish.secret SELECT {secrets.token_hex(32)} WHERE NOT EXISTS (TABLE pilotfish.secret)")
    secret = home.value(t"TABLE pilotfish.secret")
    for server in servers:
        server.run(t"INSERT INTO pilotfish.secret SELECT {secret} WHERE NOT EXISTS (TABLE pilotfish.secret)")
