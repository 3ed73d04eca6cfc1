"""Builds the parts of a cell that run on an agent that stores documents, and connects them to the store."""

import asyncio
from typing import Final

from msgspec.msgpack import encode
from msgspec.structs import replace

from agent.documents.api.routes import Routes
from agent.documents.cells import restore_gate
from agent.documents.cells.births import Births
from agent.documents.cells.config import CellsConfig
from agent.documents.cells.started import MetCells
from agent.documents.interface.changes import Broadcasts
from agent.documents.interface.service import Changed, State
from agent.documents.keys import public
from agent.roleplay.cells.api import CellsApi
from agent.roleplay.cells.cell import Cell
from agent.roleplay.cells.directory import records
from agent.roleplay.cells.directory.census import Census
from agent.roleplay.cells.directory.detached import DetachedChats
from agent.roleplay.cells.directory.forgetting import Forgetting
from agent.roleplay.cells.directory.homes import Homes
from agent.roleplay.cells.directory.placements import Placements
from agent.roleplay.cells.migrations import adopt_all, mark_as_cell
from agent.roleplay.cells.moves.abandoned import remove_abandoned_copies
from agent.roleplay.cells.moves.late_writes import LateWrites
from agent.roleplay.cells.moves.recent import RecentMoves
from agent.roleplay.cells.moves.recovery import Recovery
from agent.roleplay.cells.moves.removal import LogScrubber
from agent.roleplay.cells.moves.revocations import Revocations
from agent.roleplay.cells.moves.shared import SharedDocuments
from agent.roleplay.cells.moves.source import MoveSource
from agent.roleplay.cells.moves.target import MoveTarget
from agent.roleplay.cells.names import name_in, without_persona
from agent.roleplay.cells.ownership.admission import Admission
from agent.roleplay.cells.ownership.private_names import PrivateNames
from agent.roleplay.cells.ownership.users import Users
from agent.roleplay.cells.responses import CellsStatus
from agent.roleplay.cells.routing.gathering import Gathering
from agent.roleplay.cells.routing.listings import Listings
from agent.roleplay.cells.routing.requests import RequestRouter
from agent.roleplay.cells.routing.residency import CellResidency
from agent.roleplay.cells.routing.rooms import RoomRouter
from agent.roleplay.cells.routing.router import CONFIRM, Routed, Router, Use
from agent.roleplay.cells.routing.scenes import SCENE, SceneRequest, SceneRoutes
from agent.runtime.task_set import TaskSet
from agent.runtime.ticks import next_tick

REPORT_INTERVAL_S: Final = 5.0


class CellOwner:
    def __init__(self, cell: Cell, routes: Routes, broadcasts: Broadcasts, scenes: SceneRoutes) -> None:
        self.cell = cell
        self.report: CellsStatus | None = None
        """Only the replica's leader has one."""
        assert broadcasts.subscriptions is not None
        self._subscriptions = broadcasts.subscriptions
        homes = Homes(cell)
        placements = Placements(cell, homes)
        detached = DetachedChats(cell, homes)
        recent = RecentMoves(cell)
        births = self._births = Births(cell)
        recovery = Recovery(cell, homes, births)
        moves = MoveSource(cell, homes, recent, recovery)
        MoveTarget(cell, homes, recent)
        shared = SharedDocuments(cell)
        census = Census(cell, lambda: len(moves.running) + bool(recovery.unclaimed_partitions()))
        router = self._router = Router(cell, homes, census, recovery, placements)
        LateWrites(cell, router)
        gathering = Gathering(cell, homes, router, recent, census)
        users = Users(cell, router, placements)
        Admission(cell, router, users, detached)
        private_names = PrivateNames(cell, users, placements, detached)
        moves.keep_private_chats = private_names.keep_private_chats
        forgetting = Forgetting(cell, homes, private_names)
        revocations = Revocations(cell)
        self.api = CellsApi(cell, router, census, users, private_names)
        listings = Listings(cell, routes, homes)
        routes.handle_in_cell = RequestRouter(cell, routes, router, gathering, listings, shared, revocations).handle
        RoomRouter(cell, router, broadcasts)
        router.handlers[SCENE.name] = scenes.serve
        cell.forwarder.handle(SCENE, self._route_scene)
        cell.service.residency = CellResidency(cell, gathering, recovery)
        cell.service.change_listeners.insert(0, self._on_changes)
        work = [moves.resume_all(), recovery.run(), LogScrubber(cell).run(), self._keep_report()]
        work += [MetCells(cell).run(), births.run(), adopt_all(cell, private_names), revocations.run(), placements.run()]
        work += [forgetting.follow_changes(), forgetting.sweep(), remove_abandoned_copies(cell)]
        work.append(shared.run() if cell.is_directory else mark_as_cell(cell))
        self._reloading = TaskSet()
        self._tasks = list(map(asyncio.create_task, work))

    def configure(self, config: CellsConfig) -> None:
        was_alone = not self.cell.others
        self.cell.configure(config)
        self._reloading.add(self.cell.requests.loop.create_task(self._births.forget_removed()))
        if was_alone and self.cell.others:  # a watch of a whole collection now spans cells
            for partition in self.cell.service.state.owned:
                self._subscriptions.report_matching(partition, "")

    def not_ready(self) -> str:
        return f"cell {self.cell.name} {restore_gate.CLOSED}" if restore_gate.is_closed(self.cell) else ""

    def _on_changes(self, changed: Changed | None, before: State) -> None:
        """A name's watchers read again when its record changes, and so follow it before they could see its removal."""
        for key in changed or ():
            if key.collection == records.COLLECTION and (name := public(key.id)):
                self._subscriptions.report_matching(key.partition, without_persona(name))

    async def _route_scene(self, request: SceneRequest, peer: str) -> bytes:
        name = name_in(request.name)
        use = Use.READ if request.route.startswith("GET") else Use.WRITE
        routed = Routed(name, use, request.timeout_s, is_whole_name=name == request.name)
        answer = await self._router.run(routed)
        if answer.home is not None and not self._router.is_remote(answer):
            answer = await self._router.run(replace(routed, kind=CONFIRM))
        may_begin_elsewhere = answer.home is None and request.wait_s and self.cell.scene_group
        if not may_begin_elsewhere and not self._router.is_remote(answer):
            return b""
        answer = await self._router.run(replace(routed, kind=SCENE.name, payload=encode(request), wait_s=request.wait_s))
        return answer.result

    async def _keep_report(self) -> None:
        while True:
            await next_tick(REPORT_INTERVAL_S)
            self.report = await self.api.report(REPORT_INTERVAL_S) if self.cell.service.state.leads else None

    async def stop(self) -> None:
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(self.cell.links.stop(), self._reloading.stop(), *self._tasks, return_exceptions=True)
