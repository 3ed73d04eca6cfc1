"""Chooses the server for a prompt by weighing the prefill that its cache saves against the wait there.

Weighted rendezvous hashing gives each conversation an owner, so agents agree without communicating. The owner is assumed to hold the
earlier turns. Weights follow the servers' measured speeds.
"""

import math
from collections import OrderedDict
from heapq import nsmallest
from typing import Final, NamedTuple

from agent.proxy.inference.core.prompt import Prompt
from agent.proxy.inference.core.server_load import ServerLoad
from agent.proxy.inference.core.speeds import SCALING_SAMPLES, PrefillModel, Signal, slowness
from agent.proxy.routing.endpoint import DECAY_S, Endpoint, hash_of
from agent.proxy.routing.predictive.cluster import Locality, PredictiveCluster
from agent.proxy.routing.predictive.cost import RequestClass
from agent.proxy.routing.predictive.estimator import REPORT_TTL_S, Mean

CANDIDATES: Final = 8
LOAD_BOUND: Final = 1.5
LOAD_SLACK: Final = 4.0
"""A server is passed over above `LOAD_BOUND` times its share of this agent's requests, plus this many."""
RUNNER_UP_SHARE: Final = 0.3
"""How much of a conversation its second server is assumed to hold, because every agent spills there first."""
PREFILL_COST: Final = 2.0
"""Added per second of prefill, for the other requests that it delays."""
AHEAD_COST: Final = 3.0
"""Per second of this agent's pending prefill. Other agents' is not visible."""
QUEUEING_MIN: Final = 0.1
WHOLE_QUEUEING: Final = 0.02
"""Weights of the estimator's pessimistic wait: the least, and a factor for responses that are not streamed, whose time is mostly output."""
REMOTE_LOAD: Final = 0.5
"""The weight of other clients' requests. All agents see the same stale report, and must not all react at once."""
OWNER_DISCOUNT: Final = 0.8
PACE_TOKENS_MIN: Final = 8
SILENT_AFTER: Final = 2
"""A server is taken to be frozen once this many calls in a row have ended after `SILENT_WAIT_S` or more without output."""
SILENT_WAIT_S: Final = 1.0
GAP_FACTOR: Final = 2.0
"""Within a stream, the silence must also last this many times as long as the pauses of healthy replies."""
GAP_DECAY: Final = 0.9
SILENT_PAUSE_S: Final = 5.0
SILENT_PAUSE_MAX_S: Final = 60.0
"""It then gets one call after each pause, which grows with their number."""
_MASK: Final = 2**64 - 1
PREFIXES_MAX: Final = 8_192
HOLDERS_MAX: Final = 4
CACHED_S: Final = 600.0
"""How long a server is assumed to keep a prefix."""
BRANCHES_MIN: Final = 3
USES_MIN: Final = 6
SMALL_BYTES: Final = 512
"""A system prompt below this size is not worth keeping on one server."""


class _Node:
    __slots__ = ("born", "branches", "holders", "shared", "used_at", "uses")

    def __init__(self, born: int) -> None:
        self.born = born
        self.uses = 0
        self.used_at = 0.0
        self.branches: tuple[int, ...] = ()
        """The first few distinct continuations."""
        self.shared = False
        self.holders: tuple[str, ...] = ()


class Match(NamedTuple):
    key: int
    """Identifies the conversation: the shortest prefix that is not shared. -1 if the whole prompt is."""
    shared_size: int
    """Bytes at the start that every server is assumed to have."""
    held: dict[str, int]
    """By address, the bytes of the prompt that this agent has sent there."""


class PrefixIndex:
    """What one agent knows about prompt prefixes: where it sent them, and which ones many conversations share.

    Agents that see samples of the same traffic find the same shared prefixes, and therefore the same keys.
    """

    def __init__(self) -> None:
        self._nodes: OrderedDict[int, _Node] = OrderedDict()
        self._requests = 0

    def __len__(self) -> int:
        return len(self._nodes)

    def match(self, prompt: Prompt, now: float) -> Match:
        first, shared_size = 0, 0
        held: dict[str, int] = {}
        for index, (digest, size) in enumerate(prompt.prefixes):
            node = self._nodes.get(digest)
            if size <= prompt.system_size:
                # Until the traffic shows otherwise, assume the usual case of one system prompt for everyone.
                if prompt.system_size < SMALL_BYTES or 3 * ((node.uses if node is not None else 0) + 1) > self._requests:
                    first, shared_size = index + 1, size
            if node is not None:
                if node.shared:
                    first, shared_size = index + 1, size
                if now - node.used_at < CACHED_S:
                    held.update(dict.fromkeys(node.holders, size))
        key = prompt.prefixes[first].hash if first < len(prompt.prefixes) else -1
        return Match(key, shared_size, held)

    def record(self, prompt: Prompt, address: str, endpoints: int, now: float) -> None:
        """A prefix becomes shared once it has several continuations, and more than a quarter of one endpoint's share of the requests."""
        self._requests += 1
        nodes = self._nodes
        following = -1
        for digest, _ in reversed(prompt.prefixes):  # so that a prefix outlives its continuations
            node = nodes.get(digest)
            if node is None:
                node = nodes[digest] = _Node(self._requests)
            else:
                nodes.move_to_end(digest)
            if now - node.used_at >= CACHED_S:
                node.holders = ()
            if address not in node.holders:
                node.holders = (address, *node.holders[: HOLDERS_MAX - 1])
            node.uses += 1
            node.used_at = now
            if following >= 0 and len(node.branches) < BRANCHES_MIN and following not in node.branches:
                node.branches += (following,)
            if len(node.branches) == BRANCHES_MIN and node.uses >= USES_MIN and 4 * endpoints * node.uses > self._requests - node.born:
                node.shared = True
            following = digest
        while len(nodes) > PREFIXES_MAX:
            nodes.popitem(last=False)


class Server:
    def __init__(self, address: str) -> None:
        self._seed = hash_of(address.encode())
        self.slowness = 1.0
        self.weight = 1.0
        self.prefilling: dict[object, tuple[float, float]] = {}
        """The start and expected duration of this agent's streams that await their first token."""
        self.sent_since_report = 0
        self._load: ServerLoad | None = None
        self._load_at = 0.0
        self._is_full = False
        self.unanswered = 0
        self._unanswered_at = 0.0
        self.stalls_in_streams = False
        """The latest such call had begun its output, so a first token is no sign of recovery."""

    def record_unanswered(self, now: float) -> None:
        self.unanswered += 1
        self._unanswered_at = now

    def is_frozen(self, now: float, in_flight: int) -> bool:
        if self.unanswered < SILENT_AFTER:
            return False
        return in_flight > 0 or now < self._unanswered_at + min(SILENT_PAUSE_S * self.unanswered, SILENT_PAUSE_MAX_S)

    def rank(self, key: int, weight: int) -> float:
        """The lowest rank owns the key."""
        mixed = ((key ^ self._seed) * 0xBF58476D1CE4E5B9) & _MASK
        mixed = ((mixed ^ mixed >> 32) * 0x94D049BB133111EB) & _MASK
        return -math.log(((mixed >> 12) + 0.5) / (1 << 52)) / (weight * self.weight)

    def set_load(self, load: ServerLoad, now: float) -> None:
        """Requests also wait briefly for the next step, so only a queue that lasts means a full batch."""
        before = self.current_load(now)
        self._is_full = before is not None and min(load.waiting, before.waiting) > 0 and load.running <= before.running
        self._load, self._load_at, self.sent_since_report = load, now, 0

    def current_load(self, now: float) -> ServerLoad | None:
        return self._load if now - self._load_at <= REPORT_TTL_S else None

    def prefill_ahead_s(self, now: float) -> float:
        """An overdue request shows a queue of at least its excess."""
        return sum(max(expected_s - (now - at), now - at - 2 * expected_s, 0.0) for at, expected_s in self.prefilling.values())

    def slot_wait_s(self, request_s: float, now: float) -> float:
        load = self.current_load(now)
        if load is None or not self._is_full:
            return 0.0
        return (load.waiting + self.sent_since_report + 1) * request_s * self.slowness / max(load.running, 1.0)


class Placer:
    """What one agent has learned about one service's prompts and servers."""

    def __init__(self) -> None:
        self.index = PrefixIndex()
        self.prefill = PrefillModel()
        self.follow_ups = Mean(0.9, 0.01, 8)
        """The share of requests that continue a conversation."""
        self.request_s = Mean(0.0, 0.02)
        self.first_tokens, self.paces, self.durations = Signal(0.15), Signal(0.1), Signal(0.5)
        self._servers: dict[str, Server] = {}
        self._fit_at = 0.0
        self.gap_s = 0.0
        """The recent peak of the pauses within healthy streams."""
        self.has_unanswered = False
        """Some server's latest call has ended without output."""

    def server(self, address: str) -> Server:
        server = self._servers.get(address)
        if server is None:
            server = self._servers[address] = Server(address)
        return server

    def set_load(self, cluster: PredictiveCluster, endpoint: Endpoint, load: ServerLoad, now: float) -> None:
        self.server(endpoint.address).set_load(load, now)
        if (stats := cluster.estimator.stats.get(endpoint.address)) is not None:
            stats.set_report(load.as_report(), now, from_header=True)
            stats.remote_load = REMOTE_LOAD * max(load.running + load.waiting - endpoint.in_flight, 0.0)

    def refit(self, cluster: PredictiveCluster, now: float) -> None:
        """Update the weights, and forget servers that have left."""
        if now < self._fit_at:
            return
        present = cluster.estimator.stats
        self._fit_at = now + max(0.5, len(present) / 100)
        signals = (self.first_tokens, self.paces, self.durations)
        for signal in signals:
            signal.means = {address: mean for address, mean in signal.means.items() if address in present}
        self._servers = {address: server for address, server in self._servers.items() if address in present}
        self.has_unanswered = any(server.unanswered for server in self._servers.values())
        measured = slowness(signals)
        # While first tokens are punctual, fast servers have room for more than their share of capacity.
        exponent = 1.0 + 3.0 / (1.0 + 4.0 * self.first_tokens.variance.value)
        for address, server in self._servers.items():
            server.slowness = measured.get(address, 1.0)
            server.weight = math.pow(server.slowness, -exponent)


class Placement:
    """One attempt of one request. Pass it to `PredictiveCluster.pick_for`, then call `begin`, `first_token` and `finish`."""

    def __init__(self, placer: Placer, cluster: PredictiveCluster, prompt: Prompt, key: int, now: float) -> None:
        """`key` identifies the conversation, or is -1."""
        placer.refit(cluster, now)
        self._placer, self._cluster, self._prompt = placer, cluster, prompt
        self._match = placer.index.match(prompt, now)
        self._key = key if key >= 0 else prompt.key if prompt.key >= 0 else self._match.key
        self._owners: list[Endpoint] = []
        self._reuse = 1.0 if key >= 0 or prompt.key >= 0 else placer.follow_ups.value * (1.0 - placer.prefill.miss)
        """The chance that a later request uses what this one leaves in the cache."""
        self._address = ""
        self._alone = False
        self._new = self._assumed = self._started = self._first_token_at = 0.0
        self._output_at = 0.0
        self._gap_s = 0.0
        self.has_slow_reader = False
        """The client has held the stream up, so its pauses say nothing about the server."""
        self.request = self._classify(prompt.size - self._match.shared_size)

    @property
    def cached_share(self) -> float:
        """How much of the prompt the chosen server is expected to have."""
        return 1.0 - self._new / max(self._prompt.size, 1)

    def _classify(self, size: float) -> RequestClass:
        return self._cluster.estimator.costs.classify(b"stream" if self._prompt.stream else b"whole", int(size), -1.0)

    def _split(self, endpoint: Endpoint) -> tuple[float, float]:
        """The prompt's bytes that are new to an endpoint, and those that other agents should have sent there."""
        prompt, match = self._prompt, self._match
        known = max(match.shared_size, match.held.get(endpoint.address, 0))
        assumed = 0.0
        if endpoint in self._owners:
            share = 1.0 if endpoint is self._owners[0] else RUNNER_UP_SHARE
            assumed = share * max(prompt.history_size - known, prompt.system_size - known, 0)
        return prompt.size - known - assumed, assumed

    def _cost_s(self, endpoint: Endpoint, now: float) -> float:
        placer, estimator = self._placer, self._cluster.estimator
        server, stats = placer.server(endpoint.address), estimator.stats[endpoint.address]
        new, assumed = self._split(endpoint)
        if self._owners and endpoint is self._owners[0]:
            new *= 1.0 - self._reuse  # the next turn would have to prefill it there anyway
        work_s = placer.prefill.work_s(new, assumed)
        caution = (QUEUEING_MIN + (1.0 - self._reuse) ** 4) * (1.0 if self._prompt.stream else WHOLE_QUEUEING)
        wait_s = AHEAD_COST * server.prefill_ahead_s(now) + server.slot_wait_s(placer.request_s.value, now)
        wait_s += caution * estimator.queueing(endpoint, stats)
        if endpoint.setbacks and now - endpoint.setback_at < DECAY_S:
            wait_s += endpoint.ewma_s  # includes the failure penalty
        return server.slowness * stats.pressure * (placer.prefill.base_s + work_s) + PREFILL_COST * work_s + wait_s

    def __call__(self, locality: Locality, best: Endpoint, now: float) -> Endpoint:
        if self._key < 0:
            return best
        server, cluster = self._placer.server, self._cluster
        key = (self._key * 0x9E3779B97F4A7C15) & _MASK
        usable = locality.usable
        if self._placer.has_unanswered:
            usable = [one for one in usable if not server(one.address).is_frozen(now, one.in_flight)] or usable
        ranked = nsmallest(CANDIDATES, usable, lambda endpoint: server(endpoint.address).rank(key, endpoint.weight))
        self._owners = ranked[:2]
        if usable is not locality.usable and server(best.address).is_frozen(now, best.in_flight):
            best = ranked[0]
        bound = LOAD_BOUND * cluster.in_flight / locality.weight
        roomy = [one for one in ranked if one.in_flight <= bound * one.weight / server(one.address).slowness + LOAD_SLACK]
        candidates = [one for one in (*roomy, best) if not one.errs_more_than(ranked[0])] or [best]
        # Without this margin, noise would scatter prompts that are too short to have a measurable cost.
        costs = {one: self._cost_s(one, now) * (OWNER_DISCOUNT if one is ranked[0] else 1.0) for one in candidates}
        chosen = min(costs, key=costs.__getitem__)
        cluster.reason = "prefix" if chosen is ranked[0] else "prediction"
        if chosen is not best and best in costs:
            locality.chooser.cheaper(chosen, costs[chosen], best, costs[best])
        return chosen

    def begin(self, endpoint: Endpoint, now: float) -> RequestClass:
        """Record the choice, and return the request's class on that endpoint."""
        placer, prefill = self._placer, self._placer.prefill
        self._address, self._started = endpoint.address, now
        self._new, self._assumed = self._split(endpoint)
        placer.index.record(self._prompt, endpoint.address, len(self._cluster.endpoints), now)
        placer.follow_ups.add(float(self._prompt.history_size > 0))
        server = placer.server(endpoint.address)
        server.sent_since_report += 1
        if not self._prompt.stream:
            return self.request
        self._alone = not server.prefilling
        server.prefilling[self] = (now, server.slowness * (prefill.base_s + prefill.work_s(self._new, self._assumed)))
        return self._classify(self._new + prefill.miss * self._assumed)

    def first_token(self, now: float) -> None:
        placer, prefill = self._placer, self._placer.prefill
        server = placer.server(self._address)
        self._output_at = now
        if not server.stalls_in_streams:
            server.unanswered = 0
        if server.prefilling.pop(self, None) is None:
            return
        self._first_token_at, elapsed_s = now, max(now - self._started, 1e-4)
        if self._alone and 2 * prefill.samples >= SCALING_SAMPLES:
            ratio = elapsed_s / (prefill.base_s + prefill.work_s(self._new, self._assumed))
            placer.first_tokens.add(self._address, max(0.1, min(10.0, ratio)))
        prefill.learn(self._new, self._assumed, elapsed_s / server.slowness)

    def progress(self, now: float) -> None:
        """Record further output."""
        self._gap_s = max(self._gap_s, now - self._output_at)
        self._output_at = now

    def _patience_s(self) -> float:
        """How long a healthy server may take to produce output. A response that is not streamed has none before its end."""
        if self._first_token_at:
            return max(SILENT_WAIT_S, GAP_FACTOR * max(self._gap_s, self._placer.gap_s))
        return SILENT_WAIT_S if self._prompt.stream else max(SILENT_WAIT_S, self._placer.request_s.value)

    def finish(self, now: float, completed: bool, tokens: int) -> None:
        placer = self._placer
        server = placer.server(self._address)
        server.prefilling.pop(self, None)
        is_silent = now - (self._output_at or self._started) >= self._patience_s()
        if not completed and is_silent and not self.has_slow_reader:
            server.record_unanswered(now)
            server.stalls_in_streams = self._output_at > 0.0
            placer.has_unanswered = True
            return
        if not self.has_slow_reader:
            placer.gap_s = max(self._gap_s, GAP_DECAY * placer.gap_s)
        if completed or tokens >= PACE_TOKENS_MIN:  # a user may stop a healthy reply
            server.unanswered = 0
        if not completed:
            return
        placer.request_s.add(now - self._started)
        elapsed_s = now - (self._first_token_at or self._started)
        if tokens >= PACE_TOKENS_MIN:
            placer.paces.add(self._address, elapsed_s / tokens)
        else:
            placer.durations.add(self._address, elapsed_s)
