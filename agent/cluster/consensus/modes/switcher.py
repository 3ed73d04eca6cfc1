"""Switches the group's consensus protocol at the request of an operator, the configuration or the controller.

In a crash-tolerant epoch the leader proposes the switch. In a Byzantine epoch each voter announces its consent, and the switch is
proposed once a quorum agrees (`consents`).
"""

import time
from collections.abc import Callable
from math import inf
from typing import Any, Final

import msgspec

from agent.cluster.consensus.group_state import GroupState
from agent.cluster.consensus.lifecycle import Membership
from agent.cluster.consensus.messages import Consent, Window
from agent.cluster.consensus.modes.consents import EpochProposal
from agent.cluster.consensus.modes.selector import ModeSelector
from agent.core.modes.cores import context_of
from agent.core.modes.epoch import BYZANTINE, BYZANTINE_VOTERS, NAMES, Epoch, EpochState, Tuning, encode_epoch, without_key
from agent.core.replica.io import EpochStarted

AUTO: Final = "auto"
AGAIN_S: Final = 1.0
"""A voter's wish is told, and one that was refused is tried, no more often than this."""
OTHERS_S: Final = 2.0
"""So long whoever leads a Byzantine epoch has to propose what a quorum wants, before the others do."""

Change = tuple[int, str, Tuning]
"""The mode, why, and what is to be other than configured."""
Answer = Callable[[str], None]
"""Hears "" or what is wrong."""


class ModeSwitcher:
    """Of one agent's part in a group."""

    def __init__(self, service: GroupState) -> None:
        self._service = service
        self._member: Membership | None = None
        self.chooser = ModeSelector(service)
        self.switches = 0
        """Since the start."""
        self._tried_at = -inf
        self._agreed_at = -inf
        self.refused = ""
        """Why the mode that is configured, or that the rules want, is not in force; for people."""

    # -- life

    def adopt(self, member: Membership) -> None:
        """A member has been made."""
        self._member = member
        member.consents.clock = time.monotonic
        member.consents.voters = lambda: member.core.state.members.voters
        member.host.on_began = self._on_began

    def detach(self) -> None:
        self._member = None

    @property
    def state(self) -> EpochState | None:
        """The epoch's, as this agent knows it; None where it is no member."""
        return self._member.core.state if self._member is not None else None

    def _on_began(self, began: EpochStarted) -> None:
        member, service = self._member, self._service
        if member is None:
            return
        self.refused = ""
        member.consents.clear()
        self.chooser.entered(pinned=member.core.state.pinned)
        if not began.switched:
            return
        self.switches += 1
        self._tried_at = time.monotonic()
        member.snapshots.forget_incoming()
        mode = NAMES[began.mode]
        service.log.info("consensus_epoch", epoch=began.epoch, mode=mode, index=began.index, why=began.why, blank=began.blank)
        service.tell(
            "consensus", f"epoch {began.epoch} begins after index {began.index}: {mode}" + (f" ({began.why})" if began.why else "")
        )

    # -- now and then

    def look(self) -> None:
        """Bring about what is wanted, as far as it is this agent's to do."""
        member = self._member
        if member is None or member.host.broken or member.core.blank:
            return
        now = time.monotonic()
        self.chooser.look(now, member)
        wanted = self._wanted(member)
        if member.core.mode == BYZANTINE:
            self._agree(member, wanted, now)
        elif wanted is not None and member.host.leads and now - self._tried_at >= AGAIN_S:
            self._tried_at = now
            mode, why, tuning = wanted
            self.refused = self.problem(mode, pinned=False)
            if not self.refused:
                self._propose(mode, False, why, self._heard, tuning)

    def _heard(self, problem: str) -> None:
        self.refused = problem

    def _wanted(self, member: Membership) -> Change | None:
        """What the configuration, the rules or a model want other than what is."""
        state, configured = member.core.state, self._service.config.mode
        if state.pinned or member.core.is_closed(ends_only=True):
            return None
        chooser, recommendation = self.chooser, self.chooser.recommendation
        if configured != AUTO and NAMES.index(configured) != state.mode:
            return NAMES.index(configured), "consensus.mode", Tuning()
        # Where there is a model it chooses between ordered and fast; the rules still do about members that lie.
        if (
            recommendation is not None
            and recommendation.mode != state.mode
            and (chooser.adviser is None or BYZANTINE in (recommendation.mode, state.mode))
        ):
            return recommendation.mode, recommendation.why, Tuning()
        if chooser.advice is not None:
            why = f"the model: round trip {chooser.stats.rtt_s * 1000:.1f} ms, {chooser.advice.gain:.0%} less time per command"
            return chooser.advice.mode, why, chooser.advice.tuning
        return None

    # -- leaving a Byzantine epoch

    def _agree(self, member: Membership, wanted: Change | None, now: float) -> None:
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
        self._say(member, own)
        if consents.count(own) >= consents.needed() and now - consents.since >= (0.0 if host.leads else OTHERS_S):
            self._propose(own.mode, own.pinned, f"{consents.count(own)} of {len(consents.voters())} voters want it", self._heard)

    def _say(self, member: Membership, own: EpochProposal) -> None:
        post, me = self._service.post, member.host.me
        keys = member.keys_of(member.core.state)
        said = Consent(me, own.number, own.mode, own.pinned, keys.sign(statement(member, me, own)))
        for voter in member.core.state.members.voters:
            name = post.name_of(voter)
            if name and voter != me:
                self._service.say(name, said)

    def take(self, name: str, said: Consent | Window) -> None:
        """Another agent says what it wants, or what it has measured."""
        if isinstance(said, Window):
            self.chooser.heard(name, said)
        else:
            self._heard_consent(said)

    def _heard_consent(self, said: Consent) -> None:
        member = self._member
        if member is None or member.core.mode != BYZANTINE or said.number != member.core.state.number + 1:
            return
        wanted = EpochProposal(said.number, said.mode, said.pinned)
        if member.keys_of(member.core.state).verify(said.member, statement(member, said.member, wanted), said.sig):
            member.consents.heard(said.member, wanted)

    # -- orders

    def order(self, name: str, pinned: bool, answer: Answer) -> None:
        """An operator wants this mode, or (`auto`) none in particular: the leader's part, or in a Byzantine epoch any voter's."""
        member = self._member
        if member is None:
            answer("this agent is not a member of the group")
            return
        state = member.core.state
        configured = self._service.config.mode
        if name == AUTO:
            if not state.pinned:
                answer("the mode is not pinned")
                return
            mode, why = (state.mode if configured == AUTO else NAMES.index(configured)), "unpinned by an operator"
        elif name in NAMES:
            mode, why = NAMES.index(name), "an operator"
            if (mode, pinned) == (state.mode, state.pinned):
                answer(f"the mode is {name} already" + (", and pinned" if pinned else ""))
                return
            if not pinned and configured not in (AUTO, name):
                answer(f"consensus.mode is {configured} here, so the group would revert to it; --pin keeps {name}")
                return
        else:
            answer(f"found {name!r}, expected {', '.join(NAMES)} or {AUTO}")
            return
        problem = self.problem(mode, pinned=pinned)
        if problem or state.mode != BYZANTINE:
            if problem:
                answer(problem)
            else:
                self._propose(mode, pinned, why, answer)
            return
        member.consents.agree(EpochProposal(state.number + 1, mode, pinned))
        self._agreed_at = -inf
        answer("")

    def problem(self, mode: int, *, pinned: bool) -> str:
        """Why the group cannot go over to this mode now; empty where it can."""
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

    def _propose(self, mode: int, pinned: bool, why: str, answer: Answer, tuning: Tuning = Tuning()) -> None:  # noqa: B008 - frozen
        member = self._member
        assert member is not None
        epoch = Epoch(member.core.state.number + 1, mode, tuning=tuning, pinned=pinned, why=why, at_s=int(time.time()))
        member.host.end_epoch(encode_epoch(epoch), lambda reason, index: answer(_refused(reason)))

    # -- for people

    def status(self) -> dict[str, Any]:
        """All that `GET /consensus/mode` says, as far as this agent knows it by itself."""
        member, configured = self._member, self._service.config.mode
        if member is None:
            return {
                "mode": "",
                "epoch": 0,
                "since_index": 0,
                "since_s": 0,
                "why": "",
                "pinned": False,
                "configured": configured,
                "switching": False,
                "blank": False,
                "refused": "",
                "keys": {},
                "consent": None,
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
            "why": state.why,
            "pinned": state.pinned,
            "configured": configured,
            "switching": core.is_closed(ends_only=True),
            "blank": core.blank,
            "refused": self.refused,
            "keys": {peer.name: bool(peer.key) for peer in voters},
            "consent": None
            if own is None
            else {"mode": NAMES[own.mode], "pinned": own.pinned, "voters": member.consents.count(own), "needed": member.consents.needed()},
            "suspicions": self.suspicions(),
            "rules": self.chooser.status() if self.chooser.looks else None,
            "election_ms": state.tuning.election_ms,
        }

    def suspicions(self) -> dict[str, int]:
        """What spoke against members in this Byzantine epoch, by kind."""
        found: dict[str, int] = {}
        counts = getattr(self._member.core.core, "suspicions", None) if self._member is not None else None
        if counts is not None:
            for (_, kind), count in counts.counts.items():
                found[kind] = found.get(kind, 0) + count
        return found


def statement(member: Membership, who: int, wanted: EpochProposal) -> bytes:
    """What a consent's signature is over: nothing that is signed anywhere else."""
    context = context_of(member.group, member.core.state)
    return b"pilotfish consent 1\x00" + msgspec.msgpack.encode((context, who, wanted.number, wanted.mode, wanted.pinned))


def _refused(reason: str) -> str:
    if reason == "pending_change":
        return "a mode switch is in progress; retry when `pilotfish consensus mode` shows it has finished"
    if reason == "not_leader":
        return "the leader has just changed; try again"
    return f"the group refused: {reason}" if reason else ""
