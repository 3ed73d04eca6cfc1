"""Places users, and asks their homes which of a name's authors are users."""

import asyncio
from typing import Final

from agent.documents.interface.owners import Operation
from agent.documents.replication.core.partitions import partition_of
from agent.roleplay.cells import names
from agent.roleplay.cells.cell import Cell
from agent.roleplay.cells.directory import records
from agent.roleplay.cells.directory.placements import Placements
from agent.roleplay.cells.directory.second_homes import DESCRIBE
from agent.roleplay.cells.directory.tenancy import AUTHORS_MAX, Author, Role, Tenancy
from agent.roleplay.cells.moves.late_writes import MERGE_ROLE
from agent.roleplay.cells.moves.source import MOVE, MoveQuery
from agent.roleplay.cells.ownership.contents import contents_of
from agent.roleplay.cells.ownership.recording import replace_tenancy
from agent.roleplay.cells.routing.router import CONFIRM, Routed, Router, Use
from agent.runtime.api.errors import NO, ApiError

LOOKUP_S: Final = 3.0

_PLACE: Final = Operation("cells.place_user", str, bool)


class Users:
    """Methods raise ApiError."""

    def __init__(self, cell: Cell, router: Router, placements: Placements) -> None:
        self._cell = cell
        self._router = router
        self._placements = placements
        cell.forwarder.handle(DESCRIBE, self._describe_here)
        cell.forwarder.handle(MERGE_ROLE, self._merge_role_here)
        cell.forwarder.handle(_PLACE, self._place_here)

    async def describe(self, name: str, timeout_s: float) -> Author:
        """Ask a name's home about it."""
        deadline = self._cell.now() + timeout_s
        answer = await self._router.run(Routed(name, Use.READ, timeout_s, CONFIRM, needs_data=False))
        if answer.home is None:
            return Author(name)
        return await self._cell.call_nearest(answer.home.cell, partition_of(name), DESCRIBE, name, deadline)

    async def describe_candidates(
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

    async def placed_owner(self, chat: str, authors: set[str], timeout_s: float) -> tuple[Author | None, dict[str, ApiError]]:
        """Return a chat's owner if she is placed, and the errors that leave this in doubt."""
        if names.name_in(chat) in authors:
            return None, {}
        candidates, failures = await self.describe_candidates(chat, Tenancy(), authors, timeout_s)
        tenancy = Tenancy().with_authors(chat, authors, candidates)
        if tenancy.is_shared:
            return None, {}
        owners = (one for one in candidates if one.name == tenancy.owner and one.is_placed)
        return next(owners, None), failures

    async def place(self, user: str, home: str, deadline: float) -> bool:
        """Store that a backend has chosen the user's home. Returns False if she is leaving it."""
        return await self._cell.call_nearest(home, partition_of(user), _PLACE, user, deadline)

    async def register(self, owner: str, timeout_s: float) -> None:
        """Make an owner a user, who lives in this cell unless she has a home."""
        if owner:
            await self._router.run(Routed(owner, Use.WATCH, timeout_s, CONFIRM, cell=self._cell.name, needs_data=False))

    # -- at the user's home

    async def _describe_here(self, name: str, peer: str) -> Author:
        is_placed = (await records.load_tenancy(self._cell.service, name)).is_placed
        has_data = not is_placed and (await contents_of(self._cell, name)).role == Role.PREFIX
        return Author(name, self._cell.name, is_placed, has_data)

    async def _place_here(self, name: str, peer: str) -> bool:
        stored = await records.load_tenancy(self._cell.service, name)
        if not await replace_tenancy(self._cell, name, stored, Tenancy(Role.PLACED), stays_in_region=not stored.is_placed):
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
        if role == Role.PLACED and self._cell.is_abroad(second_home):
            await cell.call_here(partition_of(name), MOVE, MoveQuery(name, second_home, 0.0), cell.now() + LOOKUP_S)
        if not await replace_tenancy(self._cell, name, stored, Tenancy(role)):
            raise ApiError(503, "moving", f"{name} is moving to another cell", NO)
        return True
