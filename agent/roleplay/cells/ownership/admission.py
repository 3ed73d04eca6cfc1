"""Records the role and the owner of each name before it is written.

Before a placed user's first write to her private name, its home moves it to her cell. A chat that shares its
name with other users' data is detached first. A *namesake* is a chat whose whole ID is also a prefix, as of its
attachments. They move together.

The rule reads the authors from stored documents. So new authors are admitted one at a time, and each write is stored
before the next is considered. An author who has been considered waits for nothing.
"""

import asyncio
from collections.abc import Collection
from contextlib import suppress
from typing import Final

from msgspec.structs import replace

from agent.documents.interface.service import Changed, DocumentService, State
from agent.documents.replica import ERASURES
from agent.documents.replication.core.partitions import partition_of
from agent.roleplay.cells import names
from agent.roleplay.cells.cell import Cell
from agent.roleplay.cells.directory import records
from agent.roleplay.cells.directory.detached import DetachedChats
from agent.roleplay.cells.directory.records import Stage
from agent.roleplay.cells.directory.tenancy import Author, Role, Tenancy, digest, role_of_write
from agent.roleplay.cells.moves.source import MOVE, MoveQuery
from agent.roleplay.cells.names import name_in
from agent.roleplay.cells.ownership.contents import Contents, authors_of, contents_of, speaks_for_name, with_contents
from agent.roleplay.cells.ownership.recording import replace_tenancy
from agent.roleplay.cells.ownership.users import LOOKUP_S, Users
from agent.roleplay.cells.routing.router import REPORT_S, Handle, Routed, Router, Use
from agent.runtime.api.errors import NO, ApiError

HEAD_START_S: Final = 0.5
"""Time for a write to reach the cell to which it has moved its chat. A waiting one that overtook it could move the chat back."""
GUESTS_MAX: Final = 50_000


class Guests:
    """Remembers the *guests* of chats: authors who write under another name, and do not own the chat.

    Saves a guest's further messages a call to that author's home.
    """

    def __init__(self, service: DocumentService) -> None:
        self._chats: dict[str, set[str]] = {}
        """By author."""
        self._added = 0
        service.change_listeners.append(self._on_changes)

    def unknown(self, chat: str, authors: Collection[str]) -> bool:
        """Return whether any of the authors may own the chat. The storage thread calls this too."""
        others = (author for author in authors if author != name_in(chat))
        return any(chat not in self._chats.get(author, ()) for author in others)

    def add(self, chat: str, authors: Collection[str]) -> None:
        if self._added >= GUESTS_MAX:
            self._chats.clear()
            self._added = 0
        self._added += len(authors)
        for author in authors:
            self._chats.setdefault(author, set()).add(chat)

    def discard(self, chat: str, authors: Collection[str]) -> None:
        for author in authors:
            self._chats.get(author, set()).discard(chat)

    def _on_changes(self, changed: Changed | None, before: State) -> None:
        """Forget all guests after an erasure. That of an author, a prefix or a persona can leave a chat to one user."""
        if changed is None or any(key.collection == ERASURES for key in changed):
            self._chats.clear()


def _role_of(write: Routed) -> Role:
    if write.use != Use.WRITE:
        return Role.USER
    return role_of_write(write.name, write.authors, is_whole_name=write.is_whole_name)


def _scope_of(write: Routed, tenancy: Tenancy) -> str:
    """Return the chat or the name whose owner a write may decide. The chats of a shared prefix are independent."""
    may_take_name = write.is_whole_name and tenancy.role < Role.USER and not tenancy.is_shared
    return write.name if may_take_name else write.chat or write.name


class Admission:
    """Sees each write at its name's home. Methods raise ApiError."""

    def __init__(self, cell: Cell, router: Router, users: Users, detached: DetachedChats) -> None:
        self._cell = cell
        self._users = users
        self._detached = detached
        self.guests = Guests(cell.service)
        self._deciding: dict[str, asyncio.Event] = {}
        """The scopes with a new author's write in flight. The event is set when that write ends."""
        router.admit_writer = self._run

    async def _run(self, write: Routed, handle: Handle) -> bytes | None:
        """Admit a request and handle it. Returns None if it must be routed again."""
        tenancy = await records.load_tenancy(self._cell.service, write.name)
        if tenancy.covers(write.name, _role_of(write), write.authors) and not self._has_new_guest(write, tenancy):
            return await self._handle(write, handle)
        if not write.authors:
            return await self._admit(write, handle)
        scope = _scope_of(write, tenancy)
        if scope in self._deciding:
            await self._await_decision(write, self._deciding[scope])
            return None
        self._deciding[scope] = asyncio.Event()
        try:
            return await self._admit(write, handle)
        finally:
            self._deciding.pop(scope).set()

    async def _await_decision(self, write: Routed, decided: asyncio.Event) -> None:
        """Wait for another author's write, which may move or detach the chat."""
        with suppress(TimeoutError):
            async with asyncio.timeout(write.timeout_s):
                await decided.wait()
                record = await records.load(self._cell.service, write.name)
                if record is not None and record.home.cell != self._cell.name:
                    await asyncio.sleep(HEAD_START_S)

    def _has_new_guest(self, write: Routed, tenancy: Tenancy) -> bool:
        """Return whether an author may own the write's chat although its name's tenancy does not show that."""
        if names.has_prefix(write.name):
            return tenancy.is_shared and self.guests.unknown(write.name, write.authors)
        if not write.chat or not self.guests.unknown(write.chat, write.authors):
            return False
        return tenancy.may_have_guests or not tenancy.covers(write.name, Role.ITEM, write.authors)

    async def _admit(self, write: Routed, handle: Handle) -> bytes | None:
        """Record what a request shows about its name, and handle it unless it must be routed again."""
        # A chat that leaves must not make its name shared first. One below a name must make that a prefix.
        if write.is_whole_name:
            steps = (self._admit_guests, self._admit_name)
        else:
            steps = (self._admit_name, self._admit_guests)
        for admit in steps:
            if not await admit(write):
                return None
        return await self._handle(write, handle)

    async def _handle(self, write: Routed, handle: Handle) -> bytes:
        if write.deletes_chat:
            await self._reconsider(write)
        try:
            return await handle(write)
        except ApiError as error:
            if error.status < 500:
                await self._on_refusal(write)
            raise

    async def _admit_guests(self, write: Routed) -> bool:
        """Detach a chat that the write makes a placed user's, or move a namesake. Returns False if it has."""
        cell = self._cell
        chat = write.chat
        tenancy = await records.load_tenancy(cell.service, write.name)
        if not self._has_new_guest(write, tenancy):
            return True
        if not chat:
            return await self._admit_to_detached_group(write, tenancy)
        earlier = await authors_of(cell, chat)
        authors = earlier | write.authors
        moves_whole = await speaks_for_name(cell, chat, tenancy, authors)
        if moves_whole and tenancy.is_shared and earlier:  # a group chat
            self.guests.add(chat, write.authors)
            return True
        if moves_whole and not tenancy.is_shared and (tenancy.role <= Role.ITEM or not write.is_chat):
            return True
        return await self._lead_to_owner(write, earlier, is_namesake=moves_whole and not tenancy.is_shared)

    async def _admit_to_detached_group(self, write: Routed, tenancy: Tenancy) -> bool:
        """Let a detached group chat become private again if an erasure has emptied it."""
        if not await authors_of(self._cell, write.name):
            return await self._store_for_write(write.name, tenancy, tenancy.reopened())
        self.guests.add(write.name, write.authors)
        return True

    async def _lead_to_owner(self, write: Routed, earlier: set[str], *, is_namesake: bool) -> bool:
        """Start a chat on its way to its owner, if she is placed. Returns False if the write must be routed again."""
        deadline = self._cell.now() + write.timeout_s
        timeout_s = min(write.timeout_s / 2, LOOKUP_S)
        owner, failures = await self._users.placed_owner(write.chat, earlier | write.authors, timeout_s)
        may_stay = owner is not None and (owner.name in earlier or owner.cell == self._cell.name)
        if owner is None or (may_stay and is_namesake):
            if not failures:
                self.guests.add(write.chat, write.authors)
            return True
        try:
            if not is_namesake:
                await self._detached.request(write.chat, timeout_s)
                return False
            if owner.name in failures:
                raise failures[owner.name]
            await self._follow(write, owner.cell, timeout_s)
            return False
        except ApiError as error:
            is_prefix_moving = error.code == "moving" and not is_namesake
            if is_prefix_moving and owner.name not in earlier:
                await self._await_move(write.name, deadline)
                return False
            if may_stay:
                return True  # her next write tries again
            raise

    async def _await_move(self, prefix: str, deadline: float) -> None:
        """Wait for the next step of a prefix's move, during which none of its chats can be detached."""
        service = self._cell.service
        with service.watching(records.key_of(prefix)) as changed, suppress(TimeoutError):
            record = await records.load(service, prefix)
            if record is not None and record.stage != Stage.SETTLED:
                await asyncio.wait_for(changed.wait(), deadline - self._cell.now())

    async def _on_refusal(self, write: Routed) -> None:
        """Keep an author who has stored nothing from making a chat shared."""
        with suppress(ApiError):
            is_shared = (await records.load_tenancy(self._cell.service, write.name)).is_shared
            if is_shared and write.authors and write.authors - await authors_of(self._cell, write.name):
                await self._reconsider(write)

    async def _reconsider(self, write: Routed) -> None:
        """Have the next write or move apply the rule again to a chat without an owner."""
        stored = await records.load_tenancy(self._cell.service, write.name)
        if write.chat and stored.may_have_guests:
            self.guests.discard(write.chat, await authors_of(self._cell, write.chat))
        if stored.role <= Role.ITEM and not stored.owner:
            await self._store_for_write(write.name, stored, stored.reopened())

    async def _admit_name(self, write: Routed) -> bool:
        name = write.name
        role = _role_of(write)
        stored = await records.load_tenancy(self._cell.service, name)
        if stored.covers(name, role, write.authors):
            return True
        tenancy = stored.raised_to(role)
        if tenancy.role == Role.ITEM:
            contents = await contents_of(self._cell, name)
            tenancy = with_contents(stored, contents).raised_to(role)
            if not tenancy.covers(name, role, write.authors):
                return await self._admit_authors(write, stored, tenancy, contents)
        if stored.is_empty:
            with suppress(ApiError):  # its owner may have stopped counting
                await self._users.register(tenancy.owner, min(write.timeout_s / 2, LOOKUP_S))
        return await self._store_for_write(name, stored, tenancy)

    async def _admit_authors(self, write: Routed, stored: Tenancy, before: Tenancy, contents: Contents) -> bool:
        name = write.name
        authors = contents.authors | write.authors
        timeout_s = min(write.timeout_s / 2, LOOKUP_S)
        candidates, failures = await self._users.describe_candidates(name, before, authors, timeout_s)
        tenancy = before.with_authors(name, authors, candidates)
        if tenancy.is_shared and write.chat and contents.authors <= await authors_of(self._cell, write.chat):
            tenancy = replace(tenancy, group_chat=digest(name, write.chat))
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
                await self._follow(write, owner.cell, wait_s, precedes_owner=True)
                return False
            if is_bound or before.is_astray:
                with suppress(ApiError):  # her next write tries again
                    return not await self._follow(write, owner.cell, wait_s)
                return True
        if tenancy.owner != stored.owner or stored.is_empty:
            try:
                await self._users.register(tenancy.owner, timeout_s)
            except ApiError:
                return True
        return await self._store_for_write(name, stored, tenancy)

    async def _follow(self, write: Routed, target: str, wait_s: float, *, precedes_owner: bool = False) -> bool:
        """Move a chat to its writer's cell, and return whether it has left.

        With a `wait_s`, an obstacle fails the write only at its deadline.
        """
        cell = self._cell
        deadline = cell.now() + write.timeout_s
        while True:
            query = MoveQuery(write.name, target, wait_s, precedes_owner=precedes_owner)
            move = await cell.call(cell.name, partition_of(write.name), MOVE, query, deadline)
            if move["cell"] != cell.name or not move["problem"]:
                return move["cell"] != cell.name
            wait_s = min(wait_s, deadline - REPORT_S - cell.now())
            if wait_s <= 0:
                raise ApiError(503, "moving", f"{write.name} must first move to cell {target}, but {move['problem']}", NO)

    async def _store_for_write(self, name: str, stored: Tenancy, tenancy: Tenancy) -> bool:
        """Store a tenancy if possible. A deletion must work on a full volume, and only the home region counts users."""
        if self._cell.is_home_region and await records.load(self._cell.service, name) is not None:
            with suppress(ApiError):
                return await replace_tenancy(self._cell, name, stored, tenancy)
        return True
