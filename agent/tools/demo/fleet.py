"""Starts, supervises and stops a local fleet."""

import json
import signal
import time
from collections.abc import Callable
from contextlib import suppress
from http.client import HTTPException
from importlib.util import find_spec
from pathlib import Path
from typing import Any, Final

import msgspec

from agent.cli import http_client
from agent.database.config import DatabaseConfig
from agent.tools.demo import applications, backing_services, layout, members, services
from agent.tools.demo.backing_services import SHARDING_VERSION_MIN, SHARDS, TABLE, UnavailableError
from agent.tools.demo.children import end_children, free_address, unused_ports
from agent.tools.demo.layout import FleetLayout
from agent.tools.demo.process import LocalProcess
from agent.tools.demo.stop_signals import StopSignals
from agent.tools.demo.traffic import Traffic

READY_S: Final = 90.0
"""Startup timeout. It is generous for busy machines; progress is printed meanwhile."""
POLL_S: Final = 0.1
RATE: Final = 16.0
SENDERS: Final = 4
"""Requests per second to each tavern, and the connections that share them, so that a slow service hardly lowers the rate."""
OPTIONAL: Final = ("Redis", "PostgreSQL", "Prometheus")


def add_shards(plan: FleetLayout, server: LocalProcess, login: dict[str, str], major_version: int, port: Callable[[], int]) -> None:
    """Shard the local fleet's `visits` table over two databases, with a router in every agent.

    Does nothing without the postgres extra or PostgreSQL 17; the applications then use the server directly.
    """
    if major_version < SHARDING_VERSION_MIN or not all(map(find_spec, ("psycopg", "postgast"))):
        return
    from agent.database.admin import operations
    from agent.database.admin.cluster import FAILURES, Cluster

    plan.sharding = {
        "shards": {name: f"postgresql://{login['PGUSER']}@{plan.database}/{name}" for name in SHARDS},
        "password": login["PGPASSWORD"],
        "tables": {"visits": {"key": "name"}},
    }
    for member in plan.members:
        member.database_env = {"PGPORT": str(number := port()), "PGDATABASE": SHARDS[0]}
        member.sections["database"] = {"listen": f"127.0.0.1:{number}", **plan.sharding}

    def initialize() -> bool:
        try:
            with Cluster(msgspec.convert(plan.sharding, DatabaseConfig)) as cluster:
                operations.init(cluster, TABLE, buckets=16)
        except FAILURES as error:
            with server.log.open("a", encoding="utf-8") as log:
                print(f"waiting to initialize the shards: {error}", file=log)
            return False
        return True

    server.ready = initialize


class Fleet:
    """A local fleet. `progress` receives progress messages."""

    def __init__(
        self, folder: Path, agents: int, regions: int, coordinators: int, any_ports: bool, progress: Callable[[str], None]
    ) -> None:
        self.folder = folder
        self.progress = progress
        self.parts: list[LocalProcess] = []
        self.missing: list[str] = []
        port = unused_ports()
        self._usual: Callable[[str], str] = (lambda wanted: f"127.0.0.1:{port()}") if any_ports else free_address
        self._port = port
        self.plan = layout.plan(agents, min(regions, agents), coordinators, port, self._usual)
        self.prometheus = ""
        self.roleplay_url = applications.roleplay_url(self.plan)
        self._unsent_policies = services.policies(self.plan)
        self.traffic: list[Traffic] = []

    def prepare(self) -> None:
        """Write the configuration files and detect the available backing services."""
        database: dict[str, str] = {}
        parts: list[LocalProcess] = []
        try:
            parts, self.plan.tier = backing_services.redis_cluster(self.folder, self._port)
        except UnavailableError as missing:
            self.missing.append(str(missing))
        try:
            server, database, version = backing_services.postgresql(self.folder, self._port)
            parts.append(server)
            self.plan.database = f"{database['PGHOST']}:{database['PGPORT']}"
            add_shards(self.plan, server, database, version, self._port)
        except UnavailableError as missing:
            self.missing.append(str(missing))
        parts += members.parts(self.plan, self.folder)
        parts += applications.services(self.plan, self.folder, database) + applications.roleplay(self.plan, self.folder)
        try:
            targets = [member.admin for member in self.plan.members] + [head["admin"] for head in self.plan.coordinators]
            address = self._usual("127.0.0.1:9090")
            parts.append(backing_services.prometheus(self.folder, address, targets))
            self.prometheus = address
        except UnavailableError as missing:
            self.missing.append(str(missing))
        self.parts = parts

    def start(self, signals: StopSignals) -> None:
        """Start all processes and wait until they are ready or a signal arrives. Raises RuntimeError if a required one fails."""
        started = time.monotonic()
        for part in self.parts:
            part.start()
        waiting = {part.name: part for part in self.parts}
        kinds: list[str] = []
        while waiting and not signals.wait(POLL_S):
            for part in list(waiting.values()):
                late = time.monotonic() > started + READY_S
                if part.is_ready():
                    del waiting[part.name]
                elif late or not part.running:
                    del waiting[part.name]
                    self._give_up(part, f"not ready after {READY_S:.0f} s" if late else "exited")
            left = list(dict.fromkeys(part.kind for part in waiting.values()))
            if left != kinds and left:
                self.progress(f"{time.monotonic() - started:5.1f} s  waiting for {', '.join(left)}")
            kinds = left
        if not signals.received:
            self._send_policies()
            self._start_traffic()

    def _start_traffic(self) -> None:
        paths = services.tavern_paths(any(part.kind == "PostgreSQL" for part in self.parts))
        senders = enumerate(self.plan.taverns * SENDERS)
        self.traffic = [Traffic(member.ingress, RATE / SENDERS, paths, seed) for seed, member in senders]
        for one in self.traffic:
            one.start()
        self.parts.append(players := applications.players(self.plan, self.folder))
        players.start()

    def _send_policies(self) -> None:
        """A policy that the coordinator does not accept yet is sent again at the next call."""
        console, headers = self.plan.coordinators[0]["console"], {"Content-Type": "application/json"}
        for path, policy in list(self._unsent_policies.items()):
            with suppress(OSError, HTTPException), http_client.request(console, "PUT", path, json.dumps(policy), headers) as response:
                if response.status in (200, 409):  # 409: an earlier attempt took effect
                    del self._unsent_policies[path]

    def _give_up(self, part: LocalProcess, reason: str) -> None:
        message = f"{part.name}: {reason}: {part.last_output()}"
        if part.kind not in OPTIONAL:
            raise RuntimeError(message)
        self.missing.append(message)
        self.parts.remove(part)
        end_children([part.process] if part.process is not None else [], part.ends_with)

    def supervise(self) -> None:
        """Restart processes that have exited. Call periodically."""
        self._send_policies()
        for part in self.parts:
            if message := part.supervise():
                self.progress(message)

    def stop(self) -> None:
        """Stop all processes, agents before their dependencies."""
        for one in self.traffic:
            one.stop()
        for stage in sorted({part.stage for part in self.parts}):
            for number in (signal.SIGTERM, signal.SIGINT):
                found = [part.process for part in self.parts if part.stage == stage and part.ends_with == number]
                end_children([process for process in found if process is not None], number)

    def counts(self) -> dict[str, Any]:
        return {counter: sum(getattr(one, counter) for one in self.traffic) for counter in ("sent", "failed", "unanswered")}
