"""Finds the names that must move with a user although they have homes of their own, such as a chat with a random ID.

A name is *private* if one user's data is all that it holds. One with documents below it is never private, since it may be another user's.
"""

from functools import partial
from typing import Final

from msgspec import Struct

from agent.cells import names
from agent.cells.cell import Cell
from agent.chat.personas import ids
from agent.chat.personas.model import COLLECTION as PERSONAS
from agent.core.replication.partitions import partition_of
from agent.documents.interface.owners import Operation
from agent.documents.interface.scans import Reader, documents_of_subject
from agent.documents.keys import FIRST_PUBLIC, DocumentKey

_SUBJECTS: Final = "SELECT DISTINCT subject || '' FROM $entries WHERE {scope} AND collection = ? AND document = ?"


class _CellSearch(Struct, frozen=True, array_like=True):
    user: str
    timeout_s: float


class _OwnerSearch(Struct, frozen=True, array_like=True):
    user: str
    partitions: list[int]


_USER_OF: Final = Operation("cells.private.user", str, str)
_SEARCH_CELL: Final = Operation("cells.private.search", _CellSearch, list[str])
_SEARCH_OWNER: Final = Operation("cells.private.scan", _OwnerSearch, list[str])


def _is_whole_name(key: DocumentKey) -> bool:
    if key.collection != PERSONAS:
        return "/" not in key.id
    _, section, rest = ids.parse(key.id)
    return section == ids.CONVERSATIONS and "/" not in rest


def _names_written_by(user: str, collections: set[str], reader: Reader) -> set[str]:
    found: set[str] = set()
    for collection in filter(names.has_names, collections):
        keys = (DocumentKey(collection, document) for document in documents_of_subject(reader, collection, user))
        found.update(map(names.name_of, filter(_is_whole_name, keys)))
    return found


def _users_in(keys: list[DocumentKey], reader: Reader) -> set[str]:
    """A persona's own messages belong to no user."""
    users: set[str] = set()
    for key in keys:
        persona = ids.parse(key.id).persona if key.collection == PERSONAS else ""
        users.update(subject for (subject,) in reader.query(_SUBJECTS, *key) if subject and subject != persona)
    return {user for user in users if user >= FIRST_PUBLIC}


class PrivateNames:
    def __init__(self, cell: Cell) -> None:
        self._cell = cell
        cell.forwarder.handle(_USER_OF, self._user_here)
        cell.forwarder.handle(_SEARCH_CELL, self._search_cell)
        cell.forwarder.handle(_SEARCH_OWNER, self._search_owner)

    async def user_of(self, name: str, home: str, deadline: float) -> str:
        """Empty unless the name is private."""
        return await self._cell.call(home, partition_of(name), _USER_OF, name, deadline)

    async def stored_in(self, cell: str, user: str, deadline: float) -> list[str]:
        search = _CellSearch(user, deadline - self._cell.now())
        return await self._cell.call(cell, None, _SEARCH_CELL, search, deadline)

    async def _search_cell(self, search: _CellSearch, peer: str) -> list[str]:
        cell = self._cell
        deadline = cell.now() + search.timeout_s
        parts = await cell.forwarder.scatter(cell.service.partitions, _SEARCH_OWNER, partial(_OwnerSearch, search.user), deadline)
        return sorted(name for part in parts for name in part)

    async def _search_owner(self, search: _OwnerSearch, peer: str) -> list[str]:
        collections = {collection for partition in search.partitions for collection in self._cell.collections(partition)}
        scan = partial(_names_written_by, search.user, collections)
        found = {name for part in await self._cell.scanner.run(search.partitions, scan, slow=True) for name in part}
        owned = [name for name in found if partition_of(name) in search.partitions]  # the others are left from the first layout
        return [name for name in owned if await self._user_here(name, peer) == search.user]

    async def _user_here(self, name: str, peer: str) -> str:
        keys = await self._cell.documents_of(name)
        if not all(map(_is_whole_name, keys)):
            return ""
        (users,) = await self._cell.scanner.run([partition_of(name)], partial(_users_in, keys), slow=True)
        return users.pop() if len(users) == 1 and name not in users else ""
