"""Fetching ahead for the services that are configured so: who visits what goes to the planner, and what it wants is asked for as any client
would, at the agent's own listener, so that routes, limits, tiers and the rules of the cache hold for it too.
"""

import asyncio
from collections.abc import Callable
from time import perf_counter
from typing import Any, Final, NamedTuple

from aiohttp import ClientError, ClientSession, ClientTimeout, DummyCookieJar, TCPConnector, UnixConnector
from yarl import URL

from agent.core.cache.config import PrefetchPolicy
from agent.core.cache.entry import Entry
from agent.core.cache.eviction.miss_cost import BASE_MS
from agent.core.cache.rules import site_fields
from agent.core.http import fields as f
from agent.core.http.head import RequestHead
from agent.core.modes.forest import Forest
from agent.core.prefetch.cost_model import Budget, Price
from agent.core.prefetch.model import parse
from agent.core.prefetch.planner import Planner
from agent.proxy.datapath import DataPath
from agent.proxy.exchange import Exchange
from agent.proxy.sink import ResponseSink

KEYS_MAX: Final = 20_000
"""Of each service: keys of which it is known how to ask for them."""
SENT: Final = (b"accept", b"accept-language", b"accept-encoding", b"user-agent")
"""Fields of the visit that led to a fetch are sent with it: responses vary on these, if on any."""
PURPOSE: Final = ("Sec-Purpose", "prefetch")
"""Of the Fetch standard, section 2.2.7."""
TIMEOUT_S: Final = 30.0
PRIORITY: Final = "9"


class RequestTemplate(NamedTuple):
    """How a key is asked for. site: fields that say which site the client used, as that is a part of the key."""

    authority: bytes
    target: bytes
    site: tuple[tuple[bytes, bytes], ...]


class ServicePlan:
    """Of one service: its planner, and how its keys are asked for."""

    def __init__(self, path: DataPath, policy: PrefetchPolicy, model: bytes, random: Callable[[int], int]) -> None:
        self.path = path
        self.policy = policy
        self.model = model
        self.trainings = {"taken": 0, "kept": 0}
        """Rankers that were trained for this service and handed over, and those that were no better than what there was."""
        self.given = False
        """Whether the ranker came while the agent ran."""
        kind, _, self._name = policy.visitor.partition(":")
        self._field = self._name.lower().encode("latin-1") if kind == "header" else b"cookie" if kind == "cookie" else b""
        self._cookie = kind == "cookie"
        self._ways: dict[bytes, RequestTemplate] = {}
        """By key, the one asked for last at the end."""
        self._head: RequestHead | None = None
        """Of the visit that is looked at."""
        self.planner = Planner(
            self._needless,
            Price(policy.fetch_price * 1000.0, policy.mib_price * 1000.0),
            Budget(policy.fetches, float(policy.bytes), policy.at_once),
            random,
            keep_s=policy.keep,
            gap_s=policy.gap,
            keys_max=KEYS_MAX,
            ranker=parse(model) if model else None,
        )

    @property
    def ranker(self) -> str:
        """Where the ranker is from whose word stands: a file, or `trained`; empty: there is none."""
        if self.planner.ranker is None:
            return ""
        return "trained" if self.given else self.policy.model

    def visitor(self, exchange: Exchange) -> bytes:
        if not self._field:
            connection = exchange.connection
            peer = connection.transport.get_extra_info("peername") if connection.transport is not None else None
            # The next connection may be where this one is in memory, but not at its port as well, soon.
            return b"%d %d" % (id(connection), peer[1] if isinstance(peer, tuple) else 0)
        value: bytes | None = exchange.head.get(self._field)
        if value is None or not self._cookie:
            return value or b""
        for pair in value.split(b";"):
            name, _, text = pair.strip().partition(b"=")
            if name.decode("latin-1") == self._name:
                return text
        return b""

    def wanted(self, exchange: Exchange, entry: Entry | None, held: bool) -> list[tuple[bytes, RequestTemplate]]:
        """What is to be fetched now that this is asked for: keys, and how to ask for them."""
        visitor = self.visitor(exchange)
        if not visitor:
            return []
        key, head = exchange.plan.key, exchange.head
        ways = self._ways
        way = ways.pop(key, None)
        if way is None:
            if len(ways) >= KEYS_MAX:
                del ways[next(iter(ways))]
            way = RequestTemplate(head.authority, head.target, tuple(site_fields(head)) if head.flags & f.FORWARDED else ())
        ways[key] = way
        # What was never stored has no cost here, and is not fetched: nobody said that it may be.
        cost_ms = max(entry.cost - BASE_MS, 0.0) if entry is not None else 0.0
        size = entry.length if entry is not None else 0
        self._head = head
        keys = self.planner.visit(visitor, key, perf_counter(), held=held, size=size, cost_ms=cost_ms)
        self._head = None
        found = []
        for each in keys:
            known = ways.get(each)
            if known is None:
                self.planner.fetched(each, perf_counter(), 0, False)
            else:
                found.append((each, known))
        return found

    def came(self, key: bytes, size: int) -> None:
        """A fetch has ended."""
        self.planner.fetched(key, perf_counter(), size, self._holds(key))

    def _needless(self, key: bytes) -> bool:
        """It is here; or it varies on what this visitor says and a fetch does not, so that what came would be for others."""
        slot, head = self.path.store.find(key), self._head
        if slot is not None and head is not None and any(name not in SENT and head.get(name) is not None for name in slot.vary):
            return True
        return self._holds(key)

    def _holds(self, key: bytes) -> bool:
        if key in self.path.fills:
            return True
        slot = self.path.store.find(key)
        if slot is None:
            return False
        now = self.path.wall()
        entries = [slot.entry] if slot.entry is not None else list(slot.variants.values())
        return any(entry.fresh_until > now for entry in entries)


class Prefetcher:
    """`visits` of the data path. address: of a listener for egress, `host:port` or `unix:/path`, once it listens."""

    def __init__(self, path: DataPath, address: Callable[[], str], random: Callable[[int], int]) -> None:
        self.path = path
        self.address = address
        self.services: dict[str, ServicePlan] = {}
        self._random = random
        self._session: ClientSession | None = None
        self._tasks: set[asyncio.Task[None]] = set()

    def install(self, wanted: dict[str, tuple[PrefetchPolicy, bytes]]) -> None:
        """Take what is configured now, with the models' octets; what has not changed keeps what it has learnt. Raises ModelError."""
        services = {}
        for name, (policy, model) in wanted.items():
            known = self.services.get(name)
            if known is None or known.policy != policy or known.model != model:
                known = ServicePlan(self.path, policy, model, self._random)
            services[name] = known
        self.services = services
        self.path.visits = self if services else None

    def visit(self, exchange: ResponseSink, entry: Entry | None, held: bool) -> None:
        """Record a cache lookup."""
        assert isinstance(exchange, Exchange) and exchange.policy is not None
        policy = exchange.policy
        if policy.cache.prefetch is None or exchange.head.method != b"GET" or exchange.head.flags & f.RANGE:
            return
        service = self.services.get(policy.counters.name)
        if service is None or (exchange.head.get(b"sec-purpose") or b"").startswith(b"prefetch"):
            return
        wanted = service.wanted(exchange, entry, held)
        if not wanted:
            return
        headers = {name.decode(): value.decode("latin-1") for name in SENT if (value := exchange.head.get(name)) is not None}
        headers[policy.priority_header.decode("latin-1")] = PRIORITY
        for key, way in wanted:
            task = self.path.loop.create_task(self._fetch(service, key, way, headers))
            self._tasks.add(task)
            task.add_done_callback(self._tasks.discard)

    async def _fetch(self, service: ServicePlan, key: bytes, way: RequestTemplate, headers: dict[str, str]) -> None:
        size = 0
        try:
            address = self.address()
            if self._session is None:
                self._session = _session(address)
            place = "localhost" if address.startswith("unix:") else address
            url = URL(f"http://{place}{way.target.decode('latin-1')}", encoded=True)
            fields = {**headers, "Host": way.authority.decode("latin-1"), PURPOSE[0]: PURPOSE[1]}
            fields.update((name.decode(), value.decode("latin-1")) for name, value in way.site)
            async with self._session.get(url, headers=fields, allow_redirects=False) as answer:
                async for piece in answer.content.iter_any():
                    size += len(piece)
        except (ClientError, OSError, TimeoutError, ValueError):
            size = 0
        finally:
            service.came(key, size)

    async def stop(self) -> None:
        self.path.visits = None
        for task in list(self._tasks):
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        if self._session is not None:
            await self._session.close()

    def shown(self) -> dict[str, Any]:
        """For people: by service."""
        found = {}
        for name, service in self.services.items():
            planner = service.planner
            stats = planner.stats
            found[name] = {
                **{each: getattr(stats, each) for each in vars(stats)},
                "precision": round(stats.used / stats.fetched, 4) if stats.fetched else None,
                "under_way": planner.budget.under_way,
                "contexts": len(planner.chain),
                "visitors": len(planner.trails),
                "ranker": service.ranker,
                "trainings": service.trainings,
                "judged": planner.contest.judged,
                "loss_chain": round(planner.contest.chain, 4),
                "loss_ranker": round(planner.contest.ranker, 4),
            }
        return found

    def trained(self, name: str, forest: Forest | None) -> None:
        """A ranker was trained from samples; None: it was no better than what there is. LookupError: no such service fetches ahead."""
        service = self.services[name]
        service.trainings["kept" if forest is None else "taken"] += 1
        if forest is not None:
            service.planner.use(forest)
            service.given = True

    def samples(self, name: str) -> list[tuple[tuple[float, ...], bool]]:
        """Rows to train a ranker on, as they are now. LookupError: no such service fetches ahead."""
        return list(self.services[name].planner.samples.rows)


def _session(address: str) -> ClientSession:
    return ClientSession(
        connector=UnixConnector(address.removeprefix("unix:"), limit=0) if address.startswith("unix:") else TCPConnector(limit=0),
        timeout=ClientTimeout(total=TIMEOUT_S),
        cookie_jar=DummyCookieJar(),
        auto_decompress=False,
        skip_auto_headers=("User-Agent", "Accept", "Accept-Encoding"),
    )
