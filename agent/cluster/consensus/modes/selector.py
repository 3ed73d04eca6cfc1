"""Collects per-window measurements and feeds them to the mode controller (`core/modes/controller.py`).

The leader measures its traffic, and followers report their errors each window. In a Byzantine epoch each voter uses only its own
observations. Runs only if `consensus.mode` is `auto` or a model is configured (`core/modes/adviser.py`).
"""

from statistics import median
from typing import Any, Final

from msgspec.structs import asdict

from agent.cluster.consensus.group_state import GroupState
from agent.cluster.consensus.lifecycle import Membership
from agent.cluster.consensus.messages import Window
from agent.cluster.consensus.modes.conflicts import Conflicts
from agent.core.modes import controller
from agent.core.modes.adviser import Advice, Adviser
from agent.core.modes.controller import Controller, GroupStats, ModeRecommendation
from agent.core.modes.epoch import BYZANTINE, NAMES

LOOK_EACH_S: Final = 1.0
LOOK_S: Final = 0.2
"""For so long of each `LOOK_EACH_S` the leader looks at what commands touch."""
RECORDS_MIN: Final = 20
"""So many commands of the fast path in a window say more of conflicts than the leader's own do."""
UNDER_WAY_MIN_S: Final = 0.002


class Counts:
    """What has been counted since the start, as far as a window is made of it."""

    def __init__(self, service: GroupState, member: Membership, conflicts: Conflicts) -> None:
        transport, core = service.transport.counters, member.core.core
        suspicions = getattr(core, "suspicions", None)
        counters = getattr(core, "counters", None)
        self.sent = transport.frames_out
        self.lost = transport.queue_drops + transport.unsent
        self.wrong = service.post.wrong + (suspicions.wrong() if suspicions is not None else 0)
        self.proposed = member.host.stats.proposed
        self.looked, self.found = conflicts.commands, conflicts.found
        self.records = counters.fast_records if counters is not None else 0
        self.refused = counters.fast_refused if counters is not None else 0


class ModeSelector:
    """Of one agent. `recommendation`: what the rules wanted at the end of the last window; None: nothing other than what is."""

    def __init__(self, service: GroupState) -> None:
        self._service = service
        self._rules = Controller()
        self.recommendation: ModeRecommendation | None = None
        self.adviser: Adviser | None = None
        """Of a learnt model, where one is configured."""
        self.advice: Advice | None = None
        """What it wants to be brought about now."""
        self.windows = 0
        """Since the epoch began, or this member began to lead."""
        self.stats = GroupStats(0)
        self._heard: dict[str, Window] = {}
        self._conflicts: Conflicts | None = None
        self._before: Counts | None = None
        self._ends_at = 0.0
        self._look_at = 0.0
        self._led = False

    def entered(self, *, pinned: bool) -> None:
        """An epoch begins."""
        self._rules.entered(pinned=pinned)
        self.recommendation, self.windows, self._before, self.advice = None, 0, None, None
        if self.adviser is not None:
            self.adviser.entered()
        self._heard.clear()

    def heard(self, name: str, window: Window) -> None:
        """A member tells what it has seen. It counts for the window that is under way."""
        host = self._service.host()
        if host is not None and any(peer.name == name for peer in host.members.peers):
            self._heard[name] = window

    @property
    def looks(self) -> bool:
        """Whether anybody wants to know."""
        return self._service.config.mode == "auto" or self.adviser is not None

    def look(self, now: float, member: Membership) -> None:
        """Now and then: has a window come to its end?"""
        if not self.looks:
            return
        if self._conflicts is None:
            self._conflicts = Conflicts(member.machine.registry)
        host, conflicts = member.host, self._conflicts
        host.conflicts = conflicts
        if host.leads != self._led:
            self._led = host.leads
            self.entered(pinned=member.core.state.pinned)
        if self._before is None:
            self._before, self._ends_at = Counts(self._service, member, conflicts), now + controller.WINDOW_S
        if host.leads and host.mode != BYZANTINE and now >= self._look_at:
            self._look_at = now + LOOK_EACH_S
            conflicts.open(now, LOOK_S, max(round_trip_s(member), UNDER_WAY_MIN_S))
        if now >= self._ends_at:
            self._end(member, conflicts, self._before)
            self._before, self._ends_at = Counts(self._service, member, conflicts), now + controller.WINDOW_S

    def _end(self, member: Membership, conflicts: Conflicts, before: Counts) -> None:
        after = Counts(self._service, member, conflicts)
        own = Window(
            max(after.looked - before.looked, 0),
            max(after.found - before.found, 0),
            max(after.sent - before.sent, 0),
            max(after.lost - before.lost, 0),
            max(after.wrong - before.wrong, 0),
        )
        byzantine = member.core.mode == BYZANTINE
        if not byzantine and not member.host.leads:
            leader = self._service.leader_name()
            if leader:
                self._service.say(leader, own)
            return
        records, refused = after.records - before.records, after.refused - before.refused
        windows = [own] if byzantine else [own, *self._heard.values()]
        self.stats = figures_of(windows, member, (records, refused), (after.proposed - before.proposed) / controller.WINDOW_S)
        self._heard.clear()
        self.windows += 1
        state = member.core.state
        rules = self._service.config.mode == "auto"
        self.recommendation = self._rules.look(state.mode, False, self.stats) if rules else None
        if self.adviser is not None:
            self.advice = self.adviser.look(state.mode, state.tuning, self.stats, may_switch=rules)

    def status(self) -> dict[str, Any]:
        """For people."""
        stats = asdict(self.stats)
        last = self.adviser.advice if self.adviser is not None else None
        return {
            "advice": None
            if last is None
            else {"mode": NAMES[last.mode], "election_ms": last.tuning.election_ms, "gain": last.gain, "due": self.advice is not None},
            "wish": NAMES[self.recommendation.mode] if self.recommendation is not None else "",
            "why": self.recommendation.why if self.recommendation is not None else "",
            "windows": self.windows,
            "figures": {name: stats[name] for name in ("voters", "commands_s", "conflicts", "rtt_s", "loss", "wrong")},
        }


def figures_of(windows: list[Window], member: Membership, fast: tuple[int, int], commands_s: float) -> GroupStats:
    """What the rules look at. `fast`: commands that came to the leader by the fast path, and those of them that it could not take."""
    records, refused = fast
    looked, found = (records, refused) if records >= RECORDS_MIN else (windows[0].commands, windows[0].conflicts)
    sent, lost = sum(one.sent for one in windows), sum(one.lost for one in windows)
    return GroupStats(
        voters=len(member.core.members.voters),
        commands_s=commands_s,
        conflicts=found / looked if looked else 0.0,
        rtt_s=round_trip_s(member),
        loss=lost / (sent + lost) if lost else 0.0,
        wrong=sum(one.wrong for one in windows),
    )


def round_trip_s(member: Membership) -> float:
    """The median to the other voters, as the leader's heartbeats find it; 0 where it is not known."""
    progress = getattr(member.core.core, "progress", {})
    found = [progress[voter].rtt_s for voter in member.core.members.voters if voter in progress and progress[voter].rtt_s]
    return median(found) if found else 0.0
