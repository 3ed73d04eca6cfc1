"""Simulates switches between ordered, fast and Byzantine epochs under faults.

Clients retry until they get a response, and an operator proposes the next epoch at successive members.
"""

from collections.abc import Callable
from typing import Final
from zlib import crc32

from msgspec import Struct
from msgspec.structs import replace

from agent.consensus.modes.core import messages as wire
from agent.consensus.modes.core.cores import maker
from agent.consensus.modes.core.epoch import FAST, KEY_BYTES, Epoch, Tuning, encode_epoch
from agent.consensus.modes.core.epochs import Epochs
from agent.consensus.modes.core.signing import Keys
from agent.consensus.pbft.config import PbftConfig
from agent.consensus.raft.config import RaftConfig
from agent.consensus.replica import io
from agent.consensus.replica.log import COMMAND, EPOCH, Entry, Members, Peer, Recovered, SnapshotMeta
from tests.simulators.byzantine import keys as fast_keys
from tests.simulators.byzantine.node import Machine, Node
from tests.simulators.consensus.oracle import Violation
from tests.simulators.engine import Engine
from tests.simulators.network import Network, NetworkConfig

RAFT: Final = RaftConfig(heartbeat_s=0.05, election_s=0.3, snapshot_retry_s=0.2, snapshot_chunk_bytes=512, margin_entries=8)
PBFT: Final = PbftConfig(checkpoint_interval=8, window=32, max_inflight=4, request_timeout_s=0.6, timeout_max_s=5.0, snapshot_entries=40)
GROUP: Final = b"simulated"
KEY: Final = b"simulated keys are elsewhere".ljust(KEY_BYTES)
RETRY_S: Final = 0.15
TIMEOUT_S: Final = 4.0


class SwitchingScenario(Struct, frozen=True):
    """A schedule of epochs.

    Each of `modes` is proposed `every_s` after the previous one began, with the batch and timeout settings in `tunings`. `shared` is the
    fraction of commands on one common key. `redirect_s` is the delay before a client follows a redirect.
    """

    seed: int
    modes: tuple[int, ...]
    tunings: tuple[Tuning, ...] = ()
    nodes: int = 5
    every_s: float = 2.0
    bad_s: float = 12.0
    good_s: float = 25.0
    commands: int = 80
    crashes: int = 4
    blackouts: int = 1
    partitions: int = 4
    loss: float = 0.03
    raft: RaftConfig = RAFT
    network: NetworkConfig = NetworkConfig()
    shared: float = 0.0
    redirect_s: float = RETRY_S
    fast_share: float = 0.7


class ClientRequest(Struct, gc=False):
    """A client command, with the node and ticket of its last attempt and its reported log position."""

    data: bytes
    node: int = 0
    ticket: int = 0
    tried: float = 0.0
    index: int = 0
    term: int = 0
    maybe: bool = False
    done: bool = False
    asked_at: float = 0.0
    done_at: float = 0.0


class Group:
    def __init__(self, plan: SwitchingScenario, faulty: tuple[int, ...] = ()) -> None:
        """Clients and invariants ignore the `faulty` members, which have the lowest priority as leaders."""
        self.plan = plan
        self.engine = engine = Engine(plan.seed)
        ids = tuple(range(1, plan.nodes + 1))
        self.members = Members(voters=ids, peers=tuple(Peer(i, f"node-{i}", priority=int(i not in faulty), key=KEY) for i in ids))
        network = replace(plan.network, loss=plan.loss, duplication=0.02, reordering=0.1)
        self.network = Network(network, [(0, 0)] * (plan.nodes + 1), engine.random)
        self.keys = fast_keys.Keys(plan.seed)
        data = Machine(b"\x92\x01\xc4\x00").to_bytes()
        beginning = SnapshotMeta(1, 1, self.members, 0, len(data), b"")
        self.correct = tuple(one for one in ids if one not in faulty)
        self.decided: dict[int, tuple[Entry, int]] = {}
        self.where: dict[bytes, int] = {}
        self.asked: list[ClientRequest] = []
        self.fast_decided: set[bytes] = set()
        """Commands acknowledged on the fast path. All must eventually appear in the log."""
        self.by_ticket: dict[tuple[int, int], ClientRequest] = {}
        self.ticket = 0
        self.nodes = {me: Node(engine, me, self.make, self.send, beginning, data) for me in ids}
        for node in self.nodes.values():
            node.snapshot_every = 30
            node.on_entry, node.on_answer = self.on_entry, self.on_answer

    def make(self, me: int, recovered: Recovered) -> Epochs:
        keys = Keys(self.keys.signer(me), self.keys.verify)
        return Epochs(me, maker(me, GROUP, self.plan.raft, PBFT, self.engine.random, lambda state: keys), recovered, self.engine.now)

    # -- the network

    def send(self, source: int, to: int, message: object) -> None:
        assert isinstance(message, wire.Message)
        self.carry(source, to, message, 0.0)

    def carry(self, source: int, to: int, message: wire.Message, delay_s: float) -> None:
        if to in self.nodes and to != source:
            data = wire.encode(message)
            for latency_s in self.network.delays(source, to):
                self.engine.after(delay_s + latency_s, self.receive, source, to, wire.decode(data))

    def receive(self, source: int, to: int, message: wire.Message) -> None:
        self.engine.mark(to)
        self.nodes[to].feed(io.Receive(source, message))

    # -- invariants

    def on_entry(self, node: Node[Epochs], entry: Entry) -> None:
        if node.me not in self.correct:
            return
        known = self.decided.get(entry.index)
        if known is not None and known[0] != entry:
            raise Violation(f"two modes decided: index {entry.index} is {known[0]} and, at {node.me}, {entry}")
        if known is None:
            self.decided[entry.index] = (entry, node.core.state.number)
            self.engine.mark(entry.index)
            if entry.kind == COMMAND:
                self.check_command(entry)
        for request in [one for one in self.by_ticket.values() if one.node == node.me and one.index == entry.index]:
            del self.by_ticket[request.node, request.ticket]
            if request.term == entry.term and request.data == entry.data:
                request.done, request.done_at = True, self.engine.now
            else:
                self._again(request)

    def check_command(self, entry: Entry) -> None:
        request = next((one for one in self.asked if one.data == entry.data), None)
        if request is None:
            raise Violation(f"validity: {entry.data!r} was proposed by nobody")
        if entry.data in self.where and not request.maybe:
            raise Violation(f"exactly once: {entry.data!r} at {self.where[entry.data]} and {entry.index}")
        self.where[entry.data] = entry.index

    def on_answer(self, node: Node[Epochs], effect: io.Effect) -> None:
        if isinstance(effect, io.Proposed):
            request = self.by_ticket.get((node.me, effect.ticket))
            if request is not None:
                request.index, request.term = effect.index, effect.term
        elif isinstance(effect, io.FastDecided):
            request = self.by_ticket.pop((node.me, effect.ticket), None)
            if request is not None:
                # The command can be acknowledged, though it may not be in any log yet.
                request.done, request.done_at = True, node.engine.now
                self.fast_decided.add(request.data)
        elif isinstance(effect, io.FastUndecided):
            request = self.by_ticket.pop((node.me, effect.ticket), None)
            if request is not None:
                request.maybe = True
                self._again(request)
        elif isinstance(effect, io.Refused):
            request = self.by_ticket.pop((node.me, effect.ticket), None)
            if request is not None:
                request.maybe = request.maybe or effect.reason == "lost"
                self._again(request, effect.leader)

    # -- clients

    def command(self, number: int) -> None:
        request = ClientRequest(b"command %d" % number, asked_at=self.engine.now)
        self.asked.append(request)
        self.submit(request, 0)

    def _again(self, request: ClientRequest, leader: int = 0) -> None:
        self.engine.after(self.plan.redirect_s if leader in self.correct else RETRY_S, self.submit, request, leader)

    def _give_up(self, request: ClientRequest, ticket: int) -> None:
        """Retry after a timeout. A snapshot may have replaced the command's log entry."""
        if not request.done and request.ticket == ticket and self.by_ticket.pop((request.node, ticket), None) is not None:
            request.maybe = True
            self.submit(request, 0)

    def submit(self, request: ClientRequest, leader: int) -> None:
        if request.done:
            return
        node = self.nodes[leader if leader in self.correct else self.engine.random.choice(self.correct)]
        self.ticket += 1
        request.node, request.ticket, request.index, request.tried = node.me, self.ticket, 0, self.engine.now
        if not node.up:
            self._again(request)
            return
        self.by_ticket[node.me, self.ticket] = request
        self.engine.after(TIMEOUT_S, self._give_up, request, self.ticket)
        if node.core.mode == FAST and self.engine.random.random() < self.plan.fast_share:
            # It may legitimately appear in the log twice; sessions deduplicate it.
            request.maybe = True
            node.feed(io.FastPropose(((self.ticket, request.data, (self.touches(request),)),)))
        else:
            node.feed(io.Propose(((self.ticket, request.data),)))

    def touches(self, request: ClientRequest) -> int:
        """The key of a command."""
        drawn = crc32(request.data)
        return 0 if drawn % 1000 < self.plan.shared * 1000 else drawn

    # -- the operator

    def operate(self, at: int) -> None:
        """Propose the next mode until it takes effect."""
        if at >= len(self.plan.modes):
            return
        highest = max(self.nodes[me].core.state.number for me in self.correct)
        if highest > at:
            self.engine.after(self.plan.every_s, self.operate, at + 1)
            return
        node = self.nodes[self.engine.random.choice(self.correct)]
        if node.up and node.core.state.number == at:
            self.ticket += 1
            tuning = self.plan.tunings[at] if self.plan.tunings else Tuning()
            node.feed(io.Propose(((self.ticket, encode_epoch(Epoch(at + 1, self.plan.modes[at], tuning=tuning))),), EPOCH))
        self.engine.after(RETRY_S, self.operate, at)

    # -- faults

    def crash(self, me: int) -> None:
        node = self.nodes[me]
        if not node.up:
            return
        node.crash()
        for key in [key for key in self.by_ticket if key[0] == me]:
            # The outcome of its pending commands is unknown.
            request = self.by_ticket.pop(key)
            request.maybe = True
            self._again(request)
        self.engine.after(self.engine.random.uniform(0.02, 2.0), node.restart)

    def cut(self) -> None:
        ids = [0, *self.members.voters]
        self.engine.random.shuffle(ids)
        at = self.engine.random.randrange(1, len(ids))
        self.network.partition([ids[:at], ids[at:]])
        self.engine.after(self.engine.random.uniform(0.3, 2.0), self.network.heal)

    def blackout(self) -> None:
        for me in self.correct:
            self.crash(me)

    def stabilize(self) -> None:
        self.network.heal()
        self.network.loss = self.network.stragglers = 0.0
        for node in self.nodes.values():
            node.restart()


def simulate(plan: SwitchingScenario, kind: Callable[[SwitchingScenario], Group] = Group) -> Group:
    """Run a plan. Raises `Violation` if safety is violated."""
    group = kind(plan)
    engine, random = group.engine, group.engine.random
    for number in range(plan.commands):
        engine.at(random.uniform(0.5, plan.bad_s + plan.good_s / 3), group.command, number)
    for _ in range(plan.crashes):
        engine.at(random.uniform(0.5, plan.bad_s), lambda: group.crash(random.choice(group.correct)))
    for _ in range(plan.blackouts):
        engine.at(random.uniform(0.5, plan.bad_s), group.blackout)
    for _ in range(plan.partitions):
        engine.at(random.uniform(0.5, plan.bad_s), group.cut)
    engine.at(1.0, group.operate, 0)
    engine.at(plan.bad_s, group.stabilize)
    engine.run(plan.bad_s + plan.good_s)
    return group
