"""Simulates groups whose blind writes take the fast path (`consensus/raft/fast`) from any node."""

from random import Random
from typing import Any

from msgspec.structs import replace

from agent.consensus.machine.config import Limits
from agent.consensus.machine.envelope import UNREADABLE, unseal
from agent.consensus.machine.footprints import blind_keys_in, keys_in
from agent.consensus.machine.outcome import Outcome
from agent.consensus.machine.renewals import Renewals
from agent.consensus.raft.config import RaftConfig
from agent.consensus.raft.core import Raft
from agent.consensus.raft.fast.keys import Keys
from agent.consensus.raft.messages import Append, FastRecord
from agent.consensus.raft.wire import decode, encode
from agent.consensus.replica.io import FastDecided, FastPropose, FastUndecided, Propose, Send
from agent.consensus.replica.log import Recovered
from tests.simulators.consensus.cores import RAFT_FAST
from tests.simulators.consensus.driver import Driver
from tests.simulators.consensus.host import Host, Reply, Response, Waiter
from tests.simulators.consensus.machine import REGISTRY, Command, envelope
from tests.simulators.consensus.run import Core
from tests.simulators.consensus.service import Service
from tests.simulators.consensus.swarm import ConsensusSwarm

CONFIG = replace(RAFT_FAST, fast_timeout_s=0.1, fast_hold_s=0.2)
LIMITS = Limits()


class FastService(Service):
    """`fast` counts the commands acknowledged before they were committed."""

    fast = 0

    def __init__(self, driver: Driver) -> None:
        super().__init__(driver)
        self._renewals = Renewals(CONFIG.fast_timeout_s)
        """Shared by all hosts, because clients move between them."""

    def propose(self, host: Host, command: Command, reply: Reply, hops: int = 0) -> None:
        core = host.core
        keys = None if hops else blind_keys_in(REGISTRY, LIMITS, command.data)
        if core is None or keys is None or core.leader in (0, host.peer) or not self._lasts(host, command.session):
            super().propose(host, command, reply if hops else self._noted(command, reply), hops)
            return
        # Replay may reorder commands, so none may acknowledge earlier results of its session.
        data = envelope(replace(command, acked=0), 0)
        ticket = host.next_ticket(Waiter(reply))
        self._driver.feed(host, FastPropose(((ticket, data, keys),)))

    def _lasts(self, host: Host, id: int) -> bool:
        machine = host.machine
        session = machine.sessions.table.get(id) if machine is not None else None
        if machine is None or session is None:
            return False
        return self._renewals.reach(id, session.lease.ttl_ms, self._driver.engine.now, machine.revision)

    def _noted(self, command: Command, reply: Reply) -> Reply:
        """Wrap `reply` to record that a command on the ordered path renewed its session."""
        sent_at = self._driver.engine.now

        def note(response: Response) -> None:
            if response.status == "ok" and isinstance(response.value, Outcome) and response.value.error != "session_not_found":
                self._renewals.note(command.session, sent_at, response.value.revision)
            reply(response)

        return note

    def _hand_over(self, host: Host) -> None:
        items, host.gathered = tuple(host.gathered), []
        self._driver.feed(host, Propose(items, keys=tuple(self._keys_of(data) for _, data in items)))

    @staticmethod
    def _keys_of(data: bytes) -> Keys | None:
        try:
            return keys_in(REGISTRY, bytes(unseal(data).command))
        except UNREADABLE:
            return None

    def on_decided(self, host: Host, effect: FastDecided) -> None:
        waiting = host.tickets.pop(effect.ticket, None)
        if waiting is not None:
            self.fast += 1
            waiting.reply(Response("ok", Outcome(), 0))

    def on_undecided(self, host: Host, effect: FastUndecided) -> None:
        waiting = host.tickets.pop(effect.ticket, None)
        if waiting is not None:
            waiting.reply(Response("unknown"))


class FastSwarm(ConsensusSwarm):
    """Delays replication, so commands acknowledged on the fast path are often only in the leader's log."""

    entries_late_s = 0.04
    records_late_s = 0.0

    def _send(self, host: Host, effect: Send) -> None:
        message = effect.message
        late_s = 0.0
        if isinstance(message, Append) and message.entries:
            late_s = self.entries_late_s
        elif isinstance(message, FastRecord) and self.engine.random.random() < 0.3:
            late_s = self.records_late_s
        if late_s:
            self.later(host, self.engine.random.random() ** 2 * late_s, super()._send, host, effect)
        else:
            super()._send(host, effect)

    def __init__(self, *args: Any, **options: Any) -> None:
        super().__init__(*args, **options)
        self.service = service = FastService(self)
        for effect, method in list(self._carry.items()):
            bound = getattr(method, "__self__", None)
            if isinstance(bound, Service):
                self._carry[effect] = getattr(service, method.__name__)
        self._carry[Send] = self._send
        self._carry[FastDecided] = service.on_decided
        self._carry[FastUndecided] = service.on_undecided


class CrashAfterFastCommit(FastSwarm):
    """Cuts the leader's power, or sometimes every host's, just after acknowledging a command that may be only in its log."""

    entries_late_s = 0.1
    records_late_s = 0.1
    leaders_share = 0.25
    all_share = 0.05

    def __init__(self, *args: Any, **options: Any) -> None:
        super().__init__(*args, **options)
        self._carry[FastDecided] = self._decided

    def _decided(self, host: Host, effect: FastDecided) -> None:
        service = self.service
        assert isinstance(service, FastService)
        service.on_decided(host, effect)
        rng = self.engine.random.random()
        if rng < self.all_share:
            self.engine.after(0.0, self._strike, [host for host in self.hosts if host.up])
        elif rng < self.all_share + self.leaders_share and all(host.up for host in self.hosts):
            self.engine.after(0.0, self._strike, [one for one in (self.leader(),) if one is not None])

    def _strike(self, hosts: list[Host]) -> None:
        """Crash the hosts. The leader restarts last, so the others continue without its log."""
        leader = self.leader()
        for host in hosts:
            if host.up:
                self.crash(host, power=True)
                self.engine.after(1.0 if host is leader else 0.2, self._rise, host, host.life)

    def _rise(self, host: Host, life: int) -> None:
        if host.life == life:
            self.restart(host)


def fast(swarm: type[FastSwarm] = FastSwarm, kind: type[Raft] = Raft, config: RaftConfig = CONFIG) -> Core:
    def make(me: int, random: Random, recovered: Recovered, now: float) -> Raft:
        return kind(me, config, random, recovered, now)

    return Core("fast", make, encode, decode, swarm=swarm)
