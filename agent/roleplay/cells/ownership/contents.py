"""Reads from a name's documents what it is, and who has written in it."""

from functools import partial
from typing import Final, NamedTuple

from agent.documents.interface.scans import Reader
from agent.documents.keys import FIRST_PUBLIC, DocumentKey
from agent.documents.replication.core.partitions import partition_of
from agent.documents.yjs.versions import SUFFIX as VERSIONS_SUFFIX
from agent.roleplay.cells import names
from agent.roleplay.cells.cell import Cell
from agent.roleplay.cells.directory.tenancy import Role, Tenancy, digest, role_of_write
from agent.roleplay.chat.personas import ids
from agent.roleplay.chat.personas.model import COLLECTION as PERSONAS
from agent.roleplay.scenes.records import COLLECTION as SCENES

_SUBJECTS: Final = "SELECT DISTINCT subject || '' FROM $entries WHERE {scope} AND collection = ? AND document = ?"


def users_in(keys: list[DocumentKey], reader: Reader) -> set[str]:
    """A persona's own messages belong to no user."""
    users: set[str] = set()
    for key in keys:
        persona = ids.parse(key.id).persona if key.collection == PERSONAS else ""
        users.update(subject for (subject,) in reader.query(_SUBJECTS, *key) if subject and subject != persona)
    return {names.name_in(user) for user in users if user >= FIRST_PUBLIC}


def users_in_each(keys: list[DocumentKey], reader: Reader) -> list[set[str]]:
    return [users_in([key], reader) for key in keys]


def _is_part_of_item(key: DocumentKey) -> bool:
    """Return whether a document is a whole name, or an event or a saved version of one."""
    separator = "/@" if key.collection == SCENES else VERSIONS_SUFFIX
    return names.is_whole_name(DocumentKey(key.collection, key.id.partition(separator)[0]))


class Contents(NamedTuple):
    role: Role
    authors: set[str]
    """Empty unless the name can be private."""


def with_contents(tenancy: Tenancy, contents: Contents) -> Tenancy:
    if tenancy.role == Role.UNKNOWN and contents.role == Role.ITEM:
        return Tenancy(Role.ITEM, is_inferred=bool(contents.authors))
    return tenancy.raised_to(contents.role)


async def contents_of(cell: Cell, name: str) -> Contents:
    keys = await cell.documents_of(name)
    if not keys:
        return Contents(Role.UNKNOWN, set())
    if not names.has_prefix(name):
        if not all(map(_is_part_of_item, keys)):
            return Contents(Role.PREFIX, set())
        keys = list(filter(names.is_whole_name, keys))
    scan = partial(users_in, keys)
    (authors,) = await cell.scanner.run([partition_of(name)], scan, slow=True)
    role = role_of_write(name, authors, is_whole_name=True)
    return Contents(role, authors)


async def authors_of(cell: Cell, name: str) -> set[str]:
    scan = partial(users_in, await cell.documents_of(name))
    (authors,) = await cell.scanner.run([partition_of(name)], scan, slow=True)
    return authors


async def speaks_for_name(cell: Cell, chat: str, tenancy: Tenancy, authors: set[str]) -> bool:
    """Return whether a chat's whole ID is a name under which only its authors have written. The two then stay together."""
    name = names.name_in(chat)
    if names.without_persona(chat) != name or tenancy.role >= Role.USER:
        return False
    if tenancy.is_shared and not tenancy.is_inferred and tenancy.group_chat != digest(name, chat):
        return False  # the name stays shared after the others' data has gone, and would keep the chat from its owner
    return await authors_of(cell, name) <= authors
