"""Canary analysis: collects request counts for both versions and accumulates evidence for the current step."""

from typing import Any, Final

from agent.coordinator.fleet import Fleet
from agent.coordinator.record import AgentRecord
from agent.coordinator.rollouts.model import Rollout
from agent.core.rollout.counts import Meter, Window, not_sent, slow_bucket, totals
from agent.core.rollout.evidence import Evidence, at_most
from agent.core.rollout.steps import StepObservation, bar
from agent.core.text import plural

BEGIN_REQUESTS: Final = 100
"""Of the old version, before what is slow is fixed by what they took."""
ALONE_REQUESTS: Final = 1000
"""So many, or as many as come in the time of a step, where the old version is to have none from the first step on: this is all that the new
one can be compared with."""
DOUBT: Final = 0.05
"""That the old version's rate was higher than it is taken for. The evidence has to be beyond that still."""
NAMED_MAX: Final = 5
SLOW_MIN_S: Final = 0.01
"""What is quicker is not slow, unless the plan says so: below, it is the kernel's scheduler that decides who waits, and a version with few
requests waits more often."""
SLOW_WINDOWS: Final = 8
"""So many windows have to speak for a version being slow. Slow requests come in bursts: a process that stood still, a burst of work."""
SLOW_ALONE: Final = 0.25
"""Once there is no old version beside it, up to this share of slow requests may be the machine's doing. A version that cannot carry all
requests has nearly all of them slow."""


class CanaryAnalysis:
    """Of one rollout, on the leader. A new leader begins the step's evidence anew."""

    def __init__(self, rollout: Rollout, bounds_s: tuple[float, ...]) -> None:
        self._bounds_s = bounds_s
        self._old = Meter()
        self._new = Meter()
        self._seen = Window()
        """Of the old version since the rollout began here."""
        self.slow_from = rollout.slow_from
        self.begin(rollout, None)

    def begin(self, rollout: Rollout, now: float | None) -> None:
        """A step. `now`: when every agent had it; None while some have not."""
        suffices = bar(rollout.plan)
        self.errors = Evidence(rollout.plan.tolerance, suffices)
        self.slow = Evidence(rollout.plan.tolerance, suffices, SLOW_WINDOWS)
        self.sides = (Window(), Window())
        """What came at the new and the old version since the step's warm-up…"""
        self.whole = (Window(), Window())
        """…and since its beginning."""
        self.since = now

    def fix_slow(self, rollout: Rollout, fleet: Fleet) -> int:
        """The first bucket that counts as slow; -1 as long as the old version has had too few requests to say."""
        if rollout.plan.slow > 0.0:
            return sum(bound <= rollout.plan.slow for bound in self._bounds_s)
        sums, answered = [0] * (len(self._bounds_s) + 1), 0
        for record in fleet.agents.values():
            stats = _figures(record, rollout.service)
            answered += not_sent(stats)
            for place, count in enumerate(stats.get("latency") or ()):
                sums[place] += count
        if sum(sums) - answered < BEGIN_REQUESTS:
            return -1
        return max(slow_bucket(sums, self._bounds_s, answered), sum(bound <= SLOW_MIN_S for bound in self._bounds_s))

    def look(self, rollout: Rollout, fleet: Fleet, now: float) -> StepObservation:
        """Take in what came since the last look."""
        if self.slow_from < 0:
            self.slow_from = self.fix_slow(rollout, fleet)
            if self.slow_from >= 0:
                self._old, self._new = Meter(), Meter()  # so far nothing was slow
            elif not rollout.share:
                return StepObservation(hindrance=f"{rollout.service} has had fewer than {BEGIN_REQUESTS} requests: nothing to compare with")
        old, new = Window(), Window()
        alive = {name: record for name, record in fleet.agents.items() if record.state in ("alive", "suspect")}
        for record in alive.values():
            old += self._came(self._old, record, rollout.service)
            new += self._came(self._new, record, rollout.plan.to)
        self._old.keep(alive)
        self._new.keep(alive)
        self._seen += old
        if self.since is None:
            return StepObservation(hindrance="not every agent has the step yet")
        wanted = ALONE_REQUESTS if rollout.plan.shares()[0] == 1.0 and now - self.since < rollout.plan.step_for else BEGIN_REQUESTS
        if not rollout.share and self._seen.requests < wanted:
            return StepObservation(
                hindrance=f"collecting a baseline of {wanted} requests to {rollout.service}: {self._seen.requests} so far"
            )
        if now > self.since:  # else they came before the step
            self._weigh(rollout, new, old, now - self.since >= rollout.plan.warm_s())
        slow_s = self._bounds_s[min(self._slow(), len(self._bounds_s)) - 1] if self.slow_from else 0.0
        rates = (rollout.old_errors, rollout.old_slow)
        return StepObservation(self.errors.log_value, self.slow.log_value, *self.sides, *self.whole, rates, slow_s, now - self.since)

    def _slow(self) -> int:
        """Nothing is, as long as the old version has not shown what is: somebody took the first step by hand. Errors are judged all the
        same."""
        return self.slow_from if self.slow_from >= 0 else len(self._bounds_s) + 1

    def _came(self, meter: Meter, record: AgentRecord, service: str) -> Window:
        """An agent that a new leader knows by name alone has said nothing yet, which is not that it had no requests: all that it ever
        counted would come with its first report."""
        stats = _figures(record, service)
        return meter.take(record.id, record.instance, totals(stats, self._slow())) if stats else Window()

    def _weigh(self, rollout: Rollout, new: Window, old: Window, warm: bool) -> None:
        """The requests of a window."""
        self.whole = (self.whole[0] + new, self.whole[1] + old)
        if rollout.share < 1.0:
            self.errors.beside(new.errors, new.requests, old.errors, old.requests)
        else:
            self.errors.against(new.errors, new.requests, rollout.old_errors)
        if not warm:
            return
        self.sides = (self.sides[0] + new, self.sides[1] + old)
        if rollout.share < 1.0:
            self.slow.beside(new.slow, new.requests, old.slow, old.requests)
        else:
            self.slow.against(new.slow, new.requests, max(rollout.old_slow, SLOW_ALONE))

    def rates(self, rollout: Rollout) -> tuple[float, float]:
        """What the old version's share of errors and of slow requests is at most; as it was known where this replica saw too few."""
        old = self._seen
        if old.requests < BEGIN_REQUESTS and rollout.old_errors:
            return rollout.old_errors, rollout.old_slow
        requests = max(old.requests, BEGIN_REQUESTS)
        return at_most(old.errors, requests, DOUBT), at_most(old.slow, requests, DOUBT)


def hindrance(rollout: Rollout, fleet: Fleet) -> str:
    """Why the new version cannot take requests now, if it cannot."""
    without = sorted(
        name
        for name, record in fleet.agents.items()
        if record.state == "alive" and _figures(record, rollout.service) and not _figures(record, rollout.plan.to).get("endpoints_up")
    )
    named = ", ".join(without[:NAMED_MAX]) + (", …" if len(without) > NAMED_MAX else "")
    return f"{plural(len(without), 'agent')} with no usable endpoint of {rollout.plan.to}: {named}" if without else ""


def _figures(record: AgentRecord, service: str) -> dict[str, Any]:
    section = record.sections.get("services")
    found = section.get(service) if isinstance(section, dict) else None
    return found if isinstance(found, dict) else {}
