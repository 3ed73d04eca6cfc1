"""Switches the group's consensus protocol at the request of an operator, the configuration or the controller.

In a crash-tolerant epoch the leader proposes the switch. In a Byzantine epoch each voter announces its consent, and the switch is
proposed once a quorum agrees (`consents`).
"""

import time
from collections.abc import Callable
from math import inf
from statistics import median
from typing import Final

import msgspec
from msgspec.structs import replace

from agent.consensus.forwarder import Forwarder
from agent.consensus.group_state import GroupState
from agent.consensus.lifecycle import Membership
from agent.consensus.messages import Consent, Window
from agent.consensus.modes.conflicts import Conflicts
from agent.consensus.modes.consents import EpochProposal
from agent.consensus.modes.core import controller
from agent.consensus.modes.core.adviser import Advice, Adviser
from agent.consensus.modes.core.controller import Controller, GroupStats, ModeRecommendation
from agent.consensus.modes.core.epoch import BYZANTINE, BYZANTINE_VOTERS, FAST, NAMES, Epoch, EpochState, Tuning, encode_epoch, without_key
from agent.consensus.modes.core.path_choice import PathChoice
from agent.consensus.modes.core.signing import context_of
from agent.consensus.replica.io import EpochStarted
from agent.consensus.status import ModeStatus, SelectorStatus

AUTO: Final = "auto"
AGAIN_S: Final = 1.0
"""Minimum interval between consent announcements, and between retries of a refused switch."""
OTHERS_S: Final = 2.0
"""How long a Byzantine epoch's leader has to propose an agreed switch before the other voters do."""

Change = tuple[int, str, Tuning]
"""(mode, reason, tuning overrides)."""
Answer = Callable[[str], None]
"""Receives an error message, which is empty on success."""
SAMPLE_INTERVAL_S: Final = 1.0
SAMPLE_S: Final = 0.2
"""How long the leader samples conflicts in each `SAMPLE_INTERVAL_S`."""
RECORDS_MIN: Final = 20
"""With this many fast path commands in a window, their refusal rate is a better conflict estimate than sampling."""
IN_FLIGHT_MIN_S: Final = 0.002


class Counts:
    """A reading of the cumulative counters. A window is the difference between two readings."""

    def __init__(self, service: GroupState, member: Membership, conflicts: Conflicts) -> None:
        transport, core = service.transport.counters, member.core.core
        suspicions = getattr(core, "suspicions", None)
        counters = getattr(core, "counters", None)
        self.sent = transport.frames_out
        self.lost = transport.queue_drops + transport.unsent
        self.wrong = service.messenger.wrong + (suspicions.wrong() if suspicions is not None else 0)
        self.proposed = member.host.stats.proposed
        self.looked, self.found = conflicts.commands, conflicts.found
        self.records = counters.fast_records if counters is not None else 0
        self.refused = counters.fast_refused if counters is not None else 0


class ModeSelector:
    """Collects per-window measurements and feeds them to the mode controller (`consensus/modes/core/controller.py`).

    The leader measures its traffic, and followers report their errors each window. In a Byzantine epoch each voter uses only its own
    observations. Runs only if `consensus.mode` is `auto` or a model is configured (`consensus/modes/core/adviser.py`).
    `recommendation` is the controller's result for the last window, or None for no change.
    """

    def __init__(self, service: GroupState) -> None:
        self._service = service
        self._controller = Controller()
        self.recommendation: ModeRecommendation | None = None
        self.adviser: Adviser | None = None
        """Set if a trained model is configured."""
        self.advice: Advice | None = None
        """The model's advice that is due to be applied."""
        self.windows = 0
        """Windows since the epoch began or this member became leader."""
        self.stats = GroupStats(0)
        self._reports: dict[str, Window] = {}
        self._conflicts: Conflicts | None = None
        self._before: Counts | None = None
        self._ends_at = 0.0
        self._sample_at = 0.0
        self._was_leader = False

    def entered(self, *, pinned: bool) -> None:
        """Reset at the start of an epoch."""
        self._controller.entered(pinned=pinned)
        self.recommendation, self.windows, self._before, self.advice = None, 0, None, None
        if self.adviser is not None:
            self.adviser.entered()
        self._reports.clear()

    def on_report(self, name: str, window: Window) -> None:
        """Add a member's report to the current window."""
        host = self._service.host()
        if host is None or not any(peer.name == name for peer in host.members.peers):
            return
        if self._service.directory.runs_other_version(name):  # it may have counted this version's messages as malformed
            window = replace(window, wrong=0)
        self._reports[name] = window

    @property
    def needs_samples(self) -> bool:
        """Whether measurements are needed."""
        return self._service.config.mode == "auto" or self.adviser is not None

    def poll(self, now: float, member: Membership) -> None:
        """Sample conflicts and close the window when due. Call it periodically."""
        if not self.needs_samples:
            return
        if self._conflicts is None:
            self._conflicts = Conflicts(member.machine.registry)
        host, conflicts = member.host, self._conflicts
        host.conflicts = conflicts
        if host.leads != self._was_leader:
            self._was_leader = host.leads
            self.entered(pinned=member.core.state.pinned)
        if self._before is None:
            self._before, self._ends_at = Counts(self._service, member, conflicts), now + controller.WINDOW_S
        if host.leads and host.mode != BYZANTINE and now >= self._sample_at:
            self._sample_at = now + SAMPLE_INTERVAL_S
            conflicts.open(now, SAMPLE_S, max(round_trip_s(member), IN_FLIGHT_MIN_S))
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
                self._service.send_message(leader, own)
            return
        records, refused = after.records - before.records, after.refused - before.refused
        windows = [own] if byzantine else [own, *self._reports.values()]
        self.stats = group_stats(windows, member, (records, refused), (after.proposed - before.proposed) / controller.WINDOW_S)
        self._reports.clear()
        self.windows += 1
        state = member.core.state
        rules = self._service.config.mode == "auto"
        self.recommendation = self._controller.evaluate(state.mode, self.stats) if rules else None
        if self.adviser is not None:
            self.advice = self.adviser.evaluate(state.mode, state.tuning, self.stats, may_switch=rules)

    def status(self) -> SelectorStatus:
        """Return the status for the admin API."""
        stats = self.stats
        last = self.adviser.advice if self.adviser is not None else None
        return {
            "advice": None
            if last is None
            else {"mode": NAMES[last.mode], "election_ms": last.tuning.election_ms, "gain": last.gain, "due": self.advice is not None},
            "recommendation": NAMES[self.recommendation.mode] if self.recommendation is not None else "",
            "reason": self.recommendation.why if self.recommendation is not None else "",
            "windows": self.windows,
            "metrics": {
                "voters": stats.voters,
                "commands_s": stats.commands_s,
                "conflicts": stats.conflicts,
                "rtt_s": stats.rtt_s,
                "loss": stats.loss,
                "wrong": stats.wrong,
            },
        }


def group_stats(windows: list[Window], member: Membership, fast: tuple[int, int], commands_s: float) -> GroupStats:
    """Build the controller's input. `fast` holds the numbers of fast path commands that the leader received and refused."""
    records, refused = fast
    sampled, found = (records, refused) if records >= RECORDS_MIN else (windows[0].commands, windows[0].conflicts)
    sent, lost = sum(window.sent for window in windows), sum(window.lost for window in windows)
    return GroupStats(
        voters=len(member.core.members.voters),
        commands_s=commands_s,
        conflicts=found / sampled if sampled else 0.0,
        rtt_s=round_trip_s(member),
        loss=lost / (sent + lost) if lost else 0.0,
        wrong=sum(window.wrong for window in windows),
    )


def round_trip_s(member: Membership) -> float:
    """Return the leader's median heartbeat round-trip time to the other voters, or 0 if unknown."""
    progress = getattr(member.core.core, "progress", {})
    found = [progress[voter].rtt_s for voter in member.core.members.voters if voter in progress and progress[voter].rtt_s]
    return median(found) if found else 0.0


class ModeSwitcher:
    def __init__(self, service: GroupState, forwarder: Forwarder) -> None:
        self._service = service
        self._forwarder = forwarder
        self._member: Membership | None = None
        self.selector = ModeSelector(service)
        self.switches = 0
        """Mode switches since the agent started."""
        self._tried_at = -inf
        self._agreed_at = -inf
        self.refused = ""
        """Why the configured or recommended mode is not active, shown to operators."""

    # -- lifecycle

    def adopt(self, member: Membership) -> None:
        """Attach to a newly created member."""
        self._member = member
        member.consents.clock = time.monotonic
        member.consents.voters = lambda: member.core.state.members.voters
        member.host.on_epoch_started = self._on_epoch_started

    def detach(self) -> None:
        self._member = None

    @property
    def state(self) -> EpochState | None:
        """The current epoch, or None if this agent is not a member."""
        return self._member.core.state if self._member is not None else None

    def _on_epoch_started(self, began: EpochStarted) -> None:
        member, service = self._member, self._service
        if member is None:
            return
        self.refused = ""
        member.consents.clear()
        self.selector.entered(pinned=member.core.state.pinned)
        if not began.switched:
            return
        self.switches += 1
        self._tried_at = time.monotonic()
        member.snapshots.forget_incoming()
        mode = NAMES[began.mode]
        service.log.info("consensus_epoch", epoch=began.epoch, mode=mode, index=began.index, why=began.why, blank=began.blank)
        service.emit_event(
            "consensus", f"epoch {began.epoch} begins after index {began.index}: {mode}" + (f" ({began.why})" if began.why else "")
        )

    # -- periodic work

    def poll(self) -> None:
        """Propose or consent to a needed switch, as this agent's role allows."""
        member = self._member
        if member is None or member.host.broken or member.core.blank:
            return
        now = time.monotonic()
        self.selector.poll(now, member)
        if self._service.config.mode != AUTO or member.core.state.pinned:
            self._forwarder.path_choice = None
        elif self._forwarder.path_choice is None:
            self._forwarder.path_choice = PathChoice()
        wanted = self._wanted(member)
        if member.core.mode == BYZANTINE:
            self._run_consent(member, wanted, now)
        elif wanted is not None and member.host.leads and now - self._tried_at >= AGAIN_S:
            self._tried_at = now
            mode, why, tuning = wanted
            self.refused = self.problem(mode, pinned=False)
            if not self.refused:
                self._propose(mode, pinned=False, why=why, reply=self._on_result, tuning=tuning)

    def _on_result(self, problem: str) -> None:
        self.refused = problem

    def _wanted(self, member: Membership) -> Change | None:
        """Return the change that the configuration, rules or model call for, if any."""
        state, configured = member.core.state, self._service.config.mode
        if state.pinned or member.core.is_closed(ends_only=True):
            return None
        selector, recommendation = self.selector, self.selector.recommendation
        if configured != AUTO and NAMES.index(configured) != state.mode:
            return NAMES.index(configured), "consensus.mode", Tuning()
        if configured == AUTO and state.number == 0 and selector.adviser is None:
            return FAST, "consensus.mode", Tuning()
        # A model, if present, chooses between ordered and fast. The rules still control Byzantine mode.
        if (
            recommendation is not None
            and recommendation.mode != state.mode
            and (selector.adviser is None or BYZANTINE in (recommendation.mode, state.mode))
        ):
            return recommendation.mode, recommendation.why, Tuning()
        if selector.advice is not None:
            why = f"the model: round trip {selector.stats.rtt_s * 1000:.1f} ms, {selector.advice.gain:.0%} less time per command"
            return selector.advice.mode, why, selector.advice.tuning
        return None

    # -- leaving a Byzantine epoch

    def _run_consent(self, member: Membership, wanted: Change | None, now: float) -> None:
        consents, host, number = member.consents, member.host, member.core.state.number + 1
        if host.me not in member.core.state.members.voters:
            return
        own = consents.current()
        if own is None and wanted is not None:
            consents.agree(EpochProposal(number, wanted[0]))
            own = consents.current()
        if own is None or now - self._agreed_at < AGAIN_S:
            return
        self._agreed_at = now
        self._send_consent(member, own)
        if consents.count(own) >= consents.needed() and now - consents.since >= (0.0 if host.leads else OTHERS_S):
            self._propose(
                own.mode, pinned=own.pinned, why=f"{consents.count(own)} of {len(consents.voters())} voters want it", reply=self._on_result
            )

    def _send_consent(self, member: Membership, own: EpochProposal) -> None:
        messenger, me = self._service.messenger, member.host.me
        keys = member.keys_of(member.core.state)
        consent = Consent(me, own.number, own.mode, own.pinned, keys.sign(statement(member, me, own)))
        for voter in member.core.state.members.voters:
            name = messenger.name_of(voter)
            if name and voter != me:
                self._service.send_message(name, consent)

    def take(self, name: str, message: Consent | Window) -> None:
        """Handle another agent's consent or measurements."""
        if isinstance(message, Window):
            self.selector.on_report(name, message)
        else:
            self._on_consent(message)

    def _on_consent(self, consent: Consent) -> None:
        member = self._member
        if member is None or member.core.mode != BYZANTINE or consent.number != member.core.state.number + 1:
            return
        wanted = EpochProposal(consent.number, consent.mode, consent.pinned)
        if member.keys_of(member.core.state).verify(consent.member, statement(member, consent.member, wanted), consent.sig):
            member.consents.record(consent.member, wanted)

    # -- admin commands

    def order(self, name: str, pinned: bool, reply: Answer) -> None:
        """Handle an operator's mode command, where `auto` unpins. It runs on the leader, or on any voter in a Byzantine epoch."""
        member = self._member
        if member is None:
            reply("this agent is not a member of the group")
            return
        state = member.core.state
        configured = self._service.config.mode
        if name == AUTO:
            if not state.pinned:
                reply("the mode is not pinned")
                return
            mode, why = (state.mode if configured == AUTO else NAMES.index(configured)), "unpinned by an operator"
        elif name in NAMES:
            mode, why = NAMES.index(name), "an operator"
            if (mode, pinned) == (state.mode, state.pinned):
                reply(f"the mode is {name} already" + (", and pinned" if pinned else ""))
                return
            if not pinned and configured not in (AUTO, name):
                reply(f"consensus.mode is {configured} here, so the group would revert to it; --pin keeps {name}")
                return
        else:
            reply(f"found {name!r}, expected {', '.join(NAMES)} or {AUTO}")
            return
        problem = self.problem(mode, pinned=pinned)
        if problem:
            reply(problem)
        elif state.mode != BYZANTINE:
            self._propose(mode, pinned=pinned, why=why, reply=reply)
        else:
            member.consents.agree(EpochProposal(state.number + 1, mode, pinned))
            self._agreed_at = -inf
            reply("")

    def problem(self, mode: int, *, pinned: bool) -> str:
        """Return why the group cannot switch to this mode now, or an empty string."""
        service, member = self._service, self._member
        if member is None or member.core.blank:
            return "this agent does not have the group's state yet"
        core = member.core
        members = core.members
        if core.is_closed(ends_only=True):
            return "a mode switch is in progress; retry when `pilotfish consensus mode` shows it has finished"
        if members.outgoing or members.target:
            return "a membership change is in progress; retry when `pilotfish consensus members` shows it has finished"
        if core.mode == BYZANTINE:
            return "" if member.host.me in members.voters else "this agent is not a voter: run the command on each voter"
        keyless = without_key(members, (*members.voters, *members.learners))
        if keyless:
            return f"no key is known yet for {', '.join(keyless)}: not seen by the leader since joining, or running a version without modes"
        if mode != BYZANTINE:
            return ""
        if service.config.hierarchy is not None:
            return "a region of a hierarchy cannot be Byzantine: the global group trusts the region's representative"
        if len(members.voters) < BYZANTINE_VOTERS:
            return f"the group has {len(members.voters)} voters; tolerating one Byzantine voter takes {BYZANTINE_VOTERS} (consensus.voters)"
        seen = service.seen
        lost = [
            peer.name
            for peer in members.peers
            if peer.id in members.voters
            and (service.config.memory if peer.id == member.host.me else peer.name in seen and not seen[peer.name].info.durable)
        ]
        if lost:
            return f"{', '.join(lost)} have no persistent state (consensus.memory): they could not rejoin a Byzantine epoch after a restart"
        return ""

    def _propose(self, mode: int, *, pinned: bool, why: str, reply: Answer, tuning: Tuning = Tuning()) -> None:  # noqa: B008 - frozen
        member = self._member
        assert member is not None
        epoch = Epoch(member.core.state.number + 1, mode, tuning=tuning, pinned=pinned, why=why, at_s=int(time.time()))
        member.host.end_epoch(encode_epoch(epoch), lambda reason, index: reply(_refusal_message(reason)))

    # -- status

    def status(self) -> ModeStatus:
        """Return the locally known part of `GET /consensus/mode`."""
        member, configured = self._member, self._service.config.mode
        if member is None:
            return {
                "mode": "",
                "epoch": 0,
                "since_index": 0,
                "since_s": 0,
                "reason": "",
                "pinned": False,
                "configured": configured,
                "switching": False,
                "blank": False,
                "refused": "",
                "keys": {},
                "approvals": None,
                "suspicions": {},
                "rules": None,
                "election_ms": 0,
            }
        core, state = member.core, member.core.state
        voters = [peer for peer in core.members.peers if peer.id in core.members.voters]
        own = member.consents.current()
        return {
            "mode": NAMES[state.mode],
            "epoch": state.number,
            "since_index": state.index,
            "since_s": state.at_s,
            "reason": state.why,
            "pinned": state.pinned,
            "configured": configured,
            "switching": core.is_closed(ends_only=True),
            "blank": core.blank,
            "refused": self.refused,
            "keys": {peer.name: bool(peer.key) for peer in voters},
            "approvals": None
            if own is None
            else {"mode": NAMES[own.mode], "pinned": own.pinned, "voters": member.consents.count(own), "needed": member.consents.needed()},
            "suspicions": self.suspicions(),
            "rules": self.selector.status() if self.selector.needs_samples else None,
            "election_ms": state.tuning.election_ms,
        }

    def suspicions(self) -> dict[str, int]:
        """Return the misbehaviour counts of this Byzantine epoch, by kind."""
        found: dict[str, int] = {}
        counts = getattr(self._member.core.core, "suspicions", None) if self._member is not None else None
        if counts is not None:
            for (_, kind), count in counts.counts.items():
                found[kind] = found.get(kind, 0) + count
        return found


def statement(member: Membership, signer: int, wanted: EpochProposal) -> bytes:
    """Return the bytes that a consent signs, prefixed to separate them from other signed messages."""
    context = context_of(member.group, member.core.state)
    return b"pilotfish consent 1\x00" + msgspec.msgpack.encode((context, signer, wanted.number, wanted.mode, wanted.pinned))


def _refusal_message(reason: str) -> str:
    if reason == "pending_change":
        return "a mode switch is in progress; retry when `pilotfish consensus mode` shows it has finished"
    if reason == "not_leader":
        return "the leader has just changed; try again"
    return f"the group refused: {reason}" if reason else ""
