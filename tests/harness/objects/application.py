"""An application that caches the rows of its database as objects and pages, and records what it reads and invalidates.

A row is a counter. A read is too old if it returns less than a change whose invalidation was confirmed more than the bound before it.
A private page is not public, and also names the credentials that fetched it.
"""

import threading
import time
from collections import Counter, defaultdict
from dataclasses import dataclass
from random import Random
from typing import NamedTuple
from zlib import crc32

from tests.harness.objects.agents import ObjectAgent
from tests.harness.proxy.upstream import Received, response
from tests.harness.shared_cache.agents import HOST, get

PAGES = "pages"
PRIVATE = "private"
LISTS = "lists"
"""Public pages with a hundred tags."""
USERS = ("", "Cookie: session=ann", "Cookie: session=bob", "X-Api-Key: carol", "Authorization: Bearer dan")
"""The header with each user's credentials. The first user is anonymous."""
NAMESPACES = ("rows", "assets")
"""The default namespace, and one of `static` objects, which only a purge invalidates."""


class Row(NamedTuple):
    space: str
    name: str

    @property
    def target(self) -> str:
        return f"/v1/objects/{self.space}/{self.name}"

    @property
    def is_page(self) -> bool:
        return self.space in (PAGES, PRIVATE, LISTS)

    @property
    def path(self) -> str:
        return f"/{self.space}/{self.name}"

    @property
    def ways(self) -> tuple[str, ...]:
        """The ways to invalidate it."""
        return ("purge", "purge url") if self.is_page else ("purge",) if self.space == "assets" else ("put", "delete", "purge")


@dataclass
class Change:
    value: int
    way: str
    agent: str
    confirmed_at: float | None
    """None while the agent has reported that a tier or a member lacks it."""
    is_everywhere: bool = False
    """Whether every agent confirmed it, so that no delay is allowed."""


class Read(NamedTuple):
    row: Row
    value: int
    began: float
    agent: str
    layer: str
    user: str = ""
    made_for: str = ""
    """The user whose private page this is."""


class Application:
    def __init__(self, seed: int = 0) -> None:
        self._random = Random(seed)
        self.database: Counter[Row] = Counter()
        self.reads: list[Read] = []
        self.changes: dict[Row, list[Change]] = defaultdict(list)
        self.is_disturbed = False
        """While set, a change counts as confirmed only by the next `confirm_all`."""
        self._changing: dict[Row, threading.Lock] = defaultdict(threading.Lock)

    def serve_page(self, request: Received) -> bytes:
        row = Row(*request.target.lstrip("/").split("/"))
        if row.space == PRIVATE:
            control = [("Cache-Control", "max-age=3600")] if crc32(row.name.encode()) % 2 else []
            return response(f"{self.database[row]} {user_of(request)}", headers=[*control, ("Surrogate-Key", row.name)])
        other_tags = [f"item-{number}" for number in range(99)] if row.space == LISTS else []
        tags = " ".join([*other_tags, row.name])
        return response(str(self.database[row]), headers=[("Cache-Control", "public, max-age=3600"), ("Surrogate-Key", tags)])

    def read(self, agent: ObjectAgent, row: Row, during_load=lambda: None) -> str:
        """Read through the cache, and return the layer. `during_load` runs between a miss's query and its fill."""
        if row.is_page:
            return self._read_page(agent, row, self._random.choice(USERS))
        began = time.monotonic()
        reply = agent.ask("GET", f"{row.target}?lease=30s&fresh=true")
        layer = reply.header("pilotfish-cache")
        assert reply.status in (200, 404), (row, reply.status, reply.body)
        if reply.status == 200:
            self.reads.append(Read(row, int(reply.body), began, name_of(agent), layer))
        elif token := reply.header("pilotfish-fill"):
            loaded = b"%d" % self.database[row]
            during_load()
            fill = agent.ask("PUT", f"{row.target}?ttl=1h&tags={row.name}", loaded, f"Pilotfish-Fill: {token}")
            assert fill.status in (200, 409), (row, fill.status, fill.body)
        return layer

    def _read_page(self, agent: ObjectAgent, row: Row, user: str) -> str:
        began = time.monotonic()
        reply = get(agent, row.path, *filter(None, [user]))
        assert reply.status == 200, (row, reply.status, reply.body)
        status = reply.header("cache-status") or ""
        layer = status.split(";")[0] if "hit" in status else "miss"
        value, _, made_for = reply.body.decode().partition(" ")
        self.reads.append(Read(row, int(value), began, name_of(agent), layer, user, made_for))
        return layer

    def change(self, agent: ObjectAgent, row: Row, way: str) -> None:
        """Change the row in the database, then tell the cache."""
        with self._changing[row]:
            self.database[row] += 1
            value = self.database[row]
            was_disturbed = self.is_disturbed
            is_confirmed = self._purge_page(agent, row, way) if row.is_page else self._invalidate(agent, row, way, value)
            is_confirmed = is_confirmed and not was_disturbed and not self.is_disturbed
            confirmed_at = time.monotonic() if is_confirmed else None
            self.changes[row].append(Change(value, way, name_of(agent), confirmed_at, is_confirmed and row.is_page))

    def _invalidate(self, agent: ObjectAgent, row: Row, way: str, value: int) -> bool:
        if way == "put":
            reply = agent.ask("PUT", f"{row.target}?ttl=1h&tags={row.name}", b"%d" % value)
        else:
            reply = agent.ask("DELETE", row.target if way == "delete" else f"/v1/objects/{row.space}?tag={row.name}")
        assert reply.status == 200, (row, way, reply.status, reply.body)
        return reply.header("pilotfish-degraded") is None

    def _purge_page(self, agent: ObjectAgent, row: Row, way: str) -> bool:
        selector = {"tag": row.name} if way == "purge" else {"url": f"http://{HOST}{row.path}"}
        result = agent.post("/cache/purge", {**selector, "wait": "2s"})
        return not result["missing"] and not result.get("unreachable")

    def confirm_all(self) -> None:
        """Start the bound of every change that was not confirmed. Call this once the faults are over and the queues are empty."""
        now = time.monotonic()
        for changes in list(self.changes.values()):
            for change in changes:
                change.confirmed_at = change.confirmed_at or now

    def lags_s(self) -> list[float]:
        """For each change, the time from its confirmation to the last read of an older value, or 0."""
        reads = defaultdict(list)
        for read in self.reads:
            reads[read.row].append(read)
        return [
            max([0.0, *(read.began - change.confirmed_at for read in reads[row] if read.value < change.value)])
            for row, changes in self.changes.items()
            for change in changes
        ]

    def leaks(self) -> list[str]:
        return [
            f"{read.agent} gave {read.user!r} the private page of {read.made_for!r} from {read.layer}"
            for read in self.reads
            if read.row.space == PRIVATE and read.made_for != read.user
        ]

    def old_reads(self, bound_s: float) -> list[str]:
        found = []
        for read in self.reads:
            for change in self.changes.get(read.row, ()):
                late_s = read.began - change.confirmed_at
                if change.value > read.value and late_s > (0 if change.is_everywhere else bound_s):
                    found.append(f"{read.agent} read {read.row} from {read.layer} {late_s:.1f} s after a {change.way} at {change.agent}")
                    break
        return found


def user_of(request: Received) -> str:
    """The one of `USERS` that sent it."""
    sent = [f"{name}: {request.header(name.lower())}" for name in ("Cookie", "X-Api-Key", "Authorization")]
    return next((line for line in sent if line in USERS), "")


def name_of(agent: ObjectAgent) -> str:
    return agent.config["agent"]["id"]
