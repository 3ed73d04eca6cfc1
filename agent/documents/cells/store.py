"""This owner's view of its cell: the store, the settings and the way to the other cells."""

import asyncio
from collections.abc import Callable
from typing import Final

from agent.documents.cells.config import CellsConfig
from agent.documents.cells.links import Links
from agent.documents.consistency.registers import LevelUnavailable
from agent.documents.interface.jobs import Need, Phase, Replica
from agent.documents.interface.owners import Operation
from agent.documents.interface.routes import Requests
from agent.documents.interface.scans import Scanner
from agent.documents.residency import CELL_UNAVAILABLE
from agent.documents.stored_names import InternalCollection
from agent.runtime.api.errors import NO, ApiError, bad

_EARLIER_DATA: Final = "its database has documents from before it became a cell; give it an empty one, or remove `cells`"
_CAME_BACK_EMPTY: Final = (
    "it has come back with an empty database; restore its backup, "
    "or give its data up with `pilotfish cells move --from {0} --to {0} --share 100% --accept-loss`"
)


class CellStore:
    """Methods raise ApiError, or NotOwnerError for another owner's partition. Deadlines are in event loop time."""

    def __init__(self, config: CellsConfig, requests: Requests, scanner: Scanner, links: Links) -> None:
        self.name = config.name
        self.requests = requests
        self.service = requests.service
        self.forwarder = requests.forwarder
        self.scanner = scanner
        self.links = links
        self.now = requests.loop.time
        self.met: set[str] = set()
        """Cells that are known to have started. See `started`."""
        self.remembered_as_older_by: set[str] = set()
        """The cells that show this one to have come back empty. See `births`."""
        self._is_admitted = False
        self.configure(config)

    def configure(self, config: CellsConfig) -> None:
        self.config = config
        self.others = [name for name in config.members if name != self.name]
        self.is_directory = self.name == config.directory
        self.is_home_region = self.service.region == config.members[self.name].region
        dialled = self.others if self.is_home_region else list(config.members)
        self.links.connect({name: config.members[name].addresses for name in dialled})

    def check_member(self, cell: str) -> str:
        if cell not in self.config.members:
            raise bad("cell", cell, "one of " + ", ".join(self.config.members))
        return cell

    def may_store(self, cell: str, collection: str) -> bool:
        """Return whether to ask a cell for a collection. This cell is always asked, and refuses a restricted one itself."""
        return cell == self.name or self.service.config.allows(collection, self.config.members[cell].region)

    def is_abroad(self, cell: str) -> bool:
        members = self.config.members
        return cell in members and members[cell].region != members[self.name].region

    def is_connected(self, cell: str) -> bool:
        return (cell == self.name and self.is_home_region) or self.links.is_connected(cell)

    async def call[Q, R](self, cell: str, partition: int | None, operation: Operation[Q, R], query: Q, deadline: float) -> R:
        """Run an operation in any cell, and in its home region if that can be reached."""
        if cell == self.name and self.is_home_region:
            return await self.call_here(partition, operation, query, deadline)
        return await self.links.call(cell, partition, operation, lambda: query, deadline)

    async def call_nearest[Q, R](self, cell: str, partition: int | None, operation: Operation[Q, R], query: Q, deadline: float) -> R:
        """Like `call`, but a backup region serves its own cell itself."""
        if cell == self.name:
            return await self.call_here(partition, operation, query, deadline)
        return await self.call(cell, partition, operation, query, deadline)

    async def call_here[Q, R](self, partition: int | None, operation: Operation[Q, R], query: Q, deadline: float) -> R:
        if partition is None:
            partition = self.forwarder.home()
        return await self.forwarder.call(partition, operation, query, deadline)

    def has_earlier_data(self) -> bool:
        """Only the directory's cell may bring users along. Another's would have no homes, and moves and shared lore would replace them."""
        if self._is_admitted or self.is_directory or not (self.is_home_region and self.service.has_joined):
            return False
        collections = {collection for clocks in self.service.state.received for collection in clocks}
        is_empty = all(collection.startswith("_") for collection in collections)
        self._is_admitted = is_empty or InternalCollection.CELLS in collections
        return not self._is_admitted

    def store_problem(self) -> str:
        """Why this cell's store must not serve users, or empty."""
        if self.has_earlier_data():
            return _EARLIER_DATA
        return _CAME_BACK_EMPTY.format(self.name) if self.remembered_as_older_by else ""

    def unavailable(self, detail: str) -> ApiError:
        return ApiError(503, CELL_UNAVAILABLE, f"cell {self.name} {detail}", NO)

    def refuse_unusable_store(self) -> None:
        if problem := self.store_problem():
            raise self.unavailable(f"cannot serve users: {problem}")

    def obstacle(self) -> str:
        """Why this owner may not decide a home or take part in a move. Only one replica of a cell may, so that two cannot disagree."""
        service = self.service
        if not self.is_home_region:
            return f"only its backup region, {service.region}, responds"
        if not service.has_joined:
            return "its store is catching up"
        if problem := self.store_problem():
            return problem
        if self.requests.migrating:
            return "its store is being migrated; the agent's log shows the progress"
        for known in service.replicas:
            if known.progress.region == service.region and self.requests.status.is_reachable(known):
                return "its home region has several replicas; its owners must share one PostgreSQL database"
        return ""

    def require_authority(self) -> None:
        if obstacle := self.obstacle():
            raise self.unavailable(f"cannot place or move users: {obstacle}")

    async def commit[T](self, partition: int, job: Callable[[Replica], T], needs: list[Need] | None = None) -> T:
        """Run a job that writes, in one transaction."""
        await self.service.wait_verified()
        self.refuse_unusable_store()
        return await self.service.on_replica(partition, job, Phase.WRITE, needs or [], fresh=True)

    def collections(self, partition: int) -> list[str]:
        return list(self.service.state.received[partition])

    async def sync(self, partition: int, deadline: float) -> None:
        """Wait until the cell's other replicas have this partition's log, and this one has applied what they wrote before that."""
        try:
            await self.requests.consistency.exchange(partition, deadline)
        except LevelUnavailable as error:
            raise ApiError(503, CELL_UNAVAILABLE, f"cell {self.name} is {error}", NO) from None
        log_end = await self.service.on_replica(partition, lambda replica: replica.log_end, fresh=True)
        while await self.service.on_replica(partition, lambda replica: replica.waiting_from <= log_end, fresh=True):
            if self.now() > deadline:
                raise ApiError(503, CELL_UNAVAILABLE, f"cell {self.name} is still applying its backup region's writes", NO)
            await asyncio.sleep(0.02)
