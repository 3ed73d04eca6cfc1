"""A coordinator replica: registers itself, serves the API, campaigns for leadership and runs the parts while it leads."""

import asyncio
from collections.abc import Callable, Coroutine, Iterable
from contextlib import suppress
from functools import partial
from typing import Any, Final

import msgspec

from agent.core.backoff import Backoff
from agent.fleet.coordinator.access_control import AccessControl
from agent.fleet.coordinator.api.core_routes import CoreRoutes
from agent.fleet.coordinator.api.forward import Forwarder
from agent.fleet.coordinator.api.openapi import document
from agent.fleet.coordinator.api.responses import FleetEventText, ReplicaStatus, Status
from agent.fleet.coordinator.api.server import Api
from agent.fleet.coordinator.audit_archive import Archive
from agent.fleet.coordinator.audit_chain import Record
from agent.fleet.coordinator.config import CoordinatorConfig
from agent.fleet.coordinator.fleet import AgentRecord, Fleet, Happening
from agent.fleet.coordinator.part import Context, Part
from agent.fleet.coordinator.peers import Peer, Peers
from agent.fleet.coordinator.store.interfaces import TERM_TTL_S, StoreError, Term, TermOver
from agent.fleet.coordinator.stream import AgentStream
from agent.fleet.coordinator.tls import ApiTls
from agent.runtime.events import EventRing
from agent.runtime.routes import handlers_of

LEADER: Final = "coordinator"
"""The name of the leader election."""
POLL_S: Final = 1.0
"""How often a follower polls the store for the leader."""
PAUSE_S: Final = 1.0
PAUSE_S_MAX: Final = 30.0
"""Maximum backoff before a failed part restarts."""
RESIGN_S: Final = 1.0
"""Timeout for resigning. After it, the term is left to expire."""
RELEASE_S: Final = 3 * TERM_TTL_S
"""Timeout for a term to expire. An election in the store starts the term's lease again."""
RELEASE_POLL_S: Final = 0.25
EVENT_KINDS: Final = frozenset(("leader", "agent", "audit", "fault"))


class Coordinator:
    """One replica. `context` is passed to the parts. `stream` is the started listener for agents; without it none can connect."""

    def __init__(self, context: Context, parts: Iterable[Callable[[Context], Part]], build: str, stream: AgentStream | None = None) -> None:
        config = context.config
        self.context = context
        self.identity = context.identity
        self.stream = stream
        self.fleet: Fleet = context.fleet
        self.parts = [make(context) for make in parts]
        self.started_at = context.wall()
        self.term: Term | None = None
        """The current term, if this replica leads."""
        self.terms = 0
        self.faults = dict.fromkeys(("leader", "replicas", "audit", *(part.name for part in self.parts)), 0)
        self.events = self._ring()
        self.access_control = AccessControl(config, context.wall)
        self.tls = ApiTls(config.tls) if config.tls is not None else None
        self._client = self.tls.client if self.tls is not None else lambda: None
        self.peers = Peers(context.store, Peer(self.identity, "", build, self.started_at), context.log, self._client)
        self.forwarder = Forwarder(lambda: self.peers.secret, self._client, context.wall)
        self.archive = Archive(context.audit, context.store, config.audit, lambda text: self._emit("fault", "audit", text))
        self._seen: Peer | None = None
        self._tasks: list[asyncio.Task[None]] = []
        apis = [CoreRoutes(self), *(part.handlers for part in self.parts)]
        routes = [pair for api in apis for pair in handlers_of(api)]
        self.document = document(route for route, _ in routes)
        self.api = Api(routes, config.hosts, self.access_control, self.forwarder, context.audit, context.log, self.leads, self.leader)
        context.problem_sources["coordinator"] = self._problems
        context.audit.on_written = self._on_record
        self.fleet.watch(self._on_agent)

    # -- leader lookup

    def leads(self) -> bool:
        return self.term is not None and self.term.is_valid()

    def leader(self) -> Peer | None:
        """Return the known leader, at most `POLL_S` out of date."""
        return self.peers.own if self.leads() else self._seen

    # -- lifecycle

    async def start(self) -> None:
        """Start listening and campaigning for leadership. Raises OSError."""
        config = self.context.config
        await self.api.start(config.listen, self.tls.listener if self.tls is not None else None)
        agents = self.stream.address if self.stream is not None else ""
        address = config.advertise or self.api.address
        self.peers.own = msgspec.structs.replace(self.peers.own, address=address, agents=agents)
        if self.tls is not None:
            self._spawn(self.tls.watch(self.context.log))
        for part in self.parts:
            self._spawn(self._run(part.name, part.serve))
        self._spawn(self._run("leader", self._poll_leader))
        self._spawn(self._run("replicas", self.peers.stay))
        self._spawn(self._run("leader", self._campaign))

    def _spawn(self, work: Coroutine[Any, Any, None]) -> None:
        self._tasks.append(asyncio.get_running_loop().create_task(work))

    def reconfigure(self, config: CoordinatorConfig) -> None:
        """Apply the reloadable settings, which are the tokens."""
        self.access_control.reconfigure(config)

    def resign(self) -> None:
        """Give up leadership. This replica campaigns again after a pause, so that waiting replicas go first."""
        if self.term is not None:
            self.term.lost.set()

    async def stop(self) -> None:
        """Hand over leadership and shut down."""
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(self.peers.withdraw(), *self._tasks, return_exceptions=True)
        self.events.close()
        await self.api.stop()
        if self.stream is not None:
            await self.stream.stop()
        await self.context.store.close()

    # -- leading

    async def _poll_leader(self) -> None:
        while True:
            if not self.leads():
                term = 0
                try:
                    found, term = await self.context.store.leader(LEADER)
                    self._seen = msgspec.json.decode(found, type=Peer) if found else None
                except StoreError, msgspec.MsgspecError:
                    self._seen = None
                self.fleet.follow(*((self._seen.id, self._seen.agents, term) if self._seen is not None else ("", "")))
            await asyncio.sleep(POLL_S)

    async def _campaign(self) -> None:
        await self.peers.register()
        candidate = msgspec.json.encode(self.peers.own).decode()
        while True:
            try:
                term = await self.context.store.campaign(LEADER, candidate)
                await self._lead(term)
                await self._wait_for_release(term)
            except Exception as error:  # keep campaigning after any error, so this replica can still take over
                self.faults["leader"] += 1
                self._emit("fault", "leader", f"{type(error).__name__}: {error}")
            await asyncio.sleep(PAUSE_S)  # let waiting replicas go first

    async def _wait_for_release(self, term: Term) -> None:
        """Wait until the store has ended `term`, because the other replicas cannot go first before that.

        A resignation that a slow store did not take leaves the term to expire.
        """
        with suppress(TimeoutError):
            async with asyncio.timeout(RELEASE_S):
                while True:
                    with suppress(StoreError):
                        _, stored_number = await self.context.store.leader(LEADER)
                        if stored_number != term.number:
                            return
                    await asyncio.sleep(RELEASE_POLL_S)

    async def _lead(self, term: Term) -> None:
        """Run the leader's tasks until the term is lost."""
        self.terms += 1
        self.term = term
        self.fleet.lead(term.number, term.is_valid)
        self._emit("leader", self.identity, f"leads, in term {term.number}")
        work = [asyncio.create_task(self._run(part.name, partial(part.lead, term), term)) for part in self.parts]
        work.append(asyncio.create_task(self._run("replicas", partial(self.peers.maintain, term), term)))
        work.append(asyncio.create_task(self._run("audit", partial(self.archive.maintain, term), term)))
        try:
            await term.lost.wait()
        finally:
            self.term = self._seen = None
            self.fleet.rest()  # before any await: another replica may already lead
            for task in work:
                task.cancel()
            await asyncio.gather(*work, return_exceptions=True)
            with suppress(TimeoutError):  # the term then expires
                async with asyncio.timeout(RESIGN_S):
                    await term.resign()
            await self.context.pods.close()
            self._emit("leader", self.identity, f"lost leadership after term {term.number}")
            self.events.close()  # so that readers reconnect to the new leader
            self.events = self._ring()

    def _ring(self) -> EventRing:
        return EventRing(int(self.context.wall() * 1000), EVENT_KINDS, tuple(FleetEventText.__annotations__))

    async def _run(self, name: str, work: Callable[[], Coroutine[Any, Any, None]], term: Term | None = None) -> None:
        """Supervise a task, optionally within a term. If it fails, it restarts with backoff and does not affect the others."""
        backoff = Backoff(PAUSE_S, PAUSE_S_MAX)
        while True:
            started = self.context.now()
            try:
                await work()
                return
            except TermOver:
                if term is not None:
                    term.lost.set()
                return
            except Exception as error:
                self.faults[name] += 1
                self._emit("fault", name, f"{type(error).__name__}: {error}")
            if self.context.now() - started > PAUSE_S_MAX:
                backoff.reset()
            else:
                backoff.grow()
            await asyncio.sleep(backoff.delay_s)

    # -- status and events

    async def status(self) -> Status:
        """Build the response to `GET /v1/status`."""
        store_error = ""
        rows: list[ReplicaStatus] = []
        try:
            rows = await self.peers.statuses()
        except StoreError as error:
            store_error = str(error)
        leader = self.leader()
        return {
            "id": self.identity,
            "is_leader": self.leads(),
            "leader": leader.id if leader is not None else "",
            "term": self.term.number if self.term is not None else 0,
            "build": self.peers.own.build,
            "uptime_s": round(self.context.wall() - self.started_at, 1),
            "store": {"kind": self.context.config.store.kind, "available": not store_error, "problem": store_error},
            "replicas": rows,
        }

    async def _problems(self) -> list[str]:
        status = await self.status()
        problems = [f"the replica {row['id']} does not respond" for row in status["replicas"] if not row["answers"]]
        return problems if status["store"]["available"] else [f"the store is unavailable: {status['store']['problem']}"]

    def _emit(self, kind: str, subject: str, text: str) -> None:
        self.events.add({"at": self.context.wall(), "kind": kind, "subject": subject, "text": text})
        write = self.context.log.warning if kind == "fault" else self.context.log.info
        write(f"coordinator {kind}", subject=subject, text=text)

    def _on_record(self, record: Record) -> None:
        text = f"{record.actor}: {record.action}" + (f" ({record.reason})" if record.reason else "")
        self.events.add({"at": record.at, "kind": "audit", "subject": record.subject, "text": text})

    def _on_agent(self, event: Happening, record: AgentRecord) -> None:
        if event != "reported":
            self.events.add({"at": self.context.wall(), "kind": "agent", "subject": record.id, "text": event})
