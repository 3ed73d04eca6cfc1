"""Finds the names that move with a user, and the chats that must not move with their prefix."""

from functools import partial
from typing import Final

from msgspec import Struct

from agent.documents.interface.owners import Operation
from agent.documents.interface.scans import Reader, documents_of_subject
from agent.documents.keys import DocumentKey, public
from agent.documents.replication.core.partitions import partition_of
from agent.roleplay.cells import names
from agent.roleplay.cells.cell import Cell
from agent.roleplay.cells.directory import records
from agent.roleplay.cells.directory.detached import DetachedChats
from agent.roleplay.cells.directory.placements import Placements
from agent.roleplay.cells.directory.records import Stage
from agent.roleplay.cells.directory.second_homes import OWNER_OF
from agent.roleplay.cells.directory.tenancy import Author, Role, Tenancy
from agent.roleplay.cells.ownership.contents import authors_of, contents_of, speaks_for_name, users_in_each, with_contents
from agent.roleplay.cells.ownership.recording import replace_tenancy
from agent.roleplay.cells.ownership.users import LOOKUP_S, Users
from agent.roleplay.chat.personas import ids

STEP_CHATS: Final = 128


class _CellSearch(Struct, frozen=True, array_like=True):
    user: str
    timeout_s: float


class _OwnerSearch(Struct, frozen=True, array_like=True):
    user: str
    partitions: list[int]


_SEARCH_CELL: Final = Operation("cells.private.search", _CellSearch, list[str])
_SEARCH_OWNER: Final = Operation("cells.private.scan", _OwnerSearch, list[str])
_OWNS_IN_CELL: Final = Operation("cells.private.owns_data", _CellSearch, bool)
_OWNS_AT_OWNER: Final = Operation("cells.private.owns_share", _OwnerSearch, bool)


def _names_recorded_for(user: str, reader: Reader) -> set[str]:
    return set(map(public, documents_of_subject(reader, records.COLLECTION, user)))


def _names_tagged_with(user: str, collections: set[str], reader: Reader) -> set[str]:
    """Find the names that are recorded as the user's, or that hold her data and could be."""
    found = _names_recorded_for(user, reader)
    for collection in filter(names.has_names, collections):
        for document in documents_of_subject(reader, collection, user):
            key = DocumentKey(collection, document)
            if names.is_whole_name(key):
                found.add(names.name_of(key))
            if ids.conversation_name(key) and names.name_of(key) != user:
                found.add(names.narrowest_name(key))
    return found


class PrivateNames:
    """Methods raise ApiError."""

    def __init__(self, cell: Cell, users: Users, placements: Placements, detached: DetachedChats) -> None:
        self._cell = cell
        self._users = users
        self._placements = placements
        self._detached = detached
        cell.forwarder.handle(OWNER_OF, self._user_here)
        cell.forwarder.handle(_SEARCH_CELL, self._search_cell)
        cell.forwarder.handle(_SEARCH_OWNER, self._search_owner)
        cell.forwarder.handle(_OWNS_IN_CELL, self._owns_in_cell)
        cell.forwarder.handle(_OWNS_AT_OWNER, self._owns_at_owner)

    async def user_of(self, name: str, home: str, deadline: float) -> str:
        """Empty unless the name is private."""
        return await self._cell.call(home, partition_of(name), OWNER_OF, name, deadline)

    async def stored_in(self, cell: str, user: str, deadline: float) -> list[str]:
        search = _CellSearch(user, deadline - self._cell.now())
        return await self._cell.call(cell, None, _SEARCH_CELL, search, deadline)

    async def _search_cell(self, search: _CellSearch, peer: str) -> list[str]:
        parts = await self._ask_all_owners(_SEARCH_OWNER, search)
        return sorted(name for part in parts for name in part)

    async def _ask_all_owners[R](self, operation: Operation[_OwnerSearch, R], search: _CellSearch) -> list[R]:
        cell = self._cell
        share = partial(_OwnerSearch, search.user)
        return await cell.forwarder.scatter(cell.service.partitions, operation, share, cell.now() + search.timeout_s)

    async def _search_owner(self, search: _OwnerSearch, peer: str) -> list[str]:
        collections = {collection for partition in search.partitions for collection in self._cell.collections(partition)}
        scan = partial(_names_tagged_with, search.user, collections)
        found = {name for part in await self._cell.scanner.run(search.partitions, scan, slow=True) for name in part}
        owned = [name for name in found if partition_of(name) in search.partitions]  # the others are left from chat's migration
        return [name for name in owned if await self._is_private_here(name, search.user)]

    async def _is_private_here(self, name: str, user: str) -> bool:
        record = await records.load(self._cell.service, name)
        if record is not None and not record.has_copy_in(self._cell.name):
            return False
        is_attached = record is None and names.has_prefix(name) and await self._is_resident(names.name_in(name))
        if is_attached and await self._unrecorded_owner(name):
            await self._detached.request(name, LOOKUP_S)
        return await self._user_here(name, "") == user

    async def _unrecorded_owner(self, chat: str) -> Author | None:
        """Return the placed user for whom a chat must be detached. She wrote it before her placement, or before others used its ID."""
        tenancy = await records.load_tenancy(self._cell.service, names.name_in(chat))
        if not tenancy.may_have_guests:
            return None
        authors = await authors_of(self._cell, chat)
        if await speaks_for_name(self._cell, chat, tenancy, authors):
            return None
        owner, _ = await self._users.placed_owner(chat, authors, LOOKUP_S)
        return owner

    async def _user_here(self, name: str, peer: str) -> str:
        """Return the recorded owner. Unrecorded authors, such as those whom a backup region has admitted, are recorded first."""
        if names.has_prefix(name) and not await records.is_detached(self._cell.service, name):
            return ""
        stored = await records.load_tenancy(self._cell.service, name)
        if stored.role == Role.PREFIX:
            return await self._owner_of_namesake(name)
        if stored.role > Role.ITEM or (stored.is_shared and not stored.is_inferred):
            return ""
        contents = await contents_of(self._cell, name)
        if contents.role == Role.UNKNOWN:
            return stored.owner
        is_open = stored.is_inferred and not stored.owner  # `place_user` may have been repeated since
        tenancy = with_contents(Tenancy() if is_open else stored, contents)
        if not tenancy.covers(name, Role.ITEM, contents.authors):
            candidates, failures = await self._users.describe_candidates(name, tenancy, contents.authors, LOOKUP_S)
            tenancy = tenancy.with_authors(name, contents.authors, candidates)
            if failures and not tenancy.is_shared:
                raise next(iter(failures.values()))
            await self._users.register(tenancy.owner, LOOKUP_S)
        await replace_tenancy(self._cell, name, stored, tenancy)
        return tenancy.owner

    async def _owner_of_namesake(self, name: str) -> str:
        if name not in map(ids.conversation_name, await self._cell.documents_of(name)):
            return ""
        owner, _ = await self._users.placed_owner(name, await authors_of(self._cell, name), LOOKUP_S)
        return owner.name if owner else ""

    async def adopt(self, name: str) -> None:
        """Record the tenancy of a resident that was written without one. Call it at the name's owner."""
        if await self._is_resident(name):
            await self._user_here(name, "")

    async def _is_resident(self, name: str) -> bool:
        record = await records.load(self._cell.service, name)
        return record is not None and record.home.cell == self._cell.name

    # -- whether a user still has data

    async def owns_data(self, cell: str, user: str, deadline: float) -> bool:
        """Return whether a cell is the home of a name that is recorded as the user's, and not as empty."""
        search = _CellSearch(user, deadline - self._cell.now())
        return await self._cell.call(cell, None, _OWNS_IN_CELL, search, deadline)

    async def _owns_in_cell(self, search: _CellSearch, peer: str) -> bool:
        return any(await self._ask_all_owners(_OWNS_AT_OWNER, search))

    async def _owns_at_owner(self, search: _OwnerSearch, peer: str) -> bool:
        parts = await self._cell.scanner.run(search.partitions, partial(_names_recorded_for, search.user), slow=True)
        for name in set().union(*parts):
            tenancy = await records.load_tenancy(self._cell.service, name)
            if not tenancy.is_empty and await self._is_resident(name):
                return True
        return False

    # -- before a prefix moves

    async def keep_private_chats(self, prefix: str) -> bool:
        """Detach the chats of users who are placed in this region, before a move copies their prefix.

        Such a chat is older than its user's placement, or could not be detached when she wrote it.
        """
        tenancy = await records.load_tenancy(self._cell.service, prefix)
        if names.has_prefix(prefix) or not tenancy.may_have_guests:
            return False
        keys = list(filter(ids.conversation_name, await self._cell.documents_of(prefix)))
        kept: list[bool] = []
        for start in range(0, len(keys), STEP_CHATS):
            for chat in await self._with_placed_guests(prefix, keys[start : start + STEP_CHATS]):
                kept.append(await self._keep_if_private(chat))
        return any(kept)

    async def _with_placed_guests(self, prefix: str, keys: list[DocumentKey]) -> list[str]:
        """Return the chats in which a placed user has written, other than the prefix's own."""
        cell = self._cell
        (authors,) = await cell.scanner.run([partition_of(prefix)], partial(users_in_each, keys), slow=True)
        guests = set().union(*authors) - {prefix}
        placed = await self._placements.noted_among(guests, cell.now() + LOOKUP_S) if guests else set()
        return [names.narrowest_name(key) for key, own in zip(keys, authors, strict=True) if own & placed]

    async def _keep_if_private(self, chat: str) -> bool:
        owner = await self._unrecorded_owner(chat)
        if owner is None or self._cell.is_abroad(owner.cell):
            return False
        await self._detached.detach(chat, Stage.COPYING)
        return True
