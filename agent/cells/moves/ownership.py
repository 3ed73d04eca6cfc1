"""Decides whom a name belongs to, such as a chat with a random ID. Writes and moves share this one rule.

A name is *private* if one user has written all of it. A placed user's chat stays private beside a few
authors who are not users, such as a narrator: they are not placed, and have no data of their own.
A placed user is never private, and neither is a name with documents below it.

Before a placed user's first write to her private name, its home moves it to her cell.
"""

import asyncio
from contextlib import suppress
from functools import partial
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from agent.cells import names
from agent.cells.cell import Cell
from agent.cells.directory import records
from agent.cells.directory.records import Stage, Tenancy, writer_digest
from agent.cells.moves.source import MOVE, MoveQuery
from agent.cells.routing.router import CONFIRM, Routed, Router, Use
from agent.chat.personas import ids
from agent.chat.personas.model import COLLECTION as PERSONAS
from agent.core.replication.partitions import partition_of
from agent.documents.interface.jobs import Need, Replica
from agent.documents.interface.owners import Operation
from agent.documents.interface.scans import Reader, documents_of_subject
from agent.documents.keys import FIRST_PUBLIC, DocumentKey
from agent.runtime.api.errors import NO, ApiError

AUTHORS_MAX: Final = 8
"""A chat with more authors is a group chat, even if only one is a user."""
LOOKUP_S: Final = 3.0
_SUBJECTS: Final = "SELECT DISTINCT subject || '' FROM $entries WHERE {scope} AND collection = ? AND document = ?"


class _CellSearch(Struct, frozen=True, array_like=True):
    user: str
    timeout_s: float


class _OwnerSearch(Struct, frozen=True, array_like=True):
    user: str
    partitions: list[int]


class Author(Struct, frozen=True, array_like=True):
    """Describes an author as their home knows them. `cell` is empty without a home."""

    name: str
    cell: str = ""
    is_placed: bool = False
    has_data: bool = False


_DESCRIBE: Final = Operation("cells.author", str, Author)
_PLACE: Final = Operation("cells.place_user", str, bool)
_USER_OF: Final = Operation("cells.private.user", str, str)
_SEARCH_CELL: Final = Operation("cells.private.search", _CellSearch, list[str])
_SEARCH_OWNER: Final = Operation("cells.private.scan", _OwnerSearch, list[str])


def _names_written_by(user: str, collections: set[str], reader: Reader) -> set[str]:
    found: set[str] = set()
    for collection in filter(names.has_names, collections):
        keys = (DocumentKey(collection, document) for document in documents_of_subject(reader, collection, user))
        found.update(map(names.name_of, filter(names.is_whole_name, keys)))
    return found


def _users_in(keys: list[DocumentKey], reader: Reader) -> set[str]:
    """A persona's own messages belong to no user."""
    users: set[str] = set()
    for key in keys:
        persona = ids.parse(key.id).persona if key.collection == PERSONAS else ""
        users.update(subject for (subject,) in reader.query(_SUBJECTS, *key) if subject and subject != persona)
    return {user for user in users if user >= FIRST_PUBLIC}


async def authors_of(cell: Cell, name: str) -> set[str] | None:
    """Return the authors of a name's data, or None if the name cannot be private. Call it at the name's owner."""
    if (await records.load_tenancy(cell.service, name)).is_placed:
        return None
    keys = await cell.documents_of(name)
    if not all(map(names.is_whole_name, keys)):
        return None
    if not keys:
        return set()
    (authors,) = await cell.scanner.run([partition_of(name)], partial(_users_in, keys), slow=True)
    return None if name in authors else authors


class Ownership:
    """Places users, and keeps their private names with them. Methods raise ApiError."""

    def __init__(self, cell: Cell, router: Router) -> None:
        self._router = router
        router.admit_writer = self._admit
        cell.forwarder.handle(_DESCRIBE, self._describe_here)
        cell.forwarder.handle(_PLACE, self._place_here)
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
        authors = await authors_of(self._cell, name)
        return await self._owner_among(authors or set(), LOOKUP_S)

    async def _owner_among(self, authors: set[str], timeout_s: float) -> str:
        if len(authors) == 1:
            return min(authors)
        if len(authors) > AUTHORS_MAX:
            return ""
        described = await asyncio.gather(*(self.describe(one, timeout_s) for one in authors))
        users = [one for one in described if one.is_placed or one.has_data]
        return users[0].name if len(users) == 1 and users[0].is_placed else ""

    # -- users

    async def describe(self, name: str, timeout_s: float) -> Author:
        """Ask a name's home about it. A cell of 0.6 knows of no placement."""
        cell = self._cell
        deadline = cell.now() + timeout_s
        home_name = names.name_in(name)
        answer = await self._router.run(Routed(home_name, Use.READ, timeout_s, CONFIRM, needs_data=False))
        if answer.home is None:
            return Author(name)
        try:
            author = await cell.call_nearest(answer.home.cell, partition_of(name), _DESCRIBE, home_name, deadline)
        except ApiError as error:
            if error.code != "not_implemented":
                raise
            return Author(name, answer.home.cell, has_data=True)
        return replace(author, name=name)

    async def place(self, user: str, home: str, deadline: float) -> bool:
        """Store that a backend has chosen the user's home. Returns False if she is leaving it."""
        try:
            return await self._cell.call_nearest(home, partition_of(user), _PLACE, user, deadline)
        except ApiError as error:
            if error.code != "not_implemented":
                raise
            return True

    async def _describe_here(self, name: str, peer: str) -> Author:
        is_placed = (await records.load_tenancy(self._cell.service, name)).is_placed
        has_data = not is_placed and bool(await self._cell.documents_of(name))
        return Author(name, self._cell.name, is_placed, has_data)

    async def _place_here(self, name: str, peer: str) -> bool:
        return await self._store(name, Tenancy(is_placed=True))

    # -- writes

    async def _admit(self, write: Routed) -> bool:
        """Record the owner before an author's first write. Returns False if the name is moving to that author's cell."""
        cell = self._cell
        tenancy = await records.load_tenancy(cell.service, write.name)
        if tenancy.has_considered(write.name, write.near) or not cell.is_home_region:
            return True
        earlier = await authors_of(cell, write.name) if write.is_whole_name else None
        if earlier is None or max(len(earlier), len(tenancy.writers)) >= AUTHORS_MAX:
            await self._store(write.name, Tenancy(is_shared=True))
            return True
        timeout_s = min(write.timeout_s / 2, LOOKUP_S)
        try:
            owner = await self._owner_among({*earlier, write.near}, timeout_s)
            target = await self._cell_to_follow(write, timeout_s) if owner == write.near else ""
        except ApiError:
            if not earlier:
                raise
            return True  # a chat that has begun goes on while a member's cell is down
        if target:
            return await self._follow(write, target, has_written=write.near in earlier)
        writers = tenancy.writers | {writer_digest(write.name, write.near)}
        await self._store(write.name, Tenancy(is_private=bool(owner), writers=writers))
        return True

    async def _follow(self, write: Routed, target: str, *, has_written: bool) -> bool:
        """Move a chat to its writer's cell. Returns True if the write need not wait, since her words are here already."""
        cell = self._cell
        query = MoveQuery(write.name, target, 0.0 if has_written else min(write.timeout_s / 2, LOOKUP_S))
        moving = cell.call_here(partition_of(write.name), MOVE, query, cell.now() + write.timeout_s)
        if has_written:
            with suppress(ApiError):  # her next write tries again
                await moving
            return True
        move = await moving
        if move["problem"] and move["cell"] == cell.name:
            raise ApiError(503, "moving", f"{write.name} must first move to cell {target}, but {move['problem']}", NO)
        return False

    async def _cell_to_follow(self, write: Routed, timeout_s: float) -> str:
        """Return the placed writer's cell, if the name must move there. Another's document, such as a profile, must not."""
        keys = await self._cell.documents_of(write.name)
        if any(key.collection != PERSONAS for key in keys):
            return ""
        writer = await self.describe(write.near, timeout_s)
        return writer.cell if writer.is_placed and writer.cell != self._cell.name else ""

    async def _store(self, name: str, tenancy: Tenancy) -> bool:
        """Returns False if a move has taken the name, or is about to."""
        own = self._cell.name
        members = self._cell.config.members
        abroad = {cell for cell, member in members.items() if member.region != members[own].region}

        def store(replica: Replica) -> bool:
            if records.read_tenancy(replica, name).is_placed:
                return True
            record = records.read(replica, records.key_of(name))
            if record is None or record.home.cell != own or record.stage == Stage.FROZEN:
                return False
            if tenancy.is_placed and record.stage == Stage.COPYING and record.target in abroad:
                return False
            records.store_tenancy(replica, own, name, tenancy)
            return True

        return await self._cell.commit(partition_of(name), store, [Need(records.key_of(name))])
