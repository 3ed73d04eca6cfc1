"""Validates the `documents` section."""

from collections.abc import Iterator
from importlib.util import find_spec

from agent.cluster.discovery import parse_place
from agent.documents.config import COLLECTION_NAME, COLLECTION_NAME_RULE, INDEX_FIELDS_MAX, LEVELS, DocumentCollection, DocumentsConfig
from agent.documents.crdt.editor import EditError
from agent.documents.crdt.operations import parse_path
from agent.documents.destinations.config import destination_problems
from agent.documents.replication.core.partitions import PARTITIONS
from agent.documents.resolvers import load_resolver
from agent.framework.config import Settings

Problems = Iterator[tuple[str, str]]


def validate(settings: Settings) -> list[tuple[str, str]]:
    config = settings.documents
    assert config is not None
    problems = [*_storage(config, settings), *_replication(config, settings), *_webhooks(config)]
    for name, policy in config.collections.items():
        problems += [(f"documents.collections.{name}{field}", text) for field, text in _collection(name, policy, settings)]
    return problems


def _storage(config: DocumentsConfig, settings: Settings) -> Problems:
    if config.role == "client":
        if config.data or config.postgres:
            yield "documents.role", "found client, which stores nothing: remove `data` and `postgres`"
        if settings.cluster is None:
            yield "documents.role", "found client, which needs `cluster` to find the owners"
    elif bool(config.data) == bool(config.postgres):
        yield "documents", f"found {'both' if config.data else 'neither'}, expected one of `data` and `postgres`, or `role: client`"
    elif config.postgres and find_spec("psycopg") is None:
        yield "documents.postgres", "needs the PostgreSQL driver: install Pilotfish with its `postgres` extra"
    elif find_spec("numpy") is None:
        yield "documents", "storing documents needs NumPy, which the slim image lacks: use the full image, or `role: client`"
    elif isinstance(config.password_file, tuple) and len(config.password_file) != len(config.servers):
        yield "documents.password_file", f"found {len(config.password_file)} files, expected one for each of {len(config.servers)} servers"
    elif config.password_file and not config.postgres:
        yield "documents.password_file", "found a file, which needs `postgres`"
    elif config.postgres:
        yield from _servers(config.servers, settings)


def _servers(servers: tuple[str, ...], settings: Settings) -> Problems:
    from agent.documents.storage.postgres import with_defaults

    for index, dsn in enumerate(servers):
        path = "documents.postgres" + f"[{index}]" * (len(servers) > 1)
        try:
            with_defaults(dsn)
        except ValueError as error:
            yield path, str(error)
        if dsn in servers[:index]:
            yield path, "found a database that is already in the list, expected a different one"
    if len(servers) > PARTITIONS:
        yield "documents.postgres", f"found {len(servers)} servers, expected at most {PARTITIONS}"
    if len(servers) > 1 and settings.cluster is None:
        yield "documents.postgres", "found several servers, which needs `cluster`"


def _replication(config: DocumentsConfig, settings: Settings) -> Problems:
    for field, address in (("bind", config.bind.removesuffix(":0")), ("advertise", config.advertise)):
        if address and settings.cluster is None:
            yield f"documents.{field}", f"found {address!r}, which needs `cluster`"
        elif address:
            try:
                parse_place(address, 1)
            except ValueError as error:
                yield f"documents.{field}", str(error)
    for field, seconds in (("history", config.history), ("retire_after", config.retire_after)):
        if seconds < 1:
            yield f"documents.{field}", f"found {seconds:g}s, expected at least 1s"
    if "/" in settings.agent.region:
        yield "agent.region", f"found {settings.agent.region!r}, expected a name without a slash, which `documents` requires"


def _webhooks(config: DocumentsConfig) -> Problems:
    if config.webhooks and config.role == "client":
        yield "documents.webhooks", "found webhooks on a client, which sees no changes: configure them on the owners"
    for name, webhook in config.webhooks.items():
        path = f"documents.webhooks.{name}"
        for field, text in (("", name), *((".collections", collection) for collection in webhook.collections)):
            if not COLLECTION_NAME.fullmatch(text):
                yield path + field, f"found {text!r}, expected {COLLECTION_NAME_RULE}"
        if not (webhook.collections or webhook.conversations or webhook.rooms):
            yield path, "found nothing to send, expected `collections`, `conversations: true` or `rooms: true`"
        yield from destination_problems(webhook, path)


def _collection(name: str, policy: DocumentCollection, settings: Settings) -> Problems:
    if not COLLECTION_NAME.fullmatch(name):
        yield "", f"found {name!r}, expected {COLLECTION_NAME_RULE}"
    if policy.fallback is not None and LEVELS.index(policy.fallback) > LEVELS.index(policy.consistency):
        yield ".fallback", f"found {policy.fallback}, expected a level no stronger than {policy.consistency}"
    if policy.consistency == "strong" and settings.cluster is not None and settings.consensus is None:
        yield ".consistency", "found strong, which needs `consensus` in a cluster"
    for fields in policy.index_fields:
        if not 0 < len(set(fields)) == len(fields) <= INDEX_FIELDS_MAX:
            yield ".indexes", f"found {list(fields)}, expected 1 to {INDEX_FIELDS_MAX} different fields"
        for field in fields:
            try:
                parse_path(field)
            except EditError as error:
                yield ".indexes", f"found {field!r}, {str(error).removeprefix('path: ')}, joined by dots"
    for pattern, resolver in policy.resolvers.items():
        try:
            load_resolver(resolver)
        except ValueError as error:
            yield f".resolvers.{pattern}", str(error)
