"""The autoscaler of one service: its policy, decision engine and history."""

from typing import Final

from msgspec.structs import replace

from agent.core.models.lifecycle import Lifecycle
from agent.fleet.coordinator.scaling.core.daily_forecast import DailyForecaster
from agent.fleet.coordinator.scaling.core.engine import Decision, Engine, Observation, horizon
from agent.fleet.coordinator.scaling.core.forecast import Forecaster, Seasonal
from agent.fleet.coordinator.scaling.core.learned_forecast import LearnedForecast, forecast_model
from agent.fleet.coordinator.scaling.core.pools import mix
from agent.fleet.coordinator.scaling.core.targets import Reading, round_up
from agent.fleet.coordinator.scaling.observations import Observations, Scope
from agent.fleet.coordinator.scaling.policy import ScalingDecision, ScalingPolicy, ScalingStatus
from agent.fleet.coordinator.scaling.responses import Hour
from agent.fleet.coordinator.scaling.rollouts import ReplicaFloor
from agent.fleet.coordinator.scaling.workload import Workload

HISTORY_MAX: Final = 50
UNKNOWN: Final = -1
NO_FLOOR: Final = ReplicaFloor(0, "")
WAKE_MARGIN_S: Final = 30.0
"""Callers hold requests for `start_up` and this long, which covers reporting, deciding and scheduling."""
REPORT_S: Final = 5.0
"""The default interval over which an agent counts requests."""
HOURS_MAX: Final = 48
"""Maximum hours of load history per commit."""


class _RecordingForecaster(Forecaster):
    """Feeds each minute's load to the model, the daily forecaster and the history to be stored."""

    def __init__(self, autoscaler: Autoscaler, model: Forecaster, lifecycle: Lifecycle | None = None) -> None:
        self.lifecycle = lifecycle
        self._autoscaler = autoscaler
        self._model = model

    def learn(self, minute: int, value: float) -> None:
        self._model.learn(minute, value)
        self._autoscaler.day.learn(minute, value)
        self._autoscaler.minutes[minute] = round(value, 3)
        self._autoscaler.news += 1

    def ahead(self, quantile: float) -> float | None:
        return self._model.ahead(quantile)


class Autoscaler:
    """now: monotonic seconds; wall: Unix time."""

    def __init__(self, name: str, policy: ScalingPolicy, status: ScalingStatus, now: float, train: bool = False) -> None:
        self.name = name
        self.train = train
        """Whether the service gets a learned forecast."""
        self.policy = policy
        self.status = status
        self.day = DailyForecaster()
        self.minutes: dict[int, float] = {}
        """Loads of this hour, and older ones that are not stored yet."""
        self.news = 0
        """Number of minutes not stored yet."""
        self.engine = self.build_engine(policy)
        self.engine.replica_capacity = status.replica_capacity
        self.learnt = False
        """Whether the load history stored by earlier leaders has been loaded."""
        if status.at:  # gives agents a full stabilization window to report before scaling down
            self.engine.pace.remember(now, status.replicas)
        self.wanted = status.replicas if status.at else None
        """The last recommendation, or None before the first."""
        self.pending_replicas = status.pending_replicas
        """The replica count sent to the webhook and not yet reached, or None if nothing is pending. `UNKNOWN` after a failed call,
        which may still have been delivered.
        """
        self.problem = ""
        """The error from the last decision, if any."""
        self.woken = False
        """Whether a wake request arrived while the service had no replicas."""
        self.workload: Workload | None = None
        """As of the last decision."""
        self._namespaces = status.namespaces
        self._active_at = now
        self._count: int | None = None
        self._grew_at = float("-inf")
        self._woke_at = float("-inf")
        self._has_seen_replicas = bool(status.namespaces)
        self._has_acted = bool(status.at)

    def build_engine(self, policy: ScalingPolicy) -> Engine:
        """Build an engine whose forecaster also records its samples in this autoscaler."""
        minutes, quantile = horizon(policy), policy.forecast.quantile
        rule = Seasonal(minutes, (quantile,))
        if not self.train or not policy.forecast.enabled:
            return Engine(policy, _RecordingForecaster(self, rule))
        lifecycle = Lifecycle(forecast_model(self.name, minutes, quantile))
        return Engine(policy, _RecordingForecaster(self, LearnedForecast(rule, lifecycle), lifecycle))

    @property
    def lifecycle(self) -> Lifecycle | None:
        """The learned forecast's samples and versions."""
        forecaster = self.engine.forecaster
        return forecaster.lifecycle if isinstance(forecaster, _RecordingForecaster) else None

    def unstored(self) -> dict[int, dict[int, float]]:
        """Return the loads to store, as complete hours because each hour is one key.

        After a long store outage, only the latest `HOURS_MAX`.
        """
        found: dict[int, dict[int, float]] = {}
        for minute, value in self.minutes.items():
            found.setdefault(minute // 60, {})[minute] = value
        return {hour: found[hour] for hour in sorted(found)[-HOURS_MAX:]}

    def stored(self) -> None:
        """Mark the pending loads as stored."""
        latest = max(self.minutes, default=0) // 60
        self.minutes = {minute: value for minute, value in self.minutes.items() if minute // 60 == latest}
        self.news = 0

    def follow(self, policy: ScalingPolicy) -> bool:
        """Apply a new policy. Return whether the forecaster must be retrained because its horizon or settings changed."""
        engine = self.build_engine(policy)
        engine.replica_capacity, engine.pace = self.engine.replica_capacity, self.engine.pace
        same = (policy.start_up, policy.forecast) == (self.policy.start_up, self.policy.forecast)
        if same:
            engine.forecaster = self.engine.forecaster
        if (policy.apply, policy.webhook) != (self.policy.apply, self.policy.webhook):
            self.pending_replicas = None
        self._has_acted = self._has_acted and self.policy.apply
        self.engine, self.policy, self.learnt = engine, policy, same
        return not same

    def scope(self, selectors: tuple[str, ...] = ()) -> Scope:
        scaled = self.policy.kubernetes
        if scaled is None:
            return Scope(self.name, self._namespaces)
        return Scope(self.name, (scaled.namespace,), scaled.name, selectors)

    def decide(
        self,
        now: float,
        wall: float,
        observations: Observations,
        current: int | None,
        each: float = 1.0,
        floor: ReplicaFloor = NO_FLOOR,
        selectors: tuple[str, ...] = (),
    ) -> Decision:
        """Compute the next decision.

        `current` is the platform's desired replica count; if None, reporting replicas are counted. `each` is how many replicas one reporter
        represents. `floor` is the minimum that a rollout requires, and `selectors` select the scaled resource's pods.
        """
        self._namespaces = self.scope().namespaces or observations.namespaces(self.name)
        workload = self.workload = observations.workload(self.scope(selectors))
        self._has_seen_replicas = self._has_seen_replicas or bool(workload.members)
        silent = workload.silent(self.status.replicas if current is None else round_up(current / each))
        if current is None:
            recommended = self.status.replicas if self.status.at else None
            current = workload.count(recommended) + silent or (self.policy.min_replicas if recommended is None else recommended)
            unseen = 0
        else:
            unseen = 0 if workload.has_pods else max(round_up(current / each) - len(workload.members) - silent, 0)
        self._track_count(now, current)
        load = workload.load(self.policy.forecast.metric)
        has_demand = self.woken or workload.has_demand()
        self._track_use(now, current, has_demand or load != 0 or bool(silent) or workload.may_be_in_use(self.policy))
        readings = workload.readings(self.policy, wall)
        if now - self._grew_at > 2 * self.policy.start_up:  # replicas that would have started by now run without an agent
            readings += (Reading(ready=True, metrics={}),) * unseen
        minimum = current if floor.least is None else floor.least
        counted_s = REPORT_S if self.policy.forecast.metric == "requests" else 0.0
        seen = Observation(current, readings, load, now - self._active_at, silent, each, has_demand, minimum, floor.why, counted_s)
        decision = self.engine.decide(now, wall, seen)
        return replace(decision, reasons=(*decision.reasons, *workload.remedies(self.policy), *self._namespace_notes(workload)))

    def _track_count(self, now: float, current: int) -> None:
        if self.policy.apply and not self._has_acted:  # as the HPA does, begin with a whole stabilization window
            self._has_acted = True
            self.engine.pace.remember(now, current)
        if self._count is not None:
            self.engine.pace.changed(now, current - self._count)
            if current > self._count:
                self._grew_at = now
            if current and not self._count:
                self._woke_at = now
        self._count = current

    def _track_use(self, now: float, current: int, is_in_use: bool) -> None:
        if self.woken:  # its idle time begins once it can have started
            self._active_at = now + self.policy.start_up
        elif is_in_use:
            self._active_at = max(self._active_at, now)
        if current:
            self.woken = False

    def _namespace_notes(self, workload: Workload) -> list[str]:
        notes = [f"the replicas span the namespaces {', '.join(self._namespaces)}"] if len(self._namespaces) > 1 else []
        return notes + [f"replicas in {other} do not count: their policy would be {self.name}.{other}" for other in workload.outside]

    def hold_s(self, now: float) -> float:
        """Return how long callers should hold requests, or 0 unless the service is known to be asleep or waking."""
        workload, hold_s = self.workload, self.policy.start_up + WAKE_MARGIN_S
        if self.policy.min_replicas or workload is None or workload.serving or self.problem:
            return 0.0
        if self.policy.kubernetes is None and not self._has_seen_replicas:
            return 0.0  # it may be running without agents
        return hold_s if self._count == 0 or now - self._woke_at < hold_s else 0.0

    def should_notify(self, decision: Decision, changed: bool | None) -> bool:
        """Whether to call the webhook.

        `changed` is whether Kubernetes was updated, or None if the webhook applies decisions. In that case it is also called when load
        falls before the requested replicas have started.
        """
        if changed is not None or self.pending_replicas == UNKNOWN:
            return bool(changed) or self.pending_replicas == UNKNOWN
        known = decision.before if self.pending_replicas is None else self.pending_replicas
        if known == decision.before == decision.replicas:
            self.pending_replicas = None  # target reached; later external changes must be corrected
        return known != decision.replicas

    def update_status(self, decision: Decision, wall: float, told: ScalingDecision | None) -> ScalingStatus:
        """Update and return the status after a decision. `told`, if given, is appended to the history."""
        chosen = decision.mix
        history = (*self.status.history, told)[-HISTORY_MAX:] if told is not None else self.status.history
        self.status = ScalingStatus(
            at=round(wall, 3),
            current=decision.before,
            replicas=decision.replicas,
            reasons=decision.reasons,
            load=decision.load,
            predicted_load=decision.predicted_load,
            replica_capacity=self.engine.replica_capacity,
            price_hour=chosen.price_hour if chosen is not None else None,
            pools=chosen.replicas if chosen is not None else {},
            spot=chosen.spot if chosen is not None else 0.0,
            preemptions_per_hour=chosen.preemptions_per_hour if chosen is not None else 0.0,
            pending_replicas=self.pending_replicas,
            history=history,
            namespaces=self.scope().namespaces,
        )
        return self.status

    def plan(self) -> list[Hour]:
        """Return the plan for the next 24 hours. Empty until a day of load is known."""
        return [self._hour(at, band) for at, band in self.day.ahead()]

    def _hour(self, at: int, band: tuple[float, float, float]) -> Hour:
        policy, carried = self.policy, self.engine.replica_capacity
        if not carried:
            return Hour(at, band, None, None)
        low, middle, high = (max(min(round_up(load / carried), policy.max_replicas), policy.min_replicas) for load in band)
        if not policy.pools:
            return Hour(at, band, (low, middle, high), None)
        prices = [mix(count, policy.pools, policy.spot_share).price_hour for count in (low, middle, high)]
        return Hour(at, band, (low, middle, high), (prices[0], prices[1], prices[2]))
