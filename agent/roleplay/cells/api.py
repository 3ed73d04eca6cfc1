"""Handles the routes about cells."""

import asyncio
from typing import Final

from msgspec.json import Decoder

from agent.documents.cells.births import ACCEPT_EMPTY
from agent.documents.interface.routes import path_name, wait_time
from agent.documents.keys import check_name
from agent.documents.replication.core.partitions import partition_of
from agent.roleplay.cells.cell import Cell
from agent.roleplay.cells.directory.census import Census
from agent.roleplay.cells.endpoints import UserMoveRequest, UserPlacement
from agent.roleplay.cells.moves.source import MOVE, MoveQuery
from agent.roleplay.cells.names import has_prefix, without_persona
from agent.roleplay.cells.ownership.private_names import PrivateNames
from agent.roleplay.cells.ownership.users import Users
from agent.roleplay.cells.responses import AcceptedEmpty, CellsStatus, CellUsers, UserCell, UserMove, UserNames
from agent.roleplay.cells.routing.router import CONFIRM, Routed, Router, Use
from agent.runtime.api.call import Call
from agent.runtime.api.errors import NO, ApiError, bad

RETRY_S: Final = 0.1
_PLACEMENT: Final = Decoder(UserPlacement)
_MOVE: Final = Decoder(UserMoveRequest)


def _user_of(call: Call) -> str:
    user = path_name(call)
    if "/" in user and user != "/":
        raise bad("user", user, "a name without a slash")
    return user


def _name_of(call: Call) -> str:
    """Return the user or the chat in the path."""
    name = path_name(call)
    if not has_prefix(name):
        return _user_of(call)
    if without_persona(name) == name:
        raise bad("user", name, "a name without a slash, or a chat as ID/@PERSONA")
    return check_name("ID", name)


class CellsApi:
    def __init__(self, cell: Cell, router: Router, census: Census, users: Users, private_names: PrivateNames) -> None:
        self._cell = cell
        self._router = router
        self._census = census
        self._users = users
        self._private_names = private_names

    async def report(self, timeout_s: float) -> CellsStatus:
        config = self._cell.config
        return CellsStatus(name=config.name, directory=config.directory, cells=await self._census.statuses(timeout_s))

    async def status(self, call: Call) -> CellsStatus:
        return await self.report(call.plan.timeout_s / 2)

    async def accept_empty(self, call: Call) -> AcceptedEmpty:
        cell = self._cell
        name = cell.check_member(path_name(call))
        was_empty = await cell.call(name, 0, ACCEPT_EMPTY, name, cell.requests.deadline(call))
        return AcceptedEmpty(was_empty=was_empty)

    async def users(self, call: Call) -> CellUsers:
        return await self._census.users(path_name(call), call.plan.text("after"), self._cell.requests.deadline(call))

    async def find(self, call: Call) -> UserCell:
        return await self._locate(call, Use.READ)

    async def place(self, call: Call) -> UserCell:
        wanted = call.read_body(_PLACEMENT)
        if wanted.cell and wanted.region:
            raise ApiError(400, "bad_request", "found both cell and region, expected at most one", NO)
        chosen = self._cell.check_member(wanted.cell) if wanted.cell else await self._census.choose(wanted.region)
        user = _user_of(call)
        deadline = self._cell.requests.deadline(call)
        while True:  # a move in flight decides the answer
            home = await self._locate(call, Use.WATCH, chosen)
            if wanted.cell not in ("", home["cell"]) or wanted.region not in ("", home["region"]):
                raise ApiError(409, "already_placed", f"the user is already in cell {home['cell']}; use `pilotfish cells move`", NO)
            if not (wanted.cell or wanted.region) or await self._users.place(user, home["cell"], deadline):
                return home
            if self._cell.now() + 2 * RETRY_S > deadline:
                raise ApiError(503, "moving", f"{user} is moving to another cell", NO)
            await asyncio.sleep(RETRY_S)

    async def move(self, call: Call) -> UserMove:
        cell = self._cell
        request = call.read_body(_MOVE)
        query = MoveQuery(_name_of(call), cell.check_member(request.cell), wait_time(call), request.accept_loss)
        source = cell.check_member(request.source) if request.source else (await self.find(call))["cell"]
        return await cell.call(source, partition_of(query.name), MOVE, query, cell.requests.deadline(call) + query.wait_s)

    async def names(self, call: Call) -> UserNames:
        name = _name_of(call)
        cell = self._cell.check_member(call.plan.text("cell") or (await self.find(call))["cell"])
        deadline = self._cell.requests.deadline(call)
        return UserNames(
            cell=cell,
            names=await self._private_names.stored_in(cell, name, deadline),
            belongs_to=await self._private_names.user_of(name, cell, deadline),
            placed=(await self._users.describe(name, call.plan.timeout_s)).is_placed,
        )

    async def _locate(self, call: Call, use: Use, wanted: str = "") -> UserCell:
        answer = await self._router.run(Routed(_name_of(call), use, call.plan.timeout_s, CONFIRM, cell=wanted, needs_data=False))
        if answer.home is None:
            raise ApiError(404, "user_not_found", f"{_name_of(call)} has no cell yet", NO)
        member = self._cell.config.members[answer.home.cell]
        return UserCell(cell=answer.home.cell, region=member.region, url=member.url)
