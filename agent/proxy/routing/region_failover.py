"""Moves a service's traffic out of a region whose requests fail or hang, and back when it recovers.

Outlier detection compares endpoints, so it cannot act when all that get traffic fail alike. This compares regions:

1. A region is *suspect* after a run of failed or hung requests, on enough endpoints that no single replica or zone explains it.
2. Requests like those then go to the next region as *trials*. If a trial fails too, the cause is not regional, and the traffic stays.
3. A trial that succeeds, while the suspect has answered nothing, *ejects* the suspect.
4. An ejected region gets the next request as a *probe*. A response restores it, because the failed requests were then at fault.
5. Otherwise it gets a probe now and then, and a few responses in a row restore it.

No request is sent twice for this, so it also works for POSTs.
"""

from collections.abc import Callable
from typing import Final

from agent.core.breaker import SLOW_CONNECT_S
from agent.proxy.routing.balance import Random
from agent.proxy.routing.endpoint import CANCELLED, CONNECT_FAILURE, LOCAL, OK, OVERLOADED, Endpoint
from agent.proxy.routing.region import RUN_MAX, Region, RegionCall, is_like

TRIALS_MAX: Final = 16
"""Trials in flight after errors, each of which may save a request. After hangs, or after a trial has failed, there is one."""
RESTORE_SUCCESSES: Final = 3
SHARED_FAILURE_SHARE: Final = 0.1
"""If the other regions fail this share of their calls, the ejection may rest on chance, and one response ends it."""
EARLY_CALLS: Final = 10


class RegionFailover:
    """`on_change(now, region)` reports each ejection and restoration. `now` is monotonic seconds."""

    def __init__(self, random: Random, on_change: Callable[[float, Region], None]) -> None:
        self.regions: list[Region] = []
        """In order of preference."""
        self._by_address: dict[str, Region] = {}
        self._random = random
        self._on_change = on_change
        self._suspect: Region | None = None
        """The region for which the request that `divert` last saw can be a trial."""

    def set_regions(self, regions: list[Region]) -> None:
        self.regions = regions
        self._by_address = {endpoint.address: region for region in regions for endpoint in region.endpoints}

    # -- before an attempt

    def divert(self, now: float, target: bytes, owner: Endpoint | None) -> Endpoint | None:
        """Return the endpoint for a request's first attempt if that is a probe or a trial, and otherwise None.

        `owner` is the endpoint that a hash assigns to the request, which then goes to no other.
        """
        self._suspect = None
        serving_rank = self._serving_rank()
        for region in self.regions:
            is_preferred = region.rank <= serving_rank
            if not region.is_ejected:
                endpoint = self._investigate(now, region, target)
                if endpoint is not None and is_preferred and owner is None:
                    return endpoint
            elif self._is_probe_due(now, region):
                if not is_preferred:
                    self._restore(now, region)  # a probe would take a request from a better region
                elif (probed := self._endpoint_to_probe(region, owner)) is not None:
                    return probed
        return None

    def _serving_rank(self) -> int:
        for region in self.regions:
            if len(region.usable) > 0 and not region.is_ejected:
                return region.rank
        return self.regions[-1].rank

    def _investigate(self, now: float, region: Region, target: bytes) -> Endpoint | None:
        """Return the endpoint that would show best whether a run of failures is the region's fault."""
        run = region.run(now)
        if run is None or not is_like(target, run):
            return None
        if region.missing_witness(run) is not None:
            return region.missing_witness(region.unanswered)
        self._expire_trials(now, region)
        if not self._may_start_trial(now, region):
            return None
        alternatives = self._alternatives(region)
        if not alternatives:
            self._end_round(now, region)
            return None
        if self._suspect is None:
            self._suspect = region
        endpoints = alternatives[0].usable or _healthy(alternatives[0])
        return endpoints[(self._random.u32() * len(endpoints)) >> 32]

    def _may_start_trial(self, now: float, region: Region) -> bool:
        schedule = region.trial_schedule
        is_new_outage = region.has_answered_since_trial and region.failures >= RUN_MAX
        if now < schedule.due_at and not is_new_outage:
            return False
        is_first_after_errors = region.failures > 0 and schedule.failures == 0
        return len(region.trials) < (TRIALS_MAX if is_first_after_errors else 1)

    def _expire_trials(self, now: float, region: Region) -> None:
        """A trial that hangs has failed."""
        if region.trials:
            oldest = region.trials[0]
            if now - oldest.started_at > max(region.hang_s(), oldest.region.hang_s()):
                self._trial_failed(now, region, oldest)

    def _alternatives(self, suspect: Region) -> list[Region]:
        """The regions that may take over. A preferred one that is ejected has probes instead."""
        return [
            region
            for region in self.regions
            if region is not suspect
            and region.name not in suspect.failed_trials
            and not (region.is_ejected and region.rank <= suspect.rank)
            and _healthy(region)
        ]

    def _is_probe_due(self, now: float, region: Region) -> bool:
        probe = region.probe
        if probe is not None and now - probe.started_at > region.hang_s():
            self._probe_failed(now, region)
        return region.probe is None and now >= region.probe_schedule.due_at

    def _endpoint_to_probe(self, region: Region, owner: Endpoint | None) -> Endpoint | None:
        endpoints = _healthy(region)
        if owner is not None:
            return owner if owner in endpoints else None
        return endpoints[region.probe_index % len(endpoints)] if endpoints else None

    # -- attempts

    def begin(self, now: float, endpoint: Endpoint, target: bytes) -> RegionCall | None:
        """Record the start of an attempt. Pass the result to `end`."""
        suspect, self._suspect = self._suspect, None
        region = self._by_address.get(endpoint.address)
        if region is None:
            return None
        call = RegionCall(region, endpoint, target, now)
        if suspect is not None and suspect is not region:
            call.trial_for = suspect
            suspect.trials.append(call)
        elif not region.is_ejected:
            region.add(call)
        elif self._is_probe_due(now, region):
            region.probe = call
        return call

    def end(self, now: float, call: RegionCall, outcome: int) -> None:
        """Record an attempt's response head or failure."""
        waited_s = now - call.started_at
        is_abandoned_early = outcome == CANCELLED and waited_s < call.region.hang_s()
        if outcome == OK:
            self._succeeded(now, call, waited_s)
        elif outcome == LOCAL or outcome == OVERLOADED or is_abandoned_early:
            self._forget(now, call, outcome)
        else:
            self._failed(now, call, is_refused=outcome == CONNECT_FAILURE and waited_s < SLOW_CONNECT_S)

    def _succeeded(self, now: float, call: RegionCall, latency_s: float) -> None:
        region, suspect = call.region, call.trial_for
        region.record_success(latency_s)
        region.has_answered_since_trial = True
        if suspect is not None and call in suspect.trials:
            self._eject(now, suspect)
            self._restore(now, region)
        self._count_elsewhere(region, has_failed=False)
        region.probe_schedule.reset()
        if not region.is_ejected:
            return
        is_false_alarm = region.probe is call and not region.has_failed_probe
        region.probe = None
        region.successes += 1
        do_others_fail = region.failures_elsewhere > SHARED_FAILURE_SHARE * region.calls_elsewhere
        if region.successes >= RESTORE_SUCCESSES or do_others_fail or is_false_alarm:
            self._restore(now, region)

    def _forget(self, now: float, call: RegionCall, outcome: int) -> None:
        """The attempt is no evidence against its region. One that the region has throttled is still no reason to go there."""
        region, suspect = call.region, call.trial_for
        region.discard(call)
        if region.probe is call:
            region.probe = None
            if outcome == OVERLOADED:
                self._probe_failed(now, region)
        if suspect is not None and call in suspect.trials:
            suspect.trials.remove(call)
            if outcome == OVERLOADED:
                self._trial_failed(now, suspect, call)

    def _failed(self, now: float, call: RegionCall, *, is_refused: bool) -> None:
        region, suspect = call.region, call.trial_for
        self._count_elsewhere(region, has_failed=True)
        if suspect is not None:
            if call in suspect.trials:
                self._trial_failed(now, suspect, call)
        elif not region.is_ejected:
            region.record_failure(call)
        elif region.probe is call:
            if is_refused:
                region.probe_schedule.reset()  # the request is sent elsewhere, so such probes cost nothing
            self._probe_failed(now, region)

    def _count_elsewhere(self, region: Region, *, has_failed: bool) -> None:
        for ejected in self.regions:
            if ejected.is_ejected and ejected is not region:
                ejected.calls_elsewhere += 1
                if has_failed:
                    ejected.failures_elsewhere += 1
                    if ejected.failures_elsewhere == 1 and ejected.calls_elsewhere <= EARLY_CALLS:
                        ejected.probe_schedule.reset()

    # -- outcomes

    def _trial_failed(self, now: float, suspect: Region, trial: RegionCall) -> None:
        suspect.trials.clear()
        suspect.failed_trials.add(trial.region.name)
        if not self._alternatives(suspect):
            self._end_round(now, suspect)

    def _end_round(self, now: float, suspect: Region) -> None:
        """No region does better, so the traffic belongs in the preferred one."""
        suspect.failed_trials.clear()
        suspect.trial_schedule.postpone(now)
        suspect.has_answered_since_trial = False
        if any(len(region.usable) > 0 and not region.is_ejected and region.rank < suspect.rank for region in self.regions):
            return
        for region in self.regions:
            if region.is_ejected and region.rank <= suspect.rank:
                self._restore(now, region)
                region.trial_schedule.postpone(now)
                region.has_answered_since_trial = False

    def _probe_failed(self, now: float, region: Region) -> None:
        region.probe = None
        region.has_failed_probe = True
        region.successes = 0
        region.probe_index += 1
        region.probe_schedule.postpone(now)

    def _eject(self, now: float, region: Region) -> None:
        region.is_ejected = True
        region.forget_run()
        region.failed_trials.clear()
        region.trial_schedule.reset()
        region.calls_elsewhere = 0
        region.failures_elsewhere = 0
        region.has_failed_probe = False
        region.successes = 0
        region.probe_schedule.reset()
        self._on_change(now, region)

    def _restore(self, now: float, region: Region) -> None:
        if region.is_ejected:
            region.is_ejected = False
            region.probe = None
            region.forget_run()
            self._on_change(now, region)

    def on_healthy(self, now: float, endpoint: Endpoint) -> None:
        """An endpoint passes its health checks again, so the outage that ejected its region is probably over."""
        region = self._by_address.get(endpoint.address)
        if region is not None:
            region.failure_share = 0.0
            region.forget_run()
            region.probe_schedule.reset()


def _healthy(region: Region) -> list[Endpoint]:
    """The endpoints that neither a health check nor a configured breaker rules out."""
    return [endpoint for endpoint in region.endpoints if endpoint.is_candidate]
