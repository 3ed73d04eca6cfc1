"""The stored state of rollouts and restarts, from which a new leader resumes."""

from typing import Final, Literal

from msgspec import Struct

from agent.core.units import Duration, Positive, Share
from agent.fleet.coordinator.canaries import Canary
from agent.fleet.coordinator.migrations import RESTART_NAMES, ROLLOUT_EVENT_NAMES, rollout_baseline
from agent.fleet.coordinator.rollouts.core.steps import RolloutPlan

Phase = Literal["running", "paused", "done", "back"]
ROLLOUTS: Final = "rollouts/services/"
"""Key prefix in the store."""
HISTORY_MAX: Final = 200


class RolloutEvent(Struct, frozen=True, rename=ROLLOUT_EVENT_NAMES):
    """A history entry. `at` is Unix time, `share` the new version's traffic from then on, and `actor` a user or the coordinator."""

    at: float
    share: float
    action: str
    reason: str
    actor: str = "coordinator"


class Rollout(Struct, frozen=True, kw_only=True):
    """A traffic shift for one service.

    Phases: running (analyzed step by step), paused (share held until an operator acts), done (all traffic on the new version), back (rolled
    back).
    """

    service: str
    plan: RolloutPlan
    phase: Phase = "running"
    step: int = 0
    slow_from: int = -1
    """The first latency bucket that counts as slow, or -1 until the baseline is known."""
    old_errors: float = 0.0
    old_slow: float = 0.0
    """The old version's rates while it had traffic. They are the baseline once the new version has it all."""
    history: tuple[RolloutEvent, ...] = ()
    version: int = 1
    late_s: float = 0.0
    """The time to the first byte that counts as slow, or 0 while it is unknown."""
    old_rates: dict[str, float] = {}
    """The old version's rate of each signal. Read them from `baseline`."""
    old_miss_rates: dict[str, float] = {}
    """The same for its cache misses."""
    shard_set: str = ""
    """If set, a step moves slices of this set to the owners that `canary` names (`Canary.name`)."""
    canary: str = ""
    is_declared: bool = False
    """Whether the Service's annotation names this new version."""

    def as_canary(self) -> Canary | None:
        return Canary(self.shard_set, self.canary, self.share, self.is_in_use) if self.shard_set else None

    @property
    def is_active(self) -> bool:
        return self.phase in ("running", "paused")

    @property
    def is_in_use(self) -> bool:
        """Whether the new version has requests, or is about to."""
        return self.is_active or self.share > 0.0

    @property
    def is_paused_by_hand(self) -> bool:
        pauses = [event for event in self.history if event.action == "paused"]
        return self.phase == "paused" and bool(pauses) and pauses[-1].actor != "coordinator"

    @property
    def baseline(self) -> dict[str, float]:
        return rollout_baseline(self.old_rates, self.old_errors, self.old_slow)

    @property
    def share(self) -> float:
        """The new version's current fraction of requests."""
        return self.history[-1].share if self.history else 0.0

    @property
    def actions(self) -> tuple[str, ...]:
        """The actions available to operators. A finished rollout can be rolled back until it is ended."""
        if self.phase == "running":
            return ("pause", "next", "back")
        if self.phase == "paused":
            return ("resume", "next", "back")
        return ("back", "end") if self.share else ("end",)


class RestartPlan(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Which agents to restart, and how many at a time. A supervisor (systemd, Kubernetes) must start them again when they exit."""

    agents: tuple[str, ...] = ()
    """Agent IDs. Empty selects all live agents."""
    region: str = ""
    zone: str = ""
    at_once: Share = 0.1
    """Fraction of the agents that may be down at once, but at least one agent."""
    back_within: Duration = 60.0
    """An agent that is not ready again within this time counts as lost."""
    settle: Duration = 2.0
    """How long an agent must be ready before the next one restarts."""
    failures_max: Positive = 1
    """The restart fails once this many agents are lost."""


class Restart(Struct, frozen=True, kw_only=True, rename=RESTART_NAMES):
    """A rolling restart. `instances` maps each agent to its instance before the restart; `done` lists those that have returned."""

    plan: RestartPlan
    phase: Literal["running", "paused", "done", "failed"] = "running"
    started_at: float = 0.0
    instances: dict[str, int] = {}
    done: tuple[str, ...] = ()
    restarting: dict[str, float] = {}
    """Agents that were ordered to drain, with the Unix time of the command."""
    lost: tuple[str, ...] = ()
    """Agents that did not return in time."""
    reason: str = ""
    version: int = 1
