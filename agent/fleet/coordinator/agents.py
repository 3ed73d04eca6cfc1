"""Persists fleet membership, so a new leader knows which agents are missing, and serves the per-agent endpoints.

Agents are hashed by name into `BUCKETS` values: a thousand simultaneous joins take a few commits, and a single join a small one.
Heartbeats and reports are not stored.
"""

import asyncio
import zlib
from contextlib import suppress
from typing import Final

import msgspec
from aiohttp import web
from msgspec import Struct

from agent.core.schema import Named
from agent.fleet.coordinator.access_control import caller
from agent.fleet.coordinator.api.responses import STATES, Agent, Ordered
from agent.fleet.coordinator.fleet import AgentCommandError, AgentRecord, Happening
from agent.fleet.coordinator.part import Context, Part
from agent.fleet.coordinator.store.interfaces import COMMIT_BYTES_MAX, Term
from agent.runtime.api.errors import ApiError, bad
from agent.runtime.routes import Route

PREFIX: Final = "agents/"
HEARTBEAT: Final = "heartbeat"
"""Key of the longest heartbeat interval on which a current lease may be based. Replicas can differ during a config change."""
BUCKETS: Final = 256
COMMIT_BUCKETS_MAX: Final = 32
"""A commit holds fewer if long agent names and addresses would exceed its size limit."""
WRITE_S: Final = 1.0
"""Changes within this interval are written together."""
ROWS_MAX: Final = 1_000
STORED: Final = frozenset(("joined", "dead", "left", "draining", "back"))


class StoredAgent(Struct, frozen=True):
    """The persisted fields of an agent record."""

    id: str
    region: str
    zone: str
    version: str
    started_at: float
    addresses: dict[str, str]
    state: str
    draining: bool
    instance: int
    restarts: int


class Bucket(Struct, frozen=True):
    """The agents stored under one key."""

    agents: tuple[StoredAgent, ...]
    version: int = 1


_FILTERS: Final = {
    "state": f"of {', '.join(STATES)}",
    "region": "filter by this value",
    "zone": "filter by this value",
    "after": "only agents whose id sorts after this one",
    "limit": f"maximum number of results (default: {ROWS_MAX})",
}
_ID: Final = {"id": "the agent's"}


class AgentsPart(Part):
    """Persists fleet membership and serves ``/v1/agents``."""

    name = "agents"

    def __init__(self, context: Context) -> None:
        super().__init__(context)
        self._changed: set[int] = set()
        self._wake = asyncio.Event()
        context.fleet.watch(self._on_change)
        context.fleet.guards.add(self.name)
        context.fleet.liveness.inherits_leases = True

    def _on_change(self, event: Happening, record: AgentRecord) -> None:
        if event in STORED:
            self._changed.add(bucket_of(record.id))
            self._wake.set()

    # -- the store

    async def lead(self, term: Term) -> None:
        fleet, store = self.context.fleet, self.context.store
        entry, own = await store.get(HEARTBEAT), fleet.timings.beat_s
        longest = msgspec.json.decode(entry.value, type=float) if entry is not None else own
        fleet.liveness.inherit(longest)
        if entry is None or longest < own:
            await self._store_heartbeat(own, term)
        fleet.published(self.name)
        entries, _ = await store.list(PREFIX)
        for entry in entries:
            known = msgspec.json.decode(entry.value, type=Bucket)
            self.context.fleet.know(AgentRecord(**msgspec.structs.asdict(one)) for one in known.agents)
        while True:
            with suppress(TimeoutError):
                async with asyncio.timeout(WRITE_S if longest > own else None):
                    await self._wake.wait()
            if longest > own and fleet.old_leases_expired():
                await self._store_heartbeat(own, term)
                longest = own
            if not self._wake.is_set():
                continue
            await asyncio.sleep(WRITE_S)
            self._wake.clear()
            while self._changed:
                await self._write(sorted(self._changed)[:COMMIT_BUCKETS_MAX], term)

    async def _store_heartbeat(self, beat_s: float, term: Term) -> None:
        await self.context.store.commit({HEARTBEAT: msgspec.json.encode(beat_s)}, term=term)

    async def _write(self, numbers: list[int], term: Term) -> None:
        """Write as many of the buckets as fit in one commit."""
        by_bucket: dict[int, list[StoredAgent]] = {number: [] for number in numbers}
        for record in self.context.fleet.agents.values():
            rows = by_bucket.get(bucket_of(record.id))
            if rows is not None:
                rows.append(StoredAgent(**{name: getattr(record, name) for name in StoredAgent.__struct_fields__}))
        puts: dict[str, bytes] = {}
        deletes: list[str] = []
        remaining_bytes = COMMIT_BYTES_MAX
        taken: list[int] = []
        for number, rows in by_bucket.items():
            key = f"{PREFIX}{number:03}"
            value = msgspec.json.encode(Bucket(tuple(rows))) if rows else b""
            remaining_bytes -= len(key) + len(value)
            if remaining_bytes < 0 and taken:
                break
            taken.append(number)
            if rows:
                puts[key] = value
            else:
                deletes.append(key)
        self._changed.difference_update(taken)
        try:
            await self.context.store.commit(puts, deletes, term=term)
        except BaseException:
            self._changed.update(taken)  # retried by this leader after a pause, or by the next one
            self._wake.set()
            raise

    # -- endpoints

    @Route(
        "GET",
        "/v1/agents",
        "viewer",
        "List reporting agents, ordered by id",
        Named("Agents", list[Agent]),
        errors=(400,),
        parameters=_FILTERS,
    )
    async def listed(self, request: web.Request) -> web.Response:
        query = request.query
        state, after = query.get("state", ""), query.get("after", "")
        if state and state not in STATES:
            raise bad("state", state, f"one of {', '.join(STATES)}")
        limit = query.get("limit", str(ROWS_MAX))
        if not limit.isascii() or not limit.isdigit() or not 0 < int(limit[:9]) <= ROWS_MAX:
            raise bad("limit", limit, f"a number from 1 to {ROWS_MAX}")
        wanted = {"state": state, "region": query.get("region", ""), "zone": query.get("zone", "")}
        agents = self.context.fleet.agents
        found = [
            agents[name]
            for name in sorted(agents)
            if name > after and all(not value or getattr(agents[name], field) == value for field, value in wanted.items())
        ]
        return web.json_response([self._row(record) for record in found[: int(limit)]])

    @Route("GET", "/v1/agents/{id}", "viewer", "One agent", Agent, errors=(404,), parameters=_ID)
    async def one(self, request: web.Request) -> web.Response:
        return web.json_response(self._row(self._find_agent(request)))

    @Route(
        "POST",
        "/v1/agents/{id}/drain",
        "operator",
        "Drain an agent: finish in-flight requests and exit",
        Ordered,
        statuses=(202,),
        errors=(404, 409),
        parameters=_ID,
    )
    async def drain(self, request: web.Request) -> web.Response:
        record = self._find_agent(request)
        before = {"state": record.state, "draining": record.draining}
        await self.context.audit.record(caller(request).name, "agents.drain", record.id, before, {"draining": True})
        try:
            await self.context.fleet.order(record.id, "drain", {})
        except AgentCommandError as error:
            raise ApiError(409, f"agent_{error.reason}", str(error)) from None
        return web.json_response(Ordered(id=record.id, order="drain"), status=202)

    def _find_agent(self, request: web.Request) -> AgentRecord:
        name = request.match_info["id"]
        record = self.context.fleet.agents.get(name)
        if record is None:
            raise ApiError(404, "no_such_agent", f"no agent {name[:80]!r} reports here")
        return record

    def _row(self, record: AgentRecord) -> Agent:
        return {
            "id": record.id,
            "region": record.region,
            "zone": record.zone,
            "version": record.version,
            "started_at": record.started_at,
            "addresses": record.addresses,
            "state": record.state,
            "draining": record.draining,
            "restarts": record.restarts,
            "silent_s": round(max(self.context.now() - record.heard_at, 0.0), 3),
            "sections": record.report.raw | ({"misread": record.report.errors} if record.report.errors else {}),
        }


def bucket_of(name: str) -> int:
    """Return the number of the bucket that stores the agent."""
    return zlib.crc32(name.encode()) % BUCKETS
