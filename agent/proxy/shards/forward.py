"""Forwards a request to its shard's owner, following the shard map and owners' redirects, and waiting during hand-overs."""

from typing import Final

from agent.core.http import fields as f
from agent.core.http.head import RequestHead, ResponseHead
from agent.proxy import flags
from agent.proxy.datapath import DataPath, RoutePolicy
from agent.proxy.reply import Downstream, Reply
from agent.proxy.routing import endpoint as outcome
from agent.proxy.routing.endpoint import Endpoint
from agent.proxy.shards.shard_set import FIELD, WAITING_MAX, CutOff, ShardHeader, ShardUse
from agent.proxy.sink import Failure, ResponseSink
from agent.proxy.upstream import timeouts
from agent.proxy.upstream.attempt import Attempt
from agent.proxy.upstream.connection import UpstreamConnection
from agent.proxy.upstream.forward import IDEMPOTENT, Forward

REDIRECTS_MAX: Final = 8
"""A request fails with 503 after this many redirects."""
PEERS_ASKED_MAX: Final = 2
"""Without a coordinator, a request that the mapped owner cannot serve tries this many other instances before it waits."""
POLL_S: Final = 0.25
"""Retry interval while waiting for a newer map, because the owner may recover first."""
WOKEN_AT_ONCE: Final = 32
WAKE_INTERVAL_S: Final = 0.002
"""Interval between the batches of waiters that a new map releases, to avoid a burst at the new owner."""


class ShardForward(Forward):
    """Forwards to a shard's owner. In affinity mode, it falls back to any other instance if the owner does not respond."""

    def __init__(self, path: DataPath, policy: RoutePolicy, use: ShardUse, sink: ResponseSink, head: RequestHead, wire: bytes) -> None:
        super().__init__(path, policy, policy.cluster, sink, head, wire)
        self.use = use
        self.shards = use.shards
        self.redirects = 0
        self.resent = False
        """Whether the request was resent after an attempt that was sent but got no response."""
        self.named = ""
        """The address from an owner's redirect, used if this agent has no map."""
        self.hold_until = 0.0
        self.waits = False
        self.unreachable: Endpoint | None = None
        """An unreachable owner to avoid in affinity mode."""
        self.tried: tuple[Endpoint, ...] = ()
        """The instances that could not serve the request since it last waited."""
        self.peer: Endpoint | None = None
        """The instance to try next, in place of the mapped owner."""
        self.newer_map_exists = False
        """Whether another agent has a newer map, which shows that a coordinator is at work."""
        self.set_name = self.shards.name if self.shards.table is not None else ""
        """The set that held the key when the request began."""
        self.unmarked = wire
        self.marked_by = self.shards.table
        """The map by which the slot was computed."""
        self.relayed_client = b""
        """What the header of a relayed request says about its client."""

    def start(self) -> None:
        self.shards.in_flight[self] = None
        if self.policy.relays:
            self.source = self.shards.source
        self._mark()
        super().start()
        if self.over:
            self.shards.in_flight.pop(self, None)

    def _mark(self) -> None:
        """Tell the owner by which slot and map the request was routed."""
        table = self.marked_by = self.shards.table
        if self.hash_key < 0 or not self.unmarked or (table is None and not self.use.by_client):
            return
        known = b";generation=%d" % table.of_slot[self.hash_key].generation if table is not None else b""
        if self.relayed_client and table is not None:
            known += b";version=%d%b" % (table.version, self.relayed_client)
        line = b"%b: %b;slot=%d%b\r\n\r\n" % (FIELD, self.shards.name.encode("latin-1"), self.hash_key, known)
        self.wire = self.unmarked[:-2] + line

    def _follow_map(self) -> None:
        """A new map may hash the key differently."""
        if self.hash_key >= 0 and self.use.key.as_sent(self.head) != self.use.key.of(self.head):
            self.hash_key = max(self.use.slot(self.head, b""), 0)
        self._mark()

    def _has_lost_set(self) -> bool:
        """Whether a rollout had sent the request to a canary that has since gone back to a set of its own, with other keys."""
        return self.shards.exclusive and self.hash_key >= 0 and self.set_name != "" and self.set_name == self.shards.left

    def _has_alternative(self, endpoint: Endpoint, now: float, code: int) -> bool:
        table = self.shards.table
        if table is not None and self.hash_key >= 0:
            return self.attempts_started < len(table.of_slot[self.hash_key].addresses)
        return (table is not None or not self.named) and super()._has_alternative(endpoint, now, code)

    def _pick(self, now: float, avoid: Endpoint | None) -> Endpoint | None:
        table = self.shards.table
        if self._has_lost_set():
            return None
        if table is not self.marked_by:
            self._follow_map()
        if self.policy.relays and (table is None or (not table.relayers and self.path.connector.workload is not None)):
            return None  # the owner would not know this instance, and take its identity for the caller's
        failed = self.failed_endpoints
        peer, self.peer = self.peer, None
        if peer is not None:
            return peer
        if table is None and self.named:
            return self.use.endpoint(self.named)
        if table is None or self.hash_key < 0:
            return self.cluster.pick(now, -1, avoid, failed + self.use.other_version(self.path.shifted_to))
        shard = table.of_slot[self.hash_key]
        if shard.leaving or self.use.is_held(self.head):
            return None
        best: Endpoint | None = None
        for address in shard.addresses:
            endpoint = self.use.endpoint(address)
            if endpoint is None or (endpoint is avoid and len(shard.addresses) > 1):
                continue
            if best is None or (endpoint.in_flight < best.in_flight if (endpoint in failed) == (best in failed) else best in failed):
                best = endpoint
        if self.shards.affinity and (best is None or best is avoid or best in failed or not best.usable):
            return self.cluster.pick(now, -1, avoid, failed)
        return best

    # -- without a coordinator

    def _ask_peer(self, now: float) -> bool:
        """Try another instance if this agent's map may be stale. That instance serves the request, or redirects it by its own map."""
        shards = self.shards
        if shards.table is None or shards.affinity or now < shards.lease_until() or len(self.tried) > PEERS_ASKED_MAX:
            return False
        if not self.body_kept or 0.0 < self.deadline <= now:
            return False
        peer = self.cluster.pick(now, -1, None, self.tried)
        if peer is None or peer in self.tried:
            return False
        self.peer = peer
        self.stop_timer()
        self._try(now, None, hedge=False)
        return True

    def _is_long_outage(self, now: float) -> bool:
        """Return whether no coordinator has been heard of for the whole `hold`, so that waiting for one is futile."""
        until = self.shards.lease_until()
        return self.shards.exclusive and not self.newer_map_exists and 0.0 < until <= now - self.shards.hold_s

    # -- waiting

    def _on_no_endpoint(self, now: float) -> None:
        if self._has_lost_set():
            self._fail_unavailable(now, f"slot {self.hash_key} went back to {self.set_name} while the request waited")
            return
        if self._ask_peer(now) or self._hold(now):
            return
        shards = self.shards
        if self.deadline > 0.0 and now >= self.deadline:
            self._fail(now, outcome.LOCAL, Failure(504, timeouts.late_flag(self), timeouts.WAIT))
            return
        text = f"slot {self.hash_key} has had no responsive owner for {shards.hold_s:g} s"
        if now >= shards.lease_until():
            text += ", and this agent has no contact with the coordinator"
        if shards.table is None:
            text = "no map of this shard set has been received yet"
        if shards.waiting >= WAITING_MAX:
            text = f"{WAITING_MAX} requests are already waiting for a shard's next owner"
        self._fail_unavailable(now, text)

    def _fail_unavailable(self, now: float, text: str) -> None:
        text = f"{self.shards.name}: {text}"
        self._note("refused", flags.SHARD_MOVING, text)
        self._fail(now, outcome.LOCAL, Failure(503, flags.SHARD_MOVING, text, 1.0))

    def _hold(self, now: float) -> bool:
        """Wait for a newer map or for the owner to recover. Returns False if the request cannot wait any longer."""
        shards = self.shards
        if self.hold_until == 0.0:
            is_draining = shards.exclusive and (shards.is_leaving(self.hash_key) or self.use.is_held(self.head))
            self.hold_until = now + shards.hold_s + (shards.drain_s if is_draining else 0.0)
            if self.deadline > 0.0:
                self.hold_until = min(self.hold_until, self.deadline)
            shards.held += 1
        if now >= self.hold_until or shards.waiting >= WAITING_MAX or self._is_long_outage(now):
            return False
        self.tried = ()
        self.waits = True
        shards.waiting += 1
        self.attempt = None  # buffer body data that arrives during the wait
        self.stop_timer()
        self.timer = self.path.loop.call_later(min(POLL_S, self.hold_until - now), self._reroute)
        return True

    def _stop_waiting(self) -> None:
        if self.waits:
            self.waits = False
            self.shards.waiting -= 1

    def _reroute(self) -> None:
        self.stop_timer()
        self._stop_waiting()
        if not self.over:
            self._try(self.path.clock(), self.unreachable, hedge=False)

    def on_new_map(self, number: int) -> None:
        """Reroute after a map update. `number` is this request's position among those notified."""
        if self.over:
            return
        if self.waits:
            self.stop_timer()
            self.timer = self.path.loop.call_later(number // WOKEN_AT_ONCE * WAKE_INTERVAL_S, self._reroute)
            return
        attempt = self.attempt
        table = self.shards.table
        if table is None or attempt is None or attempt.over or self.winner is not None or self.hash_key < 0 or self.shards.affinity:
            return
        if attempt.endpoint.address not in table.of_slot[self.hash_key].addresses and self._may_send_again(attempt):
            # A former owner that has not responded yet may be hung or unreachable.
            self.resent = self.resent or attempt.sent
            attempt.abandon(self.path.clock())
            self._reroute()

    def _may_send_again(self, attempt: Attempt) -> bool:
        """Return whether the request is unsent or idempotent. It is resent at most once, because it may have crashed the owner."""
        if self.hedge is not None or not self.body_kept:
            return False
        return not attempt.sent or (self.head.method in IDEMPOTENT and not self.resent)

    # -- owners' responses

    def _was_cut_by_owner(self, head: ResponseHead) -> bool:
        """Return whether the owner's agent aborted the request because its lease ended or the slice moved."""
        return self.shards.exclusive and self.winner is None and head.get(b"x-pilotfish-reason") == flags.SHARD_ELSEWHERE.encode()

    def on_head(self, attempt: Attempt, head: ResponseHead) -> None:
        if head.status == 503 and self._was_cut_by_owner(head) and self._may_send_again(attempt):
            now = self.path.clock()
            self.resent = True
            self._discard(attempt, now, 503)
            self.tried += (attempt.endpoint,)
            self._on_no_endpoint(now)
            return
        if not attempt.sent and self.hash_key >= 0 and not self.shards.affinity and self._may_send_again(attempt):
            self._discard(attempt, self.path.clock(), head.status)  # the owner's agent could not reach its application
            self._retry_or_fail(attempt, self.path.now, outcome.CONNECT_FAILURE, "the owner's application accepts no connections")
            return
        if head.status != 421 or not head.flags & f.SHARD or self.winner is not None:
            super().on_head(attempt, head)
            return
        now = self.path.clock()
        redirect = ShardHeader(head.get(b"x-pilotfish-shard") or b"")
        attempt.head_latency_s = now - attempt.started
        self._discard(attempt, now, 421)
        self.tried += (attempt.endpoint,)
        self.shards.redirected += 1
        self.stop_timer()
        shards = self.shards
        if shards.table is not None and redirect.version > shards.table.version:
            self.newer_map_exists = True
        if not self.body_kept:
            self._fail_unavailable(now, f"slot {self.hash_key} moved while sending a body that is too large to replay")
        elif redirect.owner and shards.table is None and shards.register_owner is not None:
            shards.register_owner(redirect.owner)
            self.named = redirect.owner
            self._follow_redirect(now)
        elif redirect.owner and shards.learn(redirect.version, redirect.start, redirect.end, redirect.generation, redirect.owner):
            self._follow_redirect(now)
        else:
            self._on_no_endpoint(now)  # the responder has no newer map, or the slice is between owners

    def _follow_redirect(self, now: float) -> None:
        self.redirects += 1
        if self.redirects > REDIRECTS_MAX:
            self._fail_unavailable(now, f"slot {self.hash_key} moved {self.redirects} times")
        else:
            self._try(now, None, hedge=False)

    def on_try_failed(self, attempt: Attempt, code: int, detail: str) -> None:
        if code == outcome.RESET and attempt.sent and self.hash_key >= 0 and not self.shards.affinity:
            self.shards.resets.append(CutOff(self.path.clock(), self.hash_key, attempt.endpoint.address))
        super().on_try_failed(attempt, code, detail)

    def _retry_or_fail(self, attempt: Attempt, now: float, code: int, detail: str) -> None:
        if code == outcome.LOCAL or self.hash_key < 0:
            super()._retry_or_fail(attempt, now, code, detail)
            return
        if self.shards.affinity:
            if self.policy.retries_outcome(code) and self._reserve_retry(attempt, now, code):
                self._retry(attempt, now)
                return
            # In a mass failure, several owners in a row may be down. An unsent request can wait for the map to catch up.
            waits = not attempt.sent and self.body_kept
            self.unreachable = attempt.endpoint
        elif self._may_send_again(attempt):
            waits = True
        else:
            super()._retry_or_fail(attempt, now, code, detail)
            return
        self.resent = self.resent or attempt.sent
        self.tried += (attempt.endpoint,)
        if not waits or not (self._ask_peer(now) or self._hold(now)):
            failure = timeouts.failure_of(self, code, detail)
            if waits:  # the slot is about to get another owner
                failure.retry_after_s = 1.0
            self._fail(now, timeouts.attributed_outcome(self, attempt, code, detail), failure)

    def _conclude(self, now: float, code: int) -> None:
        self._stop_waiting()
        self.shards.in_flight.pop(self, None)
        super()._conclude(now, code)


class OwnedForward(Forward):
    """Forwards a request for an exclusive slice from the owner's agent to its application.

    The lease is rechecked after connecting, because the process may have been paused past its expiry in between.
    """

    def __init__(self, path: DataPath, policy: RoutePolicy, use: ShardUse, sink: ResponseSink, head: RequestHead, wire: bytes) -> None:
        super().__init__(path, policy, policy.cluster, sink, head, wire)
        self.shards = use.shards

    def on_connected(self, attempt: Attempt, connection: UpstreamConnection) -> None:
        shards = self.shards
        now = self.path.clock()
        if shards.keeps or now < shards.lease_until():
            super().on_connected(attempt, connection)
            return
        self._discard(attempt, now, 0)
        text = f"{shards.name}: the agent's lease ended before the request reached the application"
        self._fail(now, outcome.LOCAL, Failure(503, flags.SHARD_ELSEWHERE, text, 1.0))


def _describe_client(connection: Downstream) -> bytes:
    text = b";client=" + connection.client
    peer = connection.peer
    if peer is not None and peer.identity:
        text += b";caller=" + peer.identity.encode()
    return text + b";https=1" if peer is not None and peer.https else text


def forward_of(path: DataPath, policy: RoutePolicy, sink: ResponseSink, head: RequestHead, wire: bytes, slot: int) -> Forward:
    """Create the `Forward` for a sharded service: to the shard's owner or, on the owner's agent, to the application."""
    use = policy.shards
    assert use is not None
    if not use.owner:
        forward = ShardForward(path, policy, use, sink, head, wire)
        if policy.relays and isinstance(sink, Reply):
            forward.relayed_client = _describe_client(sink.connection)
        return forward
    table = use.shards.table
    if table is not None and slot >= 0 and wire and not use.shards.affinity:
        generation = table.of_slot[slot].generation
        wire = wire[:-2] + b"%b: %b;slot=%d;generation=%d\r\n\r\n" % (FIELD, use.shards.name.encode("latin-1"), slot, generation)
    if use.shards.exclusive and slot >= 0:
        return OwnedForward(path, policy, use, sink, head, wire)
    return Forward(path, policy, policy.cluster, sink, head, wire)
