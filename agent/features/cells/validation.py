"""Validates the `cells` section."""

import re
from collections.abc import Iterator
from typing import Final

from agent.cluster.discovery import parse_place
from agent.core.security import StreamSecurity, security_problems
from agent.documents.cells.config import PORT, CellConfig, CellsConfig
from agent.framework.config import Settings

Problems = Iterator[tuple[str, str]]
_NAME: Final = re.compile(r"[a-z0-9][a-z0-9-]{0,31}")
_URL: Final = re.compile(r"https?://[!-~]+")


def validate(settings: Settings) -> list[tuple[str, str]]:
    config = settings.cells
    assert config is not None
    if settings.documents is None:
        return [("cells", "needs `documents`")]
    problems = []
    if settings.scenes.storage != "documents":
        problems.append(("scenes.storage", "found consensus, expected documents, since `cells` is set"))
    if settings.documents.role == "client":
        return problems
    if settings.documents.postgres and settings.cluster is None:
        problems.append(("cells", "needs `cluster` with `documents.postgres`"))
    if not settings.agent.region:
        problems.append(("agent.region", "found nothing, expected this cell's home or backup region, since `cells` is set"))
    if _shares_cluster_keys(config, settings):
        problems.append(("cells.keys", "found the cluster's keys, which every member has, expected others, since `access.members` is set"))
    return problems + [(f"cells.{path}", text) for path, text in _owner_problems(config)]


def _shares_cluster_keys(config: CellsConfig, settings: Settings) -> bool:
    """A holder of the cells' key needs no grant."""
    cluster = settings.cluster
    if cluster is None or settings.access is None or settings.access.members is None:
        return False
    if config.keyring_file:
        return config.keyring_file == cluster.keyring_file
    return not set(config.keys).isdisjoint(cluster.keys)


def _owner_problems(config: CellsConfig) -> Problems:
    for field, name in (("name", config.name), ("directory", config.directory)):
        if name not in config.members:
            yield field, f"found {name!r}, expected one of `cells.members`"
    if bool(config.keys) == bool(config.keyring_file):
        yield "keys", "expected either `keys` or `keyring_file`; create a key with `openssl rand -base64 32`"
    yield from security_problems(StreamSecurity(keys=config.keys), may_be_plain=True)
    yield from _address_problems("bind", config.bind)
    for name, member in config.members.items():
        yield from _member_problems(f"members.{name}", name, member)


def _member_problems(path: str, name: str, member: CellConfig) -> Problems:
    if not _NAME.fullmatch(name):
        yield path, f"found the name {name!r}, expected up to 32 lower-case letters, digits and hyphens"
    if not member.region:
        yield f"{path}.region", "found nothing, expected the name of the cell's home region"
    if not member.addresses:
        yield f"{path}.addresses", "found none, expected at least one host:port"
    for index, address in enumerate(member.addresses):
        yield from _address_problems(f"{path}.addresses[{index}]", address)
    if member.url and not _URL.fullmatch(member.url):
        yield f"{path}.url", f"found {member.url!r}, expected an http(s) URL"


def _address_problems(path: str, address: str) -> Problems:
    try:
        parse_place(address, PORT)
    except ValueError as error:
        yield path, str(error)
