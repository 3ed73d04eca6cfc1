"""The stored state of rollouts and restarts, from which a new leader resumes."""

from typing import Final, Literal

from msgspec import Struct

from agent.core.rollout.steps import Plan
from agent.core.units import Duration, Positive, Share

Phase = Literal["running", "paused", "done", "back"]
ROLLOUTS: Final = "rollouts/services/"
"""Where they are in the store."""
HISTORY_MAX: Final = 200


class RolloutEvent(Struct, frozen=True):
    """at: Unix time. share: of the requests, from then on. who: a person, or the coordinator."""

    at: float
    share: float
    what: str
    why: str
    who: str = "coordinator"


class Rollout(Struct, frozen=True, kw_only=True):
    """Of a service's requests. running: judged step by step; paused: waits for a person, the share stays; done: the new version has all;
    back: the old one has all again."""

    service: str
    plan: Plan
    phase: Phase = "running"
    step: int = 0
    slow_from: int = -1
    """The first bucket of latency that is slow; -1 as long as the old version's is not known."""
    old_errors: float = 0.0
    old_slow: float = 0.0
    """The old version's rates while it had requests: what the new one is judged by once it has all."""
    history: tuple[RolloutEvent, ...] = ()
    version: int = 1

    @property
    def share(self) -> float:
        """Of the requests that the new version has now."""
        return self.history[-1].share if self.history else 0.0

    @property
    def actions(self) -> tuple[str, ...]:
        """What people can do with it now. One that is done is taken back like any other, as long as nobody has ended it."""
        if self.phase == "running":
            return ("pause", "next", "back")
        if self.phase == "paused":
            return ("resume", "next", "back")
        return ("back", "end") if self.share else ("end",)


class RestartPlan(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Which agents are restarted, and how many at a time. Whoever starts the agents' processes (systemd, Kubernetes) has to start them
    again when they end."""

    agents: tuple[str, ...] = ()
    """Their ids; all that are alive where empty."""
    region: str = ""
    zone: str = ""
    at_once: Share = 0.1
    """Share of them that may be away at the same time; one at least."""
    back_within: Duration = 60.0
    """An agent that is not back and ready by then stops the restart."""
    settle: Duration = 2.0
    """How long an agent must have been ready before the next one goes."""
    failures_max: Positive = 1
    """So many agents that do not come back end it."""


class Restart(Struct, frozen=True, kw_only=True):
    """of: the agents with the instance that each had. done: those that are back."""

    plan: RestartPlan
    phase: Literal["running", "paused", "done", "failed"] = "running"
    started_at: float = 0.0
    of: dict[str, int] = {}
    done: tuple[str, ...] = ()
    away: dict[str, float] = {}
    """Since when (Unix time) each of those is that were told to end."""
    lost: tuple[str, ...] = ()
    """Those that did not come back in time."""
    why: str = ""
    version: int = 1
