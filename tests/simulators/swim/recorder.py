"""Records failure detection times, false positives and overhead in a SWIM simulation."""

from agent.cluster.swim.io import MemberEvent
from agent.cluster.swim.messages import SUSPECT
from tests.simulators.swim.swarm import Host, Swarm

CONVERGENCE_STEP_S = 0.1


class Crash:
    """A crash and the progress of its detection."""

    __slots__ = ("all_at", "at", "confirmed_at", "missing", "name", "over", "suspected_at")

    def __init__(self, name: str, at: float, observers: set[int]) -> None:
        self.name = name
        self.at = at
        self.suspected_at: float | None = None
        self.confirmed_at: float | None = None
        self.all_at: float | None = None
        """When the last member that was healthy at the crash marked it dead."""
        self.missing = observers
        self.over = False
        """The member has restarted, so later events do not belong to this crash."""


class Recorder:
    def __init__(self, swarm: Swarm) -> None:
        self._swarm = swarm
        self._open: dict[str, Crash] = {}
        self.crashes: list[Crash] = []
        self.false_positives = 0
        """FP in the Lifeguard paper: an always-healthy member was declared dead."""
        self.false_positives_at_healthy = 0
        """FP-: the false positives recorded at always-healthy members."""
        self.false_suspicions = 0
        """Suspicions of healthy members by healthy members."""
        self.unwell_declared_dead = 0
        """Times that a paused, slow or partitioned member was declared dead."""
        self.refutations = 0
        self.left = 0
        self.convergence_s: list[float | None] = []
        self.series: list[tuple[float, float, float, int]] = []
        """Per second: (time, bytes per member, packets per member, cumulative false positives)."""
        self._data = 0
        self._packets = 0
        swarm.on_event = self._on_event
        swarm.engine.after(1.0, self._sample)

    def crash(self, host: Host) -> None:
        """Crash a host and track its detection."""
        swarm = self._swarm
        swarm.crash(host)
        for crash in self._open.values():
            self._seen_by(crash, host.index)
        observers = {other.index for other in swarm.live_hosts() if other.healthy and _takes_for_live(other, host.name)}
        crash = Crash(host.name, swarm.engine.now, observers)
        self._open[host.name] = crash
        self.crashes.append(crash)

    def restart(self, host: Host) -> None:
        living = self._swarm.live_hosts()
        if living:
            seed = living[int(self._swarm.engine.random.random() * len(living))]
            self._close(host.name)
            self._swarm.restart(host, (seed.place,))

    def _close(self, name: str) -> None:
        crash = self._open.pop(name, None)
        if crash is not None:
            crash.over = True

    def _seen_by(self, crash: Crash, index: int) -> None:
        crash.missing.discard(index)
        if not crash.missing and crash.all_at is None:
            crash.all_at = self._swarm.engine.now

    def _on_event(self, host: Host, event: MemberEvent) -> None:
        kind = event.kind
        if kind == "suspect" or kind == "fail":
            subject = self._swarm.by_name.get(event.member.name)
            if subject is None or subject.left:
                return
            if not subject.up:
                self._on_noticed(host, kind, subject.name)
            elif kind == "suspect":
                self.false_suspicions += subject.healthy and host.healthy
            elif subject.healthy:
                self.false_positives += 1
                self.false_positives_at_healthy += host.healthy
            else:
                self.unwell_declared_dead += 1
        elif kind == "refute":
            self.refutations += event.member.name == host.name
        elif kind == "leave":
            self.left += event.member.name == host.name

    def _on_noticed(self, host: Host, kind: str, name: str) -> None:
        crash = self._open.get(name)
        if crash is None:
            return
        now = self._swarm.engine.now
        if kind == "suspect":
            if crash.suspected_at is None:
                crash.suspected_at = now
            return
        if crash.confirmed_at is None:
            crash.confirmed_at = now
            if crash.suspected_at is None:
                crash.suspected_at = now
        self._seen_by(crash, host.index)

    def watch_convergence(self, give_up_s: float = 60.0) -> None:
        """Start measuring the time until all members agree on the membership."""
        began = self._swarm.engine.now
        self._look(began, began + give_up_s)

    def _look(self, began: float, end: float) -> None:
        engine = self._swarm.engine
        if self._swarm.converged():
            self.convergence_s.append(engine.now - began)
        elif engine.now >= end:
            self.convergence_s.append(None)
        else:
            engine.after(CONVERGENCE_STEP_S, self._look, began, end)

    def _sample(self) -> None:
        hosts = self._swarm.hosts
        data = sum([host.bytes_out + host.stream_bytes for host in hosts])
        packets = sum([host.packets_out for host in hosts])
        count = len(hosts)
        engine = self._swarm.engine
        self.series.append((engine.now, (data - self._data) / count, (packets - self._packets) / count, self.false_positives))
        self._data, self._packets = data, packets
        engine.after(1.0, self._sample)


def _takes_for_live(observer: Host, name: str) -> bool:
    known = observer.core.member(name)
    return known is not None and known.state <= SUSPECT
