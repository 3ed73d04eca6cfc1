"""This owner's view of its cell: the store, and the names that it holds."""

from functools import partial

from agent.documents.cells.config import CellsConfig
from agent.documents.cells.links import Links
from agent.documents.cells.store import CellStore
from agent.documents.interface.owners import Operation
from agent.documents.interface.routes import Requests
from agent.documents.interface.scans import Scanner
from agent.documents.keys import DocumentKey
from agent.documents.replication.core.partitions import partition_of
from agent.roleplay.cells import names
from agent.roleplay.cells.directory import records


class Cell(CellStore):
    def __init__(self, config: CellsConfig, requests: Requests, scanner: Scanner, links: Links, scene_group: str) -> None:
        super().__init__(config, requests, scanner, links)
        self.scene_group = scene_group
        """The label of this region's consensus group, or empty without one."""

    async def call_owners_of[R](self, wanted: set[str], operation: Operation[list[str], R], deadline: float) -> list[R]:
        """Run an operation at this cell's owners of some names, each with its share of them."""

        def share(partitions: list[int]) -> list[str]:
            return [name for name in wanted if partition_of(name) in partitions]

        return await self.forwarder.scatter(set(map(partition_of, wanted)), operation, share, deadline)

    async def documents_of(self, name: str) -> list[DocumentKey]:
        partition = partition_of(name)
        scan = partial(names.documents_of, name=name, collections=self.collections(partition))
        (keys,) = await self.scanner.run([partition], scan)
        if not await records.load_has_detached(self.service, name):
            return keys
        detached = await records.load_detached(self.service, map(names.narrowest_name, keys))
        return [key for key in keys if names.narrowest_name(key) not in detached]
