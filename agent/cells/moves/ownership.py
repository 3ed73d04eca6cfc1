"""Records the role and the owner of each name before it is written, by the rule in `directory.tenancy`.

Before a placed user's first write to her private name, its home moves it to her cell. A chat below another
name is detached first. A *namesake* is a chat whose whole ID is also a prefix, as of its attachments. They move together.
"""

import asyncio
from contextlib import suppress
from functools import partial
from typing import Final, NamedTuple

from msgspec import Struct
from msgspec.structs import replace

from agent.cells import names
from agent.cells.cell import Cell, unless_too_old
from agent.cells.directory import records
from agent.cells.directory.detached import DETACH, DetachedChats
from agent.cells.directory.guests import Guests
from agent.cells.directory.homes import Homes
from agent.cells.directory.placements import Placements
from agent.cells.directory.records import Stage
from agent.cells.directory.second_homes import DESCRIBE
from agent.cells.directory.tenancy import AUTHORS_MAX, Author, Role, Tenancy, role_of_write
from agent.cells.moves.late_writes import MERGE_ROLE
from agent.cells.moves.removal import in_steps
from agent.cells.moves.source import MOVE, MoveQuery
from agent.cells.routing.router import CONFIRM, Routed, Router, Use
from agent.chat.personas import ids
from agent.chat.personas.model import COLLECTION as PERSONAS
from agent.core.replication.partitions import partition_of
from agent.core.yjs.versions import SUFFIX as VERSIONS_SUFFIX
from agent.documents.interface.jobs import Need, Replica
from agent.documents.interface.owners import Operation
from agent.documents.interface.scans import Reader, documents_of_subject
from agent.documents.keys import FIRST_PUBLIC, DocumentKey, public
from agent.runtime.api.errors import NO, ApiError
from agent.scenes.records import COLLECTION as SCENES

LOOKUP_S: Final = 3.0
_SUBJECTS: Final = "SELECT DISTINCT subject || '' FROM $entries WHERE {scope} AND collection = ? AND document = ?"


class _CellSearch(Struct, frozen=True, array_like=True):
    user: str
    timeout_s: float


class _OwnerSearch(Struct, frozen=True, array_like=True):
    user: str
    partitions: list[int]


_PLACE: Final = Operation("cells.place_user", str, bool)
_USER_OF: Final = Operation("cells.private.user", str, str)
_SEARCH_CELL: Final = Operation("cells.private.search", _CellSearch, list[str])
_SEARCH_OWNER: Final = Operation("cells.private.scan", _OwnerSearch, list[str])


def _names_tagged_with(user: str, collections: set[str], reader: Reader) -> set[str]:
    """Find the names that are recorded as the user's, or that hold her data and could be."""
    found = set(map(public, documents_of_subject(reader, records.COLLECTION, user)))
    for collection in filter(names.has_names, collections):
        for document in documents_of_subject(reader, collection, user):
            key = DocumentKey(collection, document)
            if names.is_whole_name(key) or (ids.conversation_name(key) and names.name_of(key) != user):
                found.add(names.narrowest_name(key))
    return found


def _users_in(keys: list[DocumentKey], reader: Reader) -> set[str]:
    """A persona's own messages belong to no user."""
    users: set[str] = set()
    for key in keys:
        persona = ids.parse(key.id).persona if key.collection == PERSONAS else ""
        users.update(subject for (subject,) in reader.query(_SUBJECTS, *key) if subject and subject != persona)
    return {names.name_in(user) for user in users if user >= FIRST_PUBLIC}


def _users_in_each(keys: list[DocumentKey], reader: Reader) -> list[set[str]]:
    return [_users_in([key], reader) for key in keys]


def _is_part_of_item(key: DocumentKey) -> bool:
    """Return whether a document is a whole name, or an event or a saved version of one."""
    separator = "/@" if key.collection == SCENES else VERSIONS_SUFFIX
    return names.is_whole_name(DocumentKey(key.collection, key.id.partition(separator)[0]))


class _Contents(NamedTuple):
    role: Role
    authors: set[str]
    """Empty unless the name can be private."""


def _with_contents(tenancy: Tenancy, contents: _Contents) -> Tenancy:
    if tenancy.role == Role.UNKNOWN and contents.role == Role.ITEM:
        return Tenancy(Role.ITEM, is_inferred=bool(contents.authors))
    return tenancy.raised_to(contents.role)


class Ownership:
    """Places users, and keeps their private names with them. Methods raise ApiError."""

    def __init__(self, cell: Cell, homes: Homes, router: Router, placements: Placements, detached: DetachedChats) -> None:
        self._cell = cell
        self._homes = homes
        self._router = router
        self._placements = placements
        self._detached = detached
        self.guests = Guests(cell.service)
        router.admit_writer = self._admit
        router.on_refusal = self._on_refusal
        cell.forwarder.handle(DESCRIBE, self._describe_here)
        cell.forwarder.handle(MERGE_ROLE, self._merge_role_here)
        cell.forwarder.handle(_PLACE, self._place_here)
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
        share = partial(_OwnerSearch, search.user)
        parts = await cell.forwarder.scatter(cell.service.partitions, _SEARCH_OWNER, share, deadline)
        return sorted(name for part in parts for name in part)

    async def _search_owner(self, search: _OwnerSearch, peer: str) -> list[str]:
        collections = {collection for partition in search.partitions for collection in self._cell.collections(partition)}
        scan = partial(_names_tagged_with, search.user, collections)
        found = {name for part in await self._cell.scanner.run(search.partitions, scan, slow=True) for name in part}
        owned = [name for name in found if partition_of(name) in search.partitions]  # the others are left from the first layout
        return [name for name in owned if await self._is_private_here(name, search.user)]

    async def _is_private_here(self, name: str, user: str) -> bool:
        record = await records.load(self._cell.service, name)
        if record is not None and not record.has_copy_in(self._cell.name):
            return False
        if record is None and names.has_prefix(name) and await self._is_resident(names.name_in(name)):
            owner, _ = await self._placed_owner(name, await self._authors_of(name), LOOKUP_S)
            if owner is not None:  # she wrote it before her placement was stored
                await self._detach(name, LOOKUP_S)
        return await self._user_here(name, "") == user

    async def _user_here(self, name: str, peer: str) -> str:
        """Return the recorded owner. Authors whom 0.6 or a backup region has admitted are recorded first."""
        if names.has_prefix(name) and not await records.is_detached(self._cell.service, name):
            return ""
        stored = await records.load_tenancy(self._cell.service, name)
        if stored.role == Role.PREFIX:
            return await self._owner_of_namesake(name)
        if stored.role > Role.ITEM or (stored.is_shared and not stored.is_inferred):
            return ""
        contents = await self._contents(name)
        if contents.role == Role.UNKNOWN:
            return stored.owner
        is_open = stored.is_inferred and not stored.owner  # `place_user` may have been repeated since
        tenancy = _with_contents(Tenancy() if is_open else stored, contents)
        if not tenancy.covers(name, Role.ITEM, contents.authors):
            candidates, failures = await self._describe_candidates(name, tenancy, contents.authors, LOOKUP_S)
            tenancy = tenancy.with_authors(name, contents.authors, candidates)
            if failures and not tenancy.is_shared:
                raise next(iter(failures.values()))
            await self._register(tenancy.owner, LOOKUP_S)
        await self.store(name, stored, tenancy)
        return tenancy.owner

    async def adopt(self, name: str) -> None:
        """Record the tenancy of a resident that was written without one. Call it at the name's owner."""
        if await self._is_resident(name):
            await self._user_here(name, "")

    async def _is_resident(self, name: str) -> bool:
        record = await records.load(self._cell.service, name)
        return record is not None and record.home.cell == self._cell.name

    async def _contents(self, name: str) -> _Contents:
        keys = await self._cell.documents_of(name)
        if not keys:
            return _Contents(Role.UNKNOWN, set())
        if not names.has_prefix(name):
            if not all(map(_is_part_of_item, keys)):
                return _Contents(Role.PREFIX, set())
            keys = list(filter(names.is_whole_name, keys))
        scan = partial(_users_in, keys)
        (authors,) = await self._cell.scanner.run([partition_of(name)], scan, slow=True)
        role = role_of_write(name, authors, is_whole_name=True)
        return _Contents(role, authors)

    async def _describe_candidates(
        self, name: str, tenancy: Tenancy, authors: set[str], timeout_s: float
    ) -> tuple[list[Author], dict[str, ApiError]]:
        """Return the possible owners and the errors for those whose homes are down. Of these, only placed users count."""
        described: list[Author] = []
        failures: dict[str, ApiError] = {}

        async def describe(author: str) -> None:
            try:
                described.append(await self.describe(author, timeout_s))
            except ApiError as error:
                failures[author] = error
                if await self._placements.is_noted(author):
                    described.append(Author(author, is_placed=True))

        if len(authors) <= AUTHORS_MAX:
            await asyncio.gather(*map(describe, tenancy.candidates(name, authors)))
        return described, failures

    # -- users

    async def describe(self, name: str, timeout_s: float) -> Author:
        """Ask a name's home about it. A cell of 0.6 knows of no placement."""
        deadline = self._cell.now() + timeout_s
        answer = await self._router.run(Routed(name, Use.READ, timeout_s, CONFIRM, needs_data=False))
        if answer.home is None:
            return Author(name)
        with unless_too_old():
            return await self._cell.call_nearest(answer.home.cell, partition_of(name), DESCRIBE, name, deadline)
        return Author(name, answer.home.cell, has_data=True)

    async def place(self, user: str, home: str, deadline: float) -> bool:
        """Store that a backend has chosen the user's home. Returns False if she is leaving it."""
        with unless_too_old():
            return await self._cell.call_nearest(home, partition_of(user), _PLACE, user, deadline)
        return True

    async def _register(self, owner: str, timeout_s: float) -> None:
        """Make an owner a user, who lives in this cell unless she has a home."""
        if owner:
            await self._router.run(Routed(owner, Use.WATCH, timeout_s, CONFIRM, cell=self._cell.name, needs_data=False))

    async def _describe_here(self, name: str, peer: str) -> Author:
        is_placed = (await records.load_tenancy(self._cell.service, name)).is_placed
        has_data = not is_placed and (await self._contents(name)).role == Role.PREFIX
        return Author(name, self._cell.name, is_placed, has_data)

    async def _place_here(self, name: str, peer: str) -> bool:
        stored = await records.load_tenancy(self._cell.service, name)
        if not await self.store(name, stored, Tenancy(Role.PLACED), stays_in_region=not stored.is_placed):
            return False
        record = await records.load(self._cell.service, name)
        if record is None:
            return False
        await self._placements.announce(name, record.home)
        return True

    async def _merge_role_here(self, request: tuple[str, Role, str], peer: str) -> bool:
        """Take over another copy's role. A user whom only a second home has placed returns to that region."""
        name, role, second_home = request
        cell = self._cell
        stored = await records.load_tenancy(cell.service, name)
        if role <= stored.role:
            return True
        if role == Role.PLACED and self._is_abroad(second_home):
            await cell.call_here(partition_of(name), MOVE, MoveQuery(name, second_home, 0.0), cell.now() + LOOKUP_S)
        if not await self.store(name, stored, Tenancy(role)):
            raise ApiError(503, "moving", f"{name} is moving to another cell", NO)
        return True

    # -- chats below another name

    async def keep_private_chats(self, prefix: str) -> bool:
        """Detach the chats of users who are placed in this region, before a move copies their prefix.

        Such a chat is older than its user's placement, or could not be detached when she wrote it.
        """
        cell = self._cell
        keys = [key for key in await cell.documents_of(prefix) if names.narrowest_name(key) not in ("", prefix)]
        chats_of: dict[str, set[str]] = {}
        for step in in_steps(keys):
            (found,) = await cell.scanner.run([partition_of(prefix)], partial(_users_in_each, step), slow=True)
            for key, authors in zip(step, found, strict=True):
                for author in authors - {prefix}:
                    chats_of.setdefault(author, set()).add(names.narrowest_name(key))
        kept: list[bool] = []
        with unless_too_old():
            for author, chats in chats_of.items():
                noted = await cell.call_here(partition_of(author), DESCRIBE, author, cell.now() + LOOKUP_S)
                if noted.is_placed:
                    for chat in chats:
                        kept.append(await self._keep_if_private(chat))
        return any(kept)

    async def _keep_if_private(self, chat: str) -> bool:
        owner, _ = await self._placed_owner(chat, await self._authors_of(chat), LOOKUP_S)
        if owner is None or self._is_abroad(owner.cell):
            return False
        await self._detached.detach(chat, Stage.COPYING)
        return True

    async def _owner_of_namesake(self, name: str) -> str:
        if name not in map(ids.conversation_name, await self._cell.documents_of(name)):
            return ""
        owner, _ = await self._placed_owner(name, await self._authors_of(name), LOOKUP_S)
        return owner.name if owner else ""

    async def _authors_of(self, name: str) -> set[str]:
        scan = partial(_users_in, await self._cell.documents_of(name))
        (authors,) = await self._cell.scanner.run([partition_of(name)], scan, slow=True)
        return authors

    async def _admit_guests(self, write: Routed) -> bool:
        """Detach a chat that the write makes a placed user's, or move a namesake. Returns False if it has."""
        chat = write.chat or write.name
        if not self.guests.unknown(chat, write.authors):
            return True
        timeout_s = min(write.timeout_s / 2, LOOKUP_S)
        earlier = await self._authors_of(chat)
        owner, failures = await self._placed_owner(chat, earlier | write.authors, timeout_s)
        may_stay = owner is not None and (owner.name in earlier or owner.cell == self._cell.name)
        if owner is None or (may_stay and not write.chat):
            if not failures:
                self.guests.add(chat, write.authors)
            return True
        try:
            if write.chat:
                return not await self._detach(chat, timeout_s)
            if owner.name in failures:
                raise failures[owner.name]
            await self._follow(write, owner.cell, timeout_s)
            return False
        except ApiError as error:
            stays_in_her_cell = owner.cell == self._cell.name and error.code != "moving"
            if owner.name in earlier or stays_in_her_cell:
                return True  # her next write tries again
            raise

    async def _placed_owner(self, chat: str, authors: set[str], timeout_s: float) -> tuple[Author | None, dict[str, ApiError]]:
        """Return a chat's owner if she is placed, and the errors that leave this in doubt."""
        if names.name_in(chat) in authors:
            return None, {}
        candidates, failures = await self._describe_candidates(chat, Tenancy(), authors, timeout_s)
        tenancy = Tenancy().with_authors(chat, authors, candidates)
        if tenancy.is_shared:
            return None, {}
        owners = (one for one in candidates if one.name == tenancy.owner and one.is_placed)
        return next(owners, None), failures

    async def _detach(self, chat: str, timeout_s: float) -> bool:
        """Returns False during an upgrade from 0.6."""
        cell = self._cell
        with unless_too_old():
            await cell.call(cell.name, partition_of(chat), DETACH, chat, cell.now() + timeout_s)
            await self._homes.await_record(chat, timeout_s)  # in a backup region
            return True
        return False

    # -- writes

    async def _admit(self, write: Routed) -> bool:
        """Record what a request shows about its name. Returns False if it must be routed again."""
        if not await self._admit_name(write):
            return False
        if write.deletes_chat:
            await self._reconsider(write)
        if write.chat or await self._is_to_namesake(write):
            return await self._admit_guests(write)
        return True

    async def _is_to_namesake(self, write: Routed) -> bool:
        if not (write.is_chat and write.is_whole_name and write.authors - {write.name}):
            return False
        return (await records.load_tenancy(self._cell.service, write.name)).role == Role.PREFIX

    async def _on_refusal(self, write: Routed) -> None:
        """Keep an author who has stored nothing from making a chat shared."""
        with suppress(ApiError):
            is_shared = (await records.load_tenancy(self._cell.service, write.name)).is_shared
            if is_shared and write.authors and write.authors - await self._authors_of(write.name):
                await self._reconsider(write)

    async def _reconsider(self, write: Routed) -> None:
        """Have the next write or move apply the rule again to a chat without an owner."""
        chat = write.chat or write.name
        stored = await records.load_tenancy(self._cell.service, write.name)
        if stored.role > Role.ITEM:
            self.guests.discard(chat, await self._authors_of(chat))
        elif not stored.owner:
            reopened = replace(stored, authors=frozenset(), is_shared=False)
            await self._store_for_write(write.name, stored, reopened)

    async def _admit_name(self, write: Routed) -> bool:
        name = write.name
        role = Role.USER
        if write.use == Use.WRITE:
            role = role_of_write(name, write.authors, is_whole_name=write.is_whole_name)
        stored = await records.load_tenancy(self._cell.service, name)
        if stored.covers(name, role, write.authors):
            return True
        tenancy = stored.raised_to(role)
        if tenancy.role == Role.ITEM:
            contents = await self._contents(name)
            tenancy = _with_contents(stored, contents).raised_to(role)
            if not tenancy.covers(name, role, write.authors):
                return await self._admit_authors(write, stored, tenancy, contents)
        return await self._store_for_write(name, stored, tenancy)

    async def _admit_authors(self, write: Routed, stored: Tenancy, before: Tenancy, contents: _Contents) -> bool:
        name = write.name
        authors = contents.authors | write.authors
        timeout_s = min(write.timeout_s / 2, LOOKUP_S)
        candidates, failures = await self._describe_candidates(name, before, authors, timeout_s)
        tenancy = before.with_authors(name, authors, candidates)
        owner = next((one for one in candidates if one.name == tenancy.owner), Author(""))
        # Only a chat follows its owner. A document may be another's, such as a profile.
        writes_abroad = write.is_chat and owner.name in write.authors and owner.cell != self._cell.name
        is_first_word = owner.name not in contents.authors
        must_follow = writes_abroad and owner.is_placed and is_first_word
        if must_follow and owner.name in failures:
            raise failures[owner.name]
        if failures and not tenancy.is_shared and not must_follow:
            # The chat goes on, and a later write or a move records its authors.
            is_astray = before.is_astray or not contents.authors
            return await self._store_for_write(name, stored, replace(before, is_astray=is_astray))
        if writes_abroad and owner.cell:
            wait_s = timeout_s if is_first_word else 0.0
            is_bound = owner.is_placed or owner.name == names.name_in(name)
            if is_bound and is_first_word:
                await self._follow(write, owner.cell, wait_s)
                return False
            if is_bound or before.is_astray:
                with suppress(ApiError):  # her next write tries again
                    return not await self._follow(write, owner.cell, wait_s)
                return True
        if tenancy.owner != stored.owner:
            try:
                await self._register(tenancy.owner, timeout_s)
            except ApiError:
                return True
        return await self._store_for_write(name, stored, tenancy)

    async def _follow(self, write: Routed, target: str, wait_s: float) -> bool:
        """Move a chat to its writer's cell, and return whether it has left."""
        cell = self._cell
        query = MoveQuery(write.name, target, wait_s)
        move = await cell.call(cell.name, partition_of(write.name), MOVE, query, cell.now() + write.timeout_s)
        if move["problem"] and move["cell"] == cell.name:
            raise ApiError(503, "moving", f"{write.name} must first move to cell {target}, but {move['problem']}", NO)
        return move["cell"] != cell.name

    async def _store_for_write(self, name: str, stored: Tenancy, tenancy: Tenancy) -> bool:
        """Store a tenancy if possible. A deletion must work on a full volume, and only the home region counts users."""
        if self._cell.is_home_region and await records.load(self._cell.service, name) is not None:
            with suppress(ApiError):
                return await self.store(name, stored, tenancy)
        return True

    def _is_abroad(self, cell: str) -> bool:
        members = self._cell.config.members
        return cell in members and members[cell].region != members[self._cell.name].region

    async def store(self, name: str, former: Tenancy, tenancy: Tenancy, *, stays_in_region: bool = False) -> bool:
        """Replace a tenancy. Returns False if it has changed, or if a move has taken the name or is about to."""
        own = self._cell.name

        def store(replica: Replica) -> bool:
            record = records.read(replica, records.key_of(name))
            if record is None or record.home.cell != own or record.stage == Stage.FROZEN:
                return False
            if stays_in_region and record.stage == Stage.COPYING and self._is_abroad(record.target):
                return False
            if records.read_tenancy(replica, name) not in (former, tenancy):
                return False
            records.store_tenancy(replica, own, name, tenancy)
            return True

        return tenancy == former or await self._cell.commit(partition_of(name), store, [Need(records.key_of(name))])
