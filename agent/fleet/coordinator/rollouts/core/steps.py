"""Decides whether a rollout holds, advances or rolls back."""

from collections.abc import Mapping
from math import log
from typing import Final, Literal

from msgspec import Struct

from agent.core.units import Duration, Positive, Share
from agent.fleet.coordinator.rollouts.core.counts import Window
from agent.fleet.coordinator.rollouts.core.signals import ERRORS, SLOW, Signal

Move = Literal["stay", "next", "back", "pause"]
HOLD_EVIDENCE: Final = log(3.0)
"""Evidence that blocks the next step but is not enough to roll back."""
HOUR_S: Final = 3600.0
WARM_UP: Final = 0.25
"""Default warm-up, as a fraction of `step_for`."""


class RolloutPlan(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """How a service's traffic shifts to another service. Durations and shares may be written with units."""

    to: str
    """The new version's service name in the agents' configuration."""
    strategy: Literal["canary", "blue-green"] = "canary"
    """canary: shift in `steps`, comparing with the old version at each. blue-green: shift everything once the new version is up everywhere,
    and compare with the old version's earlier rates.
    """
    steps: tuple[Share, ...] = (0.01, 0.05, 0.25, 0.5, 1.0)
    """Increasing traffic shares, ending with 1."""
    window: Duration = 5.0
    """Interval between comparisons. A rollback needs errors in at least two windows, or slow requests in at least eight."""
    step_for: Duration = 120.0
    """Minimum duration of a step."""
    requests_min: Positive = 100
    """Minimum requests to the new version's upstream per step, after `warm_up`."""
    warm_up: Duration = 0.0
    """How long slow requests are ignored at the start of each step, while connections and caches are cold. Errors always count. 0 means a
    quarter of `step_for`.
    """
    step_max: Duration = 0.0
    """A step still undecided after this long pauses for an operator. 0 means an hour, or twice `step_for` if that is longer."""
    tolerance: float = 1.2
    """Allowed ratio of the new version's error and slow-request rates to the old version's."""
    slow: Duration = 0.0
    """Slow-request threshold, for the first byte and for the whole response. 0 means 1.5 times the old version's p95 of each at the
    start of the rollout, and at least 10 ms.
    """
    wrong_at_most: Share = 0.01
    """Maximum probability of rolling back an equally good version."""
    on_failure: Literal["back", "pause"] = "back"
    """What happens when the new version is worse."""
    sticky: str = ""
    """Keeps clients on one version by ``header:NAME``, ``cookie:NAME`` or ``client``. If empty, the service's own hash key does, and
    requests without one are assigned at random. A shard key always takes precedence.
    """

    def shares(self) -> tuple[float, ...]:
        """Return the traffic share of each step."""
        return (1.0,) if self.strategy == "blue-green" else self.steps

    def step_at(self, share: float) -> int:
        """Return the index of the last step that is within this share, or -1."""
        return sum(one <= share for one in self.shares()) - 1

    def longest_s(self) -> float:
        """Return how long a step may stay undecided."""
        return self.step_max or max(HOUR_S, 2 * self.step_for)

    def warm_s(self) -> float:
        """Return the warm-up period, after which slow requests count."""
        return self.warm_up or self.step_for * WARM_UP


class StepObservation(Struct, frozen=True):
    """Observations of the current step.

    `errors` and `slow` are the log evidence of failures and of delays, and `failure` and `delay` the strongest signal of each. `new` and
    `old` count requests since the warm-up ended; `new_all` and `old_all`, used for failures, since the step began. `old_rates` bounds the
    old version's rates while it had traffic. `slow_s` is the threshold of `delay`, `since_s` the time since agents applied the step, and
    `hindrance` why it cannot be evaluated yet. The old version needs `old_needed` requests for a comparison.
    """

    errors: float = 0.0
    slow: float = 0.0
    new: Window = Window()
    old: Window = Window()
    new_all: Window = Window()
    old_all: Window = Window()
    old_rates: Mapping[str, float] = {}
    slow_s: float = 0.0
    since_s: float = 0.0
    hindrance: str = ""
    failure: Signal = ERRORS
    delay: Signal = SLOW
    old_needed: int = 0


def problems(plan: RolloutPlan) -> list[str]:
    """Return the plan's validation errors, as `field: found …, expected …`."""
    found = []
    shares = plan.steps
    if not shares or list(shares) != sorted(set(shares)) or shares[0] <= 0.0 or shares[-1] != 1.0:
        found.append(f"steps: found {list(shares)}, expected rising shares above 0 that end with 1")
    if not 1.0 <= plan.tolerance <= 100.0:
        found.append(f"tolerance: found {plan.tolerance:g}, expected 1 to 100")
    if not 0.0 < plan.wrong_at_most <= 0.5:
        found.append(f"wrong_at_most: found {plan.wrong_at_most:g}, expected above 0 and at most 0.5")
    if plan.window < 0.1:
        found.append(f"window: found {plan.window:g} s, expected at least 0.1 s")
    if plan.warm_s() >= plan.step_for:
        found.append(f"warm_up: found {plan.warm_up:g} s, expected less than step_for ({plan.step_for:g} s)")
    if plan.longest_s() < plan.step_for:
        found.append(f"step_max: found {plan.step_max:g} s, expected at least step_for ({plan.step_for:g} s)")
    kind, colon, name = plan.sticky.partition(":")
    if plan.sticky and not ((kind == "client" and not colon) or (kind in ("header", "cookie") and name)):
        found.append(f"sticky: found {plan.sticky!r}, expected header:NAME, cookie:NAME or client")
    return found


def bar(plan: RolloutPlan) -> float:
    """Return the evidence threshold. The false positive budget is split over two groups of tests per step: failures and delays."""
    return log(2.0 * len(plan.shares()) / plan.wrong_at_most)


def judge(plan: RolloutPlan, look: StepObservation) -> tuple[Move, str]:
    """Return the next action and its reason."""
    worst = max(look.errors, look.slow)
    if worst >= bar(plan):
        reason = f"the new version {_worse(look)}: evidence {worst:.1f}, threshold {bar(plan):.1f}"
        return ("back" if plan.on_failure == "back" else "pause"), reason
    wait_reason = _wait_reason(plan, look, worst)
    if not wait_reason:
        return "next", f"{look.new.answered} requests in {look.since_s:.0f} s show that the new version is no worse"
    if look.since_s >= plan.longest_s():
        return "pause", f"no decision after {plan.longest_s():g} s: {wait_reason}"
    return "stay", wait_reason


def _worse(observation: StepObservation) -> str:
    """Describe how the new version is worse, with both versions' rates."""
    if observation.errors >= observation.slow:
        signal, new, old, threshold = observation.failure, observation.new_all, observation.old_all, ""
    else:
        signal, new, old, threshold = observation.delay, observation.new, observation.old, f" took over {observation.slow_s * 1000:.4g} ms"
    before = _share(signal, old, observation.old_rates.get(signal.name, 0.0))
    return f"{signal.symptom} ({_share(signal, new)}{threshold}; the old one {before})"


def _share(signal: Signal, window: Window, before: float = 0.0) -> str:
    """Format a rate, falling back to the earlier bound `before` if there were no requests."""
    among = signal.among(window)
    return f"{signal.bad(window) / among:.2%}" if among else f"{before:.2%} at most"


def _wait_reason(plan: RolloutPlan, step: StepObservation, worst: float) -> str:
    if step.hindrance:
        return step.hindrance
    if step.since_s < plan.step_for:
        return f"the step lasts {plan.step_for:g} s at least"
    if step.new.answered < plan.requests_min:
        return f"the new version had {step.new.answered} requests, {plan.requests_min} are required"
    if step.old.answered < step.old_needed:
        return f"nothing to compare with: the old version had {step.old.answered} requests, {step.old_needed} are required"
    if worst >= HOLD_EVIDENCE:
        return f"more requests are needed to decide whether the new version {_worse(step)}: evidence {worst:.1f} of {bar(plan):.1f}"
    return ""
