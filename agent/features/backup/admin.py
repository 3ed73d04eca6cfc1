"""`GET /backup`: streams a backup while the agent keeps serving."""

import asyncio
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import TYPE_CHECKING, Final

import msgspec
from aiohttp import web

from agent.access.local_caller import is_local_caller
from agent.admin.api import AdminApi, RequestError
from agent.backup.archive import POSTGRES_DOCUMENTS, BackupError, Encoder, Kind, Manifest
from agent.features.backup.responses import ErasureList
from agent.features.consensus.spec import CONSENSUS, HIERARCHY
from agent.features.coordinator.spec import COORDINATOR
from agent.features.documents.spec import DOCUMENTS
from agent.fleet.coordinator.access_control import ANONYMOUS, CALLER
from agent.fleet.coordinator.store.factory import is_external
from agent.fleet.coordinator.store.interfaces import Store, StoreError
from agent.framework.build import describe
from agent.framework.config import Settings
from agent.runtime.routes import Route

if TYPE_CHECKING:
    from agent.consensus.hierarchy.service import Hierarchy
    from agent.consensus.machine.machine import Machine
    from agent.consensus.service import Consensus
    from agent.documents.service import DocumentService

CHUNK_BYTES: Final = 256 << 10
WRITE_TIMEOUT_S: Final = 60.0
"""A stalled client must not keep a snapshot's old values in memory."""
HEARTBEAT_S: Final = 1.0
Send = Callable[[Kind, bytes], Awaitable[None]]
DOWNLOAD: Final = Route(
    "GET",
    "/backup",
    "admin",
    "Download a backup of state and documents",
    "application/octet-stream",
    errors=(403, 404, 409, 503),
    parameters={"stale": "`true` saves the local replica without asking a quorum"},
)


async def may_download(request: web.Request) -> bool:
    """A backup holds all data and secrets, so no anonymous role extends to remote callers."""
    return request.get(CALLER, ANONYMOUS).by in ("token", "certificate") or await is_local_caller(request)


class BackupApi(AdminApi):
    _running = False

    async def _require_credentials(self, request: web.Request) -> None:
        if not await may_download(request):
            self.agent.log.warning("backup_refused", peer=request.remote)
            fix = "run `pilotfish backup save` on the agent's host, or add an admin token to access.tokens and set $PILOTFISH_ACCESS_TOKEN"
            raise RequestError(403, f"without credentials, backups need a direct loopback connection: {fix}")

    @DOWNLOAD
    async def download(self, request: web.Request) -> web.StreamResponse:
        await self._require_credentials(request)
        return await self.stream(request)

    @Route(
        "GET",
        "/backup/erasures",
        "admin",
        "List the erased subjects and revoked keys, to keep beside the backups",
        ErasureList,
        errors=(403, 404, 503),
    )
    async def erasures(self, request: web.Request) -> web.Response:
        await self._require_credentials(request)
        config = self.agent.settings.documents
        if config is None or not (config.data or config.servers):
            raise RequestError(404, "this agent stores no documents")
        from agent.backup import store_reader

        def read() -> bytes:
            with store_reader.of_config(config) as reader:
                found = reader.installation()
            return msgspec.json.encode(
                {
                    "erasures": [line for line in found.lines() if line.time],
                    "repeats": [line for line in found.lines() if line.repeat_at],
                    "revocations": found.revocations,
                    "replicas": sorted(found.replicas),
                    "replayed": sorted(found.replayed),
                    "damaged": sorted(reader.damaged),
                    "joining": reader.is_catching_up,
                }
            )

        try:
            return web.json_response(body=await asyncio.to_thread(read))
        except BackupError as error:
            raise RequestError(503, str(error)) from None

    async def stream(self, request: web.Request) -> web.StreamResponse:
        if self._running:
            raise RequestError(409, "another backup is in progress")
        self._running = True
        try:
            return await self._download(request)
        finally:
            self._running = False

    async def _download(self, request: web.Request) -> web.StreamResponse:
        agent = self.agent
        stale = request.query.get("stale") == "true"
        global_omissions = () if stale else await self._catch_up_globally()
        machine, group = await self._state(stale=stale)
        coordinator = agent.get(COORDINATOR)
        store = coordinator.context.store if coordinator is not None and is_external(coordinator.context.config.store) else None
        documents = agent.get(DOCUMENTS) if agent.settings.documents is not None and agent.settings.documents.data else None
        omitted = _omissions(agent.settings, has_state=machine is not None) + global_omissions
        if machine is None and store is None and not documents:
            nothing = "nothing to back up: no consensus replica, durable coordinator store or embedded documents"
            raise RequestError(404, "; left out: ".join([nothing, *omitted]))
        is_renamed = machine is not None and agent.settings.consensus is not None and group != agent.settings.consensus.group
        regional = is_renamed or (machine is not None and not machine.parts["global"].is_unused())
        manifest = Manifest(
            created=time.time(), build=describe(), agent=agent.agent_id, group=group, regional=regional, stale=stale, omitted=omitted
        )
        response = web.StreamResponse(headers={"Content-Type": "application/octet-stream", "Cache-Control": "no-store"})
        if request.method == "HEAD":
            return response
        encoder = Encoder()

        async def write(data: bytes) -> None:
            async with asyncio.timeout(WRITE_TIMEOUT_S):
                await response.write(data)

        async def send(kind: Kind, payload: bytes) -> None:
            await write(encoder.frame(kind, payload))

        await response.prepare(request)
        try:
            await write(encoder.start())
            await send(Kind.MANIFEST, msgspec.json.encode(manifest))
            if machine is not None:
                await _send_state(machine, send)
            if store is not None:
                await _send_coordinator(store, send)
            if documents:
                await _send_documents(documents, send)
            await write(encoder.finish())
            agent.log.info("backup_sent", seconds=round(time.time() - manifest.created, 3))
        except (OSError, StoreError) as error:
            reason = str(error) or type(error).__name__
            agent.log.warning("backup_failed", text=reason)
            if not isinstance(error, TimeoutError):
                with suppress(OSError):
                    await send(Kind.ERROR, reason.encode())
        return response

    async def _catch_up_globally(self) -> tuple[str, ...]:
        """Wait for the acknowledged global writes. An adopted group is saved without them if need be, and the omission is returned."""
        hierarchy = self.agent.get(HIERARCHY)
        if hierarchy is None or hierarchy.client_only or hierarchy.is_alone:
            return ()
        try:
            await _catch_up(hierarchy, "global")
        except RequestError:
            if not hierarchy.config.adopt_groups:
                raise
            return ("the latest global writes, because no region leads: back up again when one does",)
        return ()

    async def _state(self, *, stale: bool) -> tuple[Machine | None, str]:
        """The local replica and its group's name, once it has every acknowledged write."""
        consensus = self.agent.get(CONSENSUS)
        if consensus is None or consensus.client_only:
            return None, ""
        if not stale:
            await _catch_up(consensus, "consensus")
        if consensus.machine is None or not consensus.machine.index:
            raise RequestError(503, "this agent has no copy of the replicated state: back up a voter")
        return consensus.machine, consensus.config.group


async def _catch_up(group: Consensus | Hierarchy, name: str) -> None:
    ready: asyncio.Future[str] = asyncio.get_running_loop().create_future()
    group.read("linearizable", lambda reason, index: None if ready.done() else ready.set_result(reason))
    if reason := await ready:
        raise RequestError(503, f"the {name} group cannot confirm that this replica is current ({reason}); --stale saves it anyway")


async def _send_state(machine: Machine, send: Send) -> None:
    for chunk in machine.snapshot():
        if chunk:
            await send(Kind.STATE, chunk)
        await asyncio.sleep(0)


async def _send_coordinator(store: Store, send: Send) -> None:
    for entry in (await store.list(""))[0]:
        await send(Kind.COORDINATOR, msgspec.json.encode(entry) + b"\n")
        await asyncio.sleep(0)


async def _send_documents(service: DocumentService, send: Send) -> None:
    from agent.documents.upkeep.backup import freeze

    freezing = asyncio.create_task(freeze(service))
    try:
        while not freezing.done():
            await send(Kind.DOCUMENTS, b"")  # keeps the client from timing out
            await asyncio.wait([freezing], timeout=HEARTBEAT_S)
        while chunk := await asyncio.to_thread(freezing.result().read, CHUNK_BYTES):
            await send(Kind.DOCUMENTS, chunk)
    finally:
        (await freezing).close()


def _omissions(settings: Settings, *, has_state: bool) -> tuple[str, ...]:
    """The data that this agent uses and its backup cannot hold."""
    documents = settings.documents
    omitted = {
        POSTGRES_DOCUMENTS: documents is not None and bool(documents.postgres),
        "documents, personas and rooms: back up one of the region's owners": documents is not None and documents.role == "client",
        "replicated state: back up a voter": settings.consensus is not None and not has_state,
        "sharded PostgreSQL tables: see `pilotfish database`": settings.database is not None,
    }
    return tuple(text for text, applies in omitted.items() if applies)
