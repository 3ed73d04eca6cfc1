"""Holds a response back until a second replica has the write, so that the loss of one volume cannot undo it."""

import asyncio
from functools import partial
from typing import Final

from msgspec import Struct

from agent.documents.consistency.registers import LastingOutage, LevelUnavailable
from agent.documents.forwarding.forwarder import Forwarder, Operation
from agent.documents.replication.copies import CopyRequest
from agent.documents.replication.core.partitions import partition_of_origin, unapplied
from agent.documents.replication.core.roster import KnownReplica
from agent.documents.service import DocumentService
from agent.documents.status import Status
from agent.runtime.api.errors import UNKNOWN, ApiError


class CopyQuery(Struct, frozen=True, array_like=True):
    partition: int
    collection: str
    version: dict[str, int]
    region: str
    timeout_s: float


_COPY: Final = Operation("copy", CopyQuery, bool)


class Durability:
    """A write needs a copy if another replica serves its collection. Any replica's copy will do.

    With a `region`, only that region's replicas make a copy necessary, so that a region with one replica can work while it is cut off.
    """

    def __init__(self, service: DocumentService, status: Status, forwarder: Forwarder) -> None:
        self._service = service
        self._status = status
        self._forwarder = forwarder
        self._loop = asyncio.get_running_loop()
        forwarder.handle(_COPY, self._wait_at_owner)

    def _peers(self, collection: str, region: str = "") -> list[KnownReplica]:
        """The other replicas that serve the collection."""
        peers = []
        for known in self._service.replicas:
            progress = known.progress
            is_serving = not progress.joining and not progress.leaving
            if is_serving and region in ("", progress.region) and self._service.config.allows(collection, progress.region):
                peers.append(known)
        return peers

    def _needs_copy(self, collection: str, region: str) -> bool:
        is_roster_unknown = self._service.state.replicas is None
        return is_roster_unknown or bool(self._peers(collection, region))

    async def wait_possible(self, collection: str, deadline: float, region: str = "", *, fails_fast: bool = False) -> None:
        """Call before a write, so that a cut-off replica refuses it instead of leaving its outcome open. Raises LevelUnavailable."""
        status = self._status

        def is_possible() -> bool:
            return not self._needs_copy(collection, region) or any(map(status.is_reachable, self._peers(collection)))

        if is_possible():
            return
        peers = self._peers(collection)
        if fails_fast and peers and all(map(status.is_lost, peers)):
            raise LastingOutage(self._describe_missing(collection))
        if not await self._service.wait_for(is_possible, deadline):
            raise LevelUnavailable(self._describe_missing(collection))

    async def wait_copied(self, partition: int, collection: str, version: dict[str, int], deadline: float, region: str = "") -> None:
        """Wait until a second replica has the partition's log, which includes `version`. Raises LevelUnavailable or ApiError."""
        if not self._needs_copy(collection, region):
            return

        logged = {origin: sequence for origin, sequence in version.items() if partition_of_origin(origin) == partition}

        def query() -> CopyQuery:
            return CopyQuery(partition, collection, logged, region, deadline - self._loop.time())

        try:
            is_copied = await self._forwarder.call_anew(partition, _COPY, query, deadline)
        except ApiError as error:
            error.applied = UNKNOWN
            raise
        if not is_copied:
            raise LevelUnavailable(self._describe_missing(collection))

    async def _wait_at_owner(self, query: CopyQuery, peer: str) -> bool:
        service = self._service
        deadline = self._loop.time() + query.timeout_s

        def is_over(request: CopyRequest) -> bool:
            return request.is_ended or not self._needs_copy(query.collection, query.region)

        while self._needs_copy(query.collection, query.region):
            request = await service.worker.submit(lambda: service.worker.engine.replicator.request_copy(query.partition, query.collection))
            try:
                if not await service.wait_for(partial(is_over, request), deadline):
                    return False
            finally:
                request.is_ended = True
            if request.is_confirmed:
                break
        return not unapplied(service.state.received, query.collection, query.version)  # a failover may have lost it meanwhile

    def _describe_missing(self, collection: str) -> str:
        labels = ", ".join(known.label() for known in self._peers(collection)) or "the other replicas"
        return f"a second replica must store the write, and there is no confirmation from {labels} (see `pilotfish documents status`)"
