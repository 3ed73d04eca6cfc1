"""Decides whether a rollout holds, advances or rolls back."""

from math import log
from typing import Final, Literal

from msgspec import Struct

from agent.core.rollout.counts import Window
from agent.core.units import Duration, Positive, Share

Move = Literal["stay", "next", "back", "pause"]
UNSURE: Final = log(3.0)
"""At this evidence a step is not left yet, though it does not suffice to go back."""
HOUR_S: Final = 3600.0
WARM_UP: Final = 0.25
"""Of `step_for`, where nothing else is said."""


class Plan(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """How the requests of a service go over to another one. Durations and shares may be written with their unit."""

    to: str
    """The service with the new version, as agents have it configured."""
    strategy: Literal["canary", "blue-green"] = "canary"
    """canary: `steps`, each judged beside the old version. blue-green: all at once when the new one is up everywhere, judged by what the
    old one's rates were."""
    steps: tuple[Share, ...] = (0.01, 0.05, 0.25, 0.5, 1.0)
    """Shares of the requests; rising, the last is all of them."""
    window: Duration = 5.0
    """How often both versions are compared. Errors within one window never suffice to go back, nor slow requests within seven."""
    step_for: Duration = 120.0
    """How long a step lasts at least…"""
    requests_min: Positive = 100
    """…and how many requests must have reached the new version's upstream in it, after `warm_up`."""
    warm_up: Duration = 0.0
    """How long the new version may be slow at the beginning of each step: its connections and caches are cold. Errors count at once. 0: a
    quarter of `step_for`."""
    step_max: Duration = 0.0
    """A step that has not come to an end by then waits for a person. 0: an hour, or twice `step_for` where that is more."""
    tolerance: float = 1.2
    """Up to how many times the old version's share of errors, or of slow requests, the new one may have."""
    slow: Duration = 0.0
    """A request that takes longer is slow. 0: one and a half times what 95 of 100 of the old version's took when the rollout began, and
    10 ms at least."""
    wrong_at_most: Share = 0.01
    """Share of rollouts of an equally good version that may be taken back wrongly."""
    on_failure: Literal["back", "pause"] = "back"
    """What happens when the new version is worse."""
    sticky: str = ""
    """Who comes back to the same version: ``header:NAME``, ``cookie:NAME`` or ``client``; empty: each request is drawn anew."""

    def shares(self) -> tuple[float, ...]:
        """Of the requests, step by step."""
        return (1.0,) if self.strategy == "blue-green" else self.steps

    def longest_s(self) -> float:
        """How long a step goes on without a decision."""
        return self.step_max or max(HOUR_S, 2 * self.step_for)

    def warm_s(self) -> float:
        """How long after a step's beginning slow requests begin to count."""
        return self.warm_up or self.step_for * WARM_UP


class StepObservation(Struct, frozen=True):
    """What is known of the present step. errors, slow: `Evidence.log_value`. new, old: what came at each version since the warm-up;
    new_all, old_all: since the step began, as errors count at once. old_rates: what the old version's shares of errors and slow requests
    were at most while it had any. slow_s: what takes longer is slow. since_s: how long the agents have had the step. hindrance: why it
    cannot be judged yet, if it cannot."""

    errors: float = 0.0
    slow: float = 0.0
    new: Window = Window()
    old: Window = Window()
    new_all: Window = Window()
    old_all: Window = Window()
    old_rates: tuple[float, float] = (0.0, 0.0)
    slow_s: float = 0.0
    since_s: float = 0.0
    hindrance: str = ""


def problems(plan: Plan) -> list[str]:
    """What contradicts itself, as `field: found …, expected …`."""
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


def bar(plan: Plan) -> float:
    """The evidence at which the new side is worse. There are two questions at each step, errors and slowness, and each has its part of what
    may go wrong."""
    return log(2.0 * len(plan.shares()) / plan.wrong_at_most)


def judge(plan: Plan, look: StepObservation) -> tuple[Move, str]:
    """What to do now, and why."""
    worst = max(look.errors, look.slow)
    if worst >= bar(plan):
        why = f"the new version {_worse(look)}: evidence {worst:.1f}, threshold {bar(plan):.1f}"
        return ("back" if plan.on_failure == "back" else "pause"), why
    waits = _waits(plan, look, worst)
    if not waits:
        return "next", f"{look.new.requests} requests in {look.since_s:.0f} s show that the new version is no worse"
    if look.since_s >= plan.longest_s():
        return "pause", f"no decision after {plan.longest_s():g} s: {waits}"
    return "stay", waits


def _worse(look: StepObservation) -> str:
    """In what, with the figures of both."""
    if look.errors >= look.slow:
        new, old = look.new_all, look.old_all
        return f"fails more often ({_share(new.errors, new)}; the old one {_share(old.errors, old, look.old_rates[0])})"
    new, old = look.new, look.old
    before = _share(old.slow, old, look.old_rates[1])
    return f"is slow more often ({_share(new.slow, new)} took over {look.slow_s * 1000:g} ms; the old one {before})"


def _share(bad: int, of: Window, before: float = 0.0) -> str:
    """before: what it was while there were requests."""
    return f"{bad / of.requests:.2%}" if of.requests else f"{before:.2%} at most"


def _waits(plan: Plan, look: StepObservation, worst: float) -> str:
    if look.hindrance:
        return look.hindrance
    if look.since_s < plan.step_for:
        return f"the step lasts {plan.step_for:g} s at least"
    if look.new.requests < plan.requests_min:
        return f"the new version had {look.new.requests} requests, {plan.requests_min} are required"
    if worst >= UNSURE:
        return f"more requests are needed to decide whether the new version {_worse(look)}: evidence {worst:.1f} of {bar(plan):.1f}"
    return ""
