"""Validates the `database` section."""

import re
from collections.abc import Iterator
from importlib.util import find_spec

from agent.database.config import DatabaseConfig
from agent.database.postgres.url import parse_url
from agent.framework.config import Settings
from agent.proxy.addresses import parse_address


def validate(settings: Settings) -> list[tuple[str, str]]:
    assert settings.database is not None
    if not all(map(find_spec, ("psycopg", "postgast"))):
        return [("database", "needs the PostgreSQL driver and parser: install Pilotfish with its `postgres` extra")]
    return [(f"database.{path}", message) for path, message in _problems(settings.database)]


def _problems(config: DatabaseConfig) -> Iterator[tuple[str, str]]:
    address = parse_address(config.listen, 0)
    if address is None or config.listen.startswith("unix:"):
        yield "listen", f"found {config.listen!r}, expected host:port"
    elif config.tls is None and not re.fullmatch(r"127(\.[0-9]+){3}|::1|localhost", address[0]):
        yield "listen", f"found {config.listen!r} without database.tls, expected a loopback address, because clients send passwords"
    if not 1 <= len(config.shards) <= 64:
        yield "shards", f"found {len(config.shards)} shards, expected 1 to 64"
    seen: dict[object, str] = {}
    for name, text in config.shards.items():
        if not re.fullmatch(r"[0-9A-Za-z_.-]{1,48}", name):
            yield f"shards.{name}", f"found the name {name!r}, expected up to 48 letters, digits, dots, hyphens or underscores"
        try:
            url = parse_url(text)
        except ValueError as error:
            yield f"shards.{name}", str(error)
            continue
        if not url.user:
            yield f"shards.{name}", "found no user, expected postgresql://user@host/database"
        if (other := seen.setdefault((url.hosts, url.database), name)) != name:
            yield f"shards.{name}", f"found the address of shard {other}, expected a database of its own"
    for name, replicas in config.replicas.items():
        if name not in config.shards:
            yield f"replicas.{name}", f"found an unknown shard, expected one of {', '.join(config.shards)}"
        for index, replica in enumerate(replicas):
            try:
                parse_url(replica.url)
            except ValueError as error:
                yield f"replicas.{name}[{index}].url", str(error)
    for name, table in config.tables.items():
        if table.key and table.reference:
            yield f"tables.{name}", "found both key and reference, expected one"
    for name in ("connect_timeout", "deadlock_timeout"):
        if getattr(config, name) < 0.001:
            yield name, "found 0, expected a positive duration"
