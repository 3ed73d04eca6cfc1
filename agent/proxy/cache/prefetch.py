"""HTTP cache prefetching. Lookups feed a per-service planner, which chooses the keys to fetch.

Prefetch requests go through the agent's own listener, so routes, limits, tiers and caching rules apply to them.
"""

from collections import OrderedDict
from collections.abc import Callable
from time import perf_counter
from typing import Final, NamedTuple

from aiohttp import ClientError, ClientSession, ClientTimeout, TCPConnector, UnixConnector
from yarl import URL

from agent.cache.eviction.miss_cost import BASE_MS
from agent.cache.http.config import CachePolicy, PrefetchPolicy
from agent.cache.http.credentials import ANONYMOUS, CREDENTIALS, credentials_of, is_signed_in
from agent.cache.http.entry import Entry
from agent.cache.http.rules import site_fields
from agent.cache.prefetch.cost_model import Budget, Price
from agent.cache.prefetch.model import parse
from agent.cache.prefetch.planner import Planner
from agent.cache.prefetch.status import PrefetchStatus, Trainings
from agent.core.http import fields as f
from agent.core.http.head import RequestHead
from agent.core.http.parameters import cookie_value
from agent.core.models.forest import Forest
from agent.proxy.datapath import DataPath
from agent.proxy.exchange import Exchange
from agent.proxy.sink import ResponseSink
from agent.runtime.http_client import client_session
from agent.runtime.task_set import TaskSet

SENT: Final = (b"accept", b"accept-language", b"accept-encoding", b"user-agent")
"""Headers copied from the triggering request, because responses commonly vary on them."""
PURPOSE: Final = ("Sec-Purpose", "prefetch")
"""See the Fetch standard, section 2.2.7."""
TIMEOUT_S: Final = 30.0
PRIORITY: Final = "9"
IN_FLIGHT_MAX: Final = 8
KEEP_S: Final = 30.0
"""A prefetched response that is not requested within this time counts as wasted."""
SESSION_GAP_S: Final = 300.0
"""The idle time after which a visitor starts a new session."""


class RequestTemplate(NamedTuple):
    """The request that fetches a key. `site` holds the forwarding headers that are part of the key."""

    authority: bytes
    target: bytes
    site: tuple[tuple[bytes, bytes], ...]


class ServicePlan:
    """One service's prefetch planner and the requests for its known keys."""

    def __init__(self, path: DataPath, policy: PrefetchPolicy, model: bytes, random: Callable[[int], int]) -> None:
        self.path = path
        self.policy = policy
        self.model = model
        self.trainings: Trainings = {"taken": 0, "kept": 0}
        """Training runs whose ranker was adopted (`taken`) or was no better than the current one (`kept`)."""
        self.given = False
        """Whether the ranker was installed at run time."""
        kind, _, name = policy.visitor.partition(":")
        self._cookie = kind == "cookie"
        self._field = (name if self._cookie else name.lower()).encode("latin-1", "replace")
        self._requests: OrderedDict[bytes, RequestTemplate] = OrderedDict()
        """Ordered from least to most recently requested."""
        self._head: RequestHead | None = None
        """The request currently being planned for."""
        self._credentials = ANONYMOUS
        """That request's credentials."""
        self._anonymous = ANONYMOUS
        """The credentials that a prefetch will have: the headers that plugins last gave a request without any."""
        self.planner = Planner(
            self._should_skip,
            Price(policy.fetch_price * 1000.0, policy.mib_price * 1000.0),
            Budget(policy.fetches, float(policy.bytes), IN_FLIGHT_MAX),
            random,
            keep_s=KEEP_S,
            gap_s=SESSION_GAP_S,
            ranker=parse(model) if model else None,
        )

    @property
    def ranker(self) -> str:
        """The active ranker's source: a file path, `trained`, or empty if there is none."""
        if self.planner.ranker is None:
            return ""
        return "trained" if self.given else self.policy.model

    @property
    def used_bytes(self) -> int:
        return self.planner.used_bytes

    def resize(self, bytes_max: int) -> None:
        self.planner.resize(bytes_max)
        self._drop_unknown_requests()

    def _drop_unknown_requests(self) -> None:
        """The planner's keys are in the same order."""
        while len(self._requests) > self.planner.key_count:
            self._requests.popitem(last=False)

    def visitor(self, exchange: Exchange) -> bytes:
        if not self._field:
            connection = exchange.connection
            peer = connection.transport.get_extra_info("peername") if connection.transport is not None else None
            # A new connection may reuse this object's ID, but is unlikely to reuse its port as well.
            return b"%d %d" % (id(connection), peer[1] if isinstance(peer, tuple) else 0)
        value = cookie_value(exchange.head, self._field) if self._cookie else exchange.head.get(self._field)
        return value or b""

    def wanted(self, exchange: Exchange, cache: CachePolicy, entry: Entry | None, held: bool) -> list[tuple[bytes, RequestTemplate]]:
        """Record a request and return the keys to prefetch, each with its request details."""
        visitor = self.visitor(exchange)
        if not visitor:
            return []
        key, head = exchange.plan.key, exchange.head
        self._credentials = credentials_of(head, cache)
        if exchange.destination is not None and credentials_of(exchange.destination.decision.client_head, cache) == ANONYMOUS:
            self._anonymous = self._credentials
        requests = self._requests
        request = requests.pop(key, None)
        if request is None:
            request = RequestTemplate(head.authority, head.target, tuple(site_fields(head)) if head.flags & f.SITE else ())
        requests[key] = request
        # A response that was never stored gets zero cost and is not prefetched: it may be uncacheable.
        cost_ms = max(entry.cost - BASE_MS, 0.0) if entry is not None else 0.0
        size = entry.length if entry is not None else 0
        self._head = head
        keys = self.planner.visit(visitor, key, perf_counter(), held=held, size=size, cost_ms=cost_ms)
        self._head = None
        self._drop_unknown_requests()
        found = []
        for each in keys:
            known = requests.get(each)
            if known is None:
                self.planner.fetched(each, perf_counter(), 0, kept=False)
            else:
                found.append((each, known))
        return found

    def on_fetched(self, key: bytes, size: int) -> None:
        """Record a finished prefetch."""
        self.planner.fetched(key, perf_counter(), size, self._is_cached(key))

    def _should_skip(self, key: bytes) -> bool:
        """Return whether the key is already cached, or varies on a header that this visitor sends and a prefetch would not."""
        slot, head = self.path.store.find(key), self._head
        if slot is not None and head is not None and any(self._is_unsent(name, head) for name in slot.vary):
            return True
        return self._is_cached(key)

    def _is_cached(self, key: bytes) -> bool:
        if key in self.path.fills:
            return True
        slot = self.path.store.find(key)
        if slot is None:
            return False
        now = self.path.wall()
        return any(entry.fresh_until > now and not is_signed_in(entry.variant, self._anonymous) for entry in slot.entries())

    def _is_unsent(self, name: bytes, head: RequestHead) -> bool:
        """Return whether the request has a value for this Vary name that a prefetch would lack."""
        if name == CREDENTIALS:
            return self._credentials != self._anonymous
        return name not in SENT and head.get(name) is not None


class Prefetcher:
    """The data path's lookup observer. `address` returns the bound egress listener as `host:port` or `unix:/path`."""

    def __init__(self, path: DataPath, address: Callable[[], str], random: Callable[[int], int]) -> None:
        self.path = path
        self.address = address
        self.services: dict[str, ServicePlan] = {}
        self._random = random
        self._session: ClientSession | None = None
        self._tasks = TaskSet()

    def install(self, wanted: dict[str, tuple[PrefetchPolicy, bytes]]) -> None:
        """Apply the policies and serialized models. Unchanged services keep their learned state. Raises ModelError."""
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
        wanted = service.wanted(exchange, policy.cache, entry, held)
        if not wanted:
            return
        headers = {name.decode(): value.decode("latin-1") for name in SENT if (value := exchange.head.get(name)) is not None}
        headers[policy.priority_header.decode("latin-1")] = PRIORITY
        for key, request in wanted:
            self._tasks.start(self._fetch(service, key, request, headers))

    async def _fetch(self, service: ServicePlan, key: bytes, request: RequestTemplate, headers: dict[str, str]) -> None:
        size = 0
        try:
            address = self.address()
            if self._session is None:
                self._session = _session(address)
            host = "localhost" if address.startswith("unix:") else address
            url = URL(f"http://{host}{request.target.decode('latin-1')}", encoded=True)
            fields = {**headers, "Host": request.authority.decode("latin-1"), PURPOSE[0]: PURPOSE[1]}
            fields.update((name.decode(), value.decode("latin-1")) for name, value in request.site)
            async with self._session.get(url, headers=fields, allow_redirects=False) as response:
                async for piece in response.content.iter_any():
                    size += len(piece)
        except ClientError, OSError, TimeoutError, ValueError:
            size = 0
        finally:
            service.on_fetched(key, size)

    async def stop(self) -> None:
        self.path.visits = None
        await self._tasks.stop()
        if self._session is not None:
            await self._session.close()

    def status_json(self) -> dict[str, PrefetchStatus]:
        """Return prefetch statistics by service."""
        found: dict[str, PrefetchStatus] = {}
        for name, service in self.services.items():
            planner = service.planner
            stats = planner.stats
            found[name] = {
                **stats.counts(),
                "precision": round(stats.used / stats.fetched, 4) if stats.fetched else None,
                "in_flight": planner.budget.in_flight,
                "contexts": len(planner.chain),
                "visitors": len(planner.trails),
                "ranker": service.ranker,
                "trainings": service.trainings,
                "judged": planner.comparison.judged,
                "loss_chain": round(planner.comparison.chain, 4),
                "loss_ranker": round(planner.comparison.ranker, 4),
            }
        return found

    def trained(self, name: str, forest: Forest | None) -> None:
        """Install a trained ranker; None means it was no improvement. Raises LookupError if the service does not prefetch."""
        service = self.services[name]
        service.trainings["kept" if forest is None else "taken"] += 1
        if forest is not None:
            service.planner.use(forest)
            service.given = True

    def samples(self, name: str) -> list[tuple[tuple[float, ...], bool]]:
        """Return a snapshot of the training samples. Raises LookupError if the service does not prefetch."""
        return list(self.services[name].planner.samples.rows)


def _session(address: str) -> ClientSession:
    return client_session(
        ClientTimeout(total=TIMEOUT_S),
        connector=UnixConnector(address.removeprefix("unix:"), limit=0) if address.startswith("unix:") else TCPConnector(limit=0),
        auto_decompress=False,
        skip_auto_headers=("User-Agent", "Accept", "Accept-Encoding"),
    )
