"""Cache lookup: serves a stored response, joins a fill in flight, or starts a new fill."""

from typing import Final

from agent.cache.http import cache_status
from agent.cache.http.credentials import CREDENTIALS, credentials_of, has_session_cookie, is_signed_in
from agent.cache.http.entry import Entry
from agent.cache.http.freshness import fresh_for_s
from agent.cache.http.miss_reasons import CREDENTIALS_DIFFER, NOTHING_STORED
from agent.cache.http.partial_content import completing_fields, piece_of_part
from agent.cache.http.rules import HIT, HIT_STALE, evaluate, no_store, only_if_cached
from agent.cache.http.store import Slot
from agent.cache.http.validation import revalidation_fields
from agent.cache.http.vary import variant_in_language, variant_of
from agent.core.http import fields as f
from agent.core.http.head import RequestHead
from agent.proxy import flags
from agent.proxy.cache.effects import passes_now, personal_mark
from agent.proxy.cache.fill import Fill
from agent.proxy.cache.flight import WaiterDispatcher
from agent.proxy.cache.serve import serve_entry
from agent.proxy.datapath import RoutePolicy
from agent.proxy.exchange import Exchange, Source
from agent.proxy.shards.forward import forward_of
from agent.proxy.sink import Failure
from agent.proxy.telemetry import counters
from agent.proxy.telemetry.request_record import note_lookup
from agent.proxy.upstream.forward import Forward
from agent.proxy.upstream.source_address import source_address
from agent.proxy.upstream.sticky import new_forward
from agent.proxy.upstream.wire import upstream_wire

_CLIENT_DIRECTIVES: Final = f.CACHE_CONTROL | f.PRAGMA
"""Requests with their own freshness directives skip remote lookups, which do not carry them."""


class Lookup(WaiterDispatcher):
    """Stateless: all per-request state is on the exchange."""

    def run(self, exchange: Exchange, policy: RoutePolicy) -> None:
        """Serve the request from the cache, or arrange an upstream fetch."""
        path = exchange.path
        head = exchange.head
        now = path.wall()
        flight = exchange.plan.key
        fwd = b"uri-miss"
        exchange.miss_reason = NOTHING_STORED
        entry: Entry | None = None
        slot = path.store.find(flight)
        if slot is not None:
            entry = slot.entry
            if slot.vary:
                variant = variant_of(slot.vary, head, policy.cache)
                entry = slot.variants.get(variant)
                flight = flight + b"\x00" + variant
                fwd = b"vary-miss"
                exchange.miss_reason = CREDENTIALS_DIFFER if _differs_in_credentials(slot, variant) else "other-variant"
                if exchange.record is not None and CREDENTIALS in slot.vary:
                    exchange.record.personal_under = policy.cache
                if entry is None and policy.cache.vary_language == "select":
                    entry = variant_in_language(slot.vary, slot.variants, variant, head)
                    if entry is not None:
                        path.store.apply_stale_marks(entry)
                        if now >= entry.fresh_until:
                            entry = None
        elif head.flags & f.CREDENTIAL and passes_now(path.hit_for_pass, personal_mark(flight), now):
            flight = flight + b"\x00" + credentials_of(head, policy.cache)  # another caller's fill would be of no use
            exchange.miss_reason = CREDENTIALS_DIFFER
        part: Entry | None = None
        if entry is None and path.store.parts and head.method == b"GET":
            part = path.store.find_part(exchange.plan.key, head, policy.cache)
        if entry is not None:
            path.store.apply_stale_marks(entry)
            if self._answer(exchange, policy, entry, flight, now):
                if path.visits is not None:
                    path.visits.visit(exchange, entry, held=True)
                return
            fwd = b"stale" if now >= entry.fresh_until else b"request"
        elif part is not None and head.flags & f.RANGE and piece_of_part(part, head) is not None:
            path.store.apply_stale_marks(part)
            if self._answer(exchange, policy, part, b"", now):
                return
        elif slot is not None and CREDENTIALS in slot.vary:
            _note_miss(exchange, "only stored for other credentials or variants", "configuration cache.public")
        elif slot is not None:
            _note_miss(exchange, "only other variants stored", "RFC 9111 4.1")
        else:
            _note_miss(exchange, "nothing stored", "RFC 9111 4")
        if head.flags & f.CACHE_CONTROL and only_if_cached(head):
            exchange.cache_status = cache_status.not_forwarded(b"only-if-cached")
            exchange.fail(Failure(504, flags.ONLY_IF_CACHED, "only-if-cached, and no usable response is stored (RFC 9111 5.2.1.7)"))
            return
        if path.visits is not None:
            path.visits.visit(exchange, entry, held=False)
        if exchange.deadline > 0.0:
            exchange.keep_deadline()  # a shared fill does not enforce a client's deadline
        self._to_upstream(exchange, policy, flight, entry, part, fwd, now)

    def _answer(self, exchange: Exchange, policy: RoutePolicy, entry: Entry, flight: bytes, now: float) -> bool:
        """Serve the entry if it is usable without revalidating first, and return whether it was.

        `flight` is empty for a partial entry, which is never revalidated in the background.
        """
        path = exchange.path
        verdict = evaluate(entry, exchange.head, now)
        if exchange.record is not None:
            note_lookup(exchange.record, exchange.started, verdict.rule, verdict.section, now - entry.age_base, fresh_for_s(entry, now))
        exchange.miss_reason = "expired" if verdict.kind == HIT_STALE else verdict.rule
        if verdict.kind != HIT and (verdict.kind != HIT_STALE or not flight):
            return False
        if verdict.kind == HIT_STALE and flight not in path.fills and has_session_cookie(exchange.head, policy.cache):
            return False  # the response may renew the cookie, which a background request would lose
        path.store.on_hit(entry)
        entry.hits += 1
        exchange.outcome = counters.HIT if verdict.kind == HIT else counters.STALE
        serve_entry(exchange, entry, now, cache_status.hit(entry, now))
        if verdict.kind == HIT_STALE:
            policy.counters.stale_served += 1
            self._revalidate_in_background(exchange, policy, entry, flight)
        return True

    def _to_upstream(
        self, exchange: Exchange, policy: RoutePolicy, flight: bytes, stale: Entry | None, part: Entry | None, fwd: bytes, now: float
    ) -> None:
        path = exchange.path
        head = exchange.head
        if head.method != b"GET" or (head.flags & f.RANGE and stale is None):
            exchange.outcome = counters.MISS
            exchange.fwd = b"partial" if part is not None else fwd
            if stale is None:
                exchange.miss_reason = "range" if head.method == b"GET" else "head"
            exchange.cache_status = cache_status.forwarded(exchange.fwd, 0, stored=False, joined=False, miss_reason=exchange.miss_reason)
            start_forward(exchange, policy)
            return
        alone = bool(head.flags & f.CONDITIONAL and stale is None) or bool(head.flags & f.CACHE_CONTROL and no_store(head))
        if passes_now(path.hit_for_pass, flight, now) and stale is None and part is None:
            exchange.outcome = counters.MISS
            exchange.passing = flight
            exchange.fwd = fwd
            start_forward(exchange, policy)
            return
        if not alone:
            in_flight = path.fills.get(flight)
            if isinstance(in_flight, Fill):
                if in_flight.join(exchange):
                    policy.counters.collapsed += 1
                    if exchange.record is not None:
                        exchange.record.note("collapsed", len(in_flight.readers))
                    return
                alone = True
        fill = Fill(path, self, flight, head, exchange.plan.key, policy)
        fill.fwd = fwd
        fill.stale = stale
        fill.joinable = not alone
        if part is not None and not head.flags & f.CONDITIONAL and part.complete <= path.store.object_bytes_max:
            fill.part = part
        fill.lead(exchange)
        if not alone:
            path.fills[flight] = fill
        policy.counters.fills += 1
        if path.remote_cache is not None and policy.cache.tiers and not alone and fill.part is None and not head.flags & _CLIENT_DIRECTIVES:
            path.remote_cache.seek(fill, exchange)
            return
        self._fetch(fill, exchange, policy, stale)

    def _fetch(self, fill: Fill, exchange: Exchange, policy: RoutePolicy, stale: Entry | None) -> None:
        validators = revalidation_fields(stale) if stale is not None else []
        part = fill.part
        if part is not None:
            validators = completing_fields(part)
            if validators:
                fill.fwd = b"partial"
            else:
                fill.part = None
        wire = upstream_wire(exchange, policy, validators, stale is not None)
        if policy.shards is None:
            forward = new_forward(fill.path, policy, fill, fill.head, wire)
        else:
            forward = forward_of(fill.path, policy, fill, fill.head, wire, exchange.hash_key)
        forward.record = exchange.record
        forward.source = source_address(exchange.connection, exchange.head)
        forward.priority = exchange.priority
        forward.hash_key = exchange.hash_key
        fill.forward = forward
        forward.start()

    def _revalidate_in_background(self, exchange: Exchange, policy: RoutePolicy, entry: Entry, flight: bytes) -> None:
        """Start a background revalidation unless one is in flight for the key (RFC 5861 section 3)."""
        path = exchange.path
        if flight in path.fills:
            return
        fill = Fill(path, self, flight, exchange.head, exchange.plan.key, policy)
        fill.fwd = b"stale"
        fill.stale = entry
        fill.watch()
        path.fills[flight] = fill
        policy.counters.fills += 1
        if path.remote_cache is not None and policy.cache.tiers:
            path.remote_cache.seek(fill, exchange)
            return
        self._fetch(fill, exchange, policy, entry)

    def depart(self, fill: Fill, exchange: Exchange) -> None:
        """Fetch from upstream after a remote miss. `exchange` started the fill and may have ended since."""
        fill.depart()
        self._fetch(fill, exchange, fill.policy, fill.stale)

    # -- WaiterDispatcher

    def forward_uncoalesced(self, exchange: Exchange) -> None:
        policy = exchange.policy
        if policy is None or exchange.over:
            return
        exchange.outcome = counters.MISS
        exchange.fwd = b"miss"
        exchange.miss_reason = "uncoalesced"
        exchange.cache_status = cache_status.forwarded(b"miss", 0, stored=False, joined=True, miss_reason=exchange.miss_reason)
        start_forward(exchange, policy)

    def regroup(self, exchange: Exchange, vary: tuple[bytes, ...]) -> None:
        policy = exchange.policy
        if policy is None or exchange.over:
            return
        exchange.source = None
        exchange.miss_reason = CREDENTIALS_DIFFER
        flight = exchange.plan.key + b"\x00" + variant_of(vary, exchange.head, policy.cache)
        self._to_upstream(exchange, policy, flight, None, None, b"vary-miss", exchange.path.wall())

    def refetch(self, fill: Source) -> None:
        assert isinstance(fill, Fill)
        leader = fill.leader
        if leader is None and fill.readers:
            leader = fill.readers[0]
        if leader is None:
            fill._cancel()
            return
        fill.leader = leader
        fill.head = leader.head  # the response belongs to the credentials that fetch it
        self._fetch(fill, leader, fill.policy, None)


def _differs_in_credentials(slot: Slot, variant: bytes) -> bool:
    """Whether credentials may be what keeps the request from the stored variants. A digest stands for them, and for Vary: Cookie."""
    if not is_signed_in(variant):
        return slot.vary == (CREDENTIALS,)
    return CREDENTIALS in slot.vary or b"cookie" in slot.vary


def _note_miss(exchange: Exchange, reason: str, section: str) -> None:
    if exchange.record is not None:
        note_lookup(exchange.record, exchange.started, reason, section)


def start_forward(exchange: Exchange, policy: RoutePolicy) -> None:
    """Forward the request without a fill, streaming the response directly to the client."""
    if policy.reads_prompts:
        from agent.proxy.inference.start import start_model_call

        if start_model_call(exchange, policy):
            return
    wire = upstream_wire(exchange, policy, [], strip_conditionals=False)
    exchange.epoch = exchange.path.store.epoch
    head: RequestHead = exchange.head
    forward: Forward
    if policy.shards is not None:
        forward = forward_of(exchange.path, policy, exchange, head, wire, exchange.hash_key)
    else:
        forward = new_forward(exchange.path, policy, exchange, head, wire)
    exchange.attach(forward)
    if head.has_body:
        exchange.hand_over_body(forward)
    forward.start()
