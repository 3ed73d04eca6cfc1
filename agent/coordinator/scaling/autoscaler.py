"""The autoscaler of one service: its policy, decision engine and history."""

from typing import Final

from msgspec import Struct

from agent.coordinator.scaling.observations import Observations
from agent.coordinator.scaling.policy import ScalingDecision, ScalingPolicy, ScalingStatus
from agent.coordinator.scaling.rollouts import ReplicaFloor
from agent.core.models.lifecycle import Lifecycle
from agent.core.scaling.daily_forecast import DailyForecaster
from agent.core.scaling.engine import Decision, Engine, Seen, horizon
from agent.core.scaling.forecast import Forecaster, Seasonal
from agent.core.scaling.learned_forecast import LearnedForecast, forecast_model
from agent.core.scaling.pools import mix
from agent.core.scaling.targets import whole

HISTORY_MAX: Final = 50
NOBODY_KNOWS: Final = -1
NO_FLOOR: Final = ReplicaFloor(0, "")
HOURS_MAX: Final = 48
"""Of loads that are stored in one commit."""


class Hour(Struct, frozen=True):
    """A day's capacity, an hour of it. at: Unix time of its beginning. load, replicas, price_hour: low, expected, high."""

    at: int
    load: tuple[float, float, float]
    replicas: tuple[int, int, int] | None
    price_hour: tuple[float, float, float] | None


class _Taught(Forecaster):
    """Tells each minute to all who learn from it."""

    def __init__(self, autoscaler: "Autoscaler", model: Forecaster, lifecycle: Lifecycle | None = None) -> None:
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

    def __init__(self, name: str, policy: ScalingPolicy, standing: ScalingStatus, now: float, train: bool = False) -> None:
        self.name = name
        self.train = train
        """Whether the service gets a learned forecast."""
        self.policy = policy
        self.standing = standing
        self.day = DailyForecaster()
        self.minutes: dict[int, float] = {}
        """Loads of this hour, and older ones that are not stored yet."""
        self.news = 0
        """Minutes that are not stored yet."""
        self.engine = self.made(policy)
        self.engine.carried = standing.carried
        self.learnt = False
        """Whether what the leaders before saw of the load is known."""
        if standing.at:  # so that agents that have not reported yet are missed for no less than the window
            self.engine.pace.remember(now, standing.replicas)
        self.wanted = standing.replicas if standing.at else None
        """What was recommended last; None: nothing yet."""
        self.told = standing.told
        """Replicas that the webhook was told of and that are still to come or go. None: there are as many as are wished for;
        `NOBODY_KNOWS` after a failure, as it may have been heard all the same."""
        self.trouble = ""
        """What went wrong at the last decision."""
        self.woken = False
        """Somebody asked for it while it had no replica."""
        self._asked_at = now
        self._count: int | None = None

    def made(self, policy: ScalingPolicy) -> Engine:
        """A new one, whose forecaster tells this keeper what it learns."""
        minutes, quantile = horizon(policy), policy.forecast.quantile
        rule = Seasonal(minutes, (quantile,))
        if not self.train or not policy.forecast.enabled:
            return Engine(policy, _Taught(self, rule))
        lifecycle = Lifecycle(forecast_model(self.name, minutes, quantile))
        return Engine(policy, _Taught(self, LearnedForecast(rule, lifecycle), lifecycle))

    @property
    def lifecycle(self) -> Lifecycle | None:
        """The learned forecast's samples and versions."""
        forecaster = self.engine.forecaster
        return forecaster.lifecycle if isinstance(forecaster, _Taught) else None

    def unstored(self) -> dict[int, dict[int, float]]:
        """What is to be stored, by hour: whole hours, as each is stored in one place; the latest of them where the store was long away."""
        found: dict[int, dict[int, float]] = {}
        for minute, value in self.minutes.items():
            found.setdefault(minute // 60, {})[minute] = value
        return {hour: found[hour] for hour in sorted(found)[-HOURS_MAX:]}

    def stored(self) -> None:
        """It is."""
        latest = max(self.minutes, default=0) // 60
        self.minutes = {minute: value for minute, value in self.minutes.items() if minute // 60 == latest}
        self.news = 0

    def follow(self, policy: ScalingPolicy) -> bool:
        """Another policy. Whether the forecast is to learn anew, as it looks ahead for another time."""
        engine = self.made(policy)
        engine.carried, engine.pace = self.engine.carried, self.engine.pace
        same = (policy.start_up, policy.forecast) == (self.policy.start_up, self.policy.forecast)
        if same:
            engine.forecaster = self.engine.forecaster
        if (policy.apply, policy.webhook) != (self.policy.apply, self.policy.webhook):
            self.told = None
        self.engine, self.policy, self.learnt = engine, policy, same
        return not same

    def decide(
        self, now: float, wall: float, observations: Observations, current: int | None, each: float = 1.0, floor: ReplicaFloor = NO_FLOOR
    ) -> Decision:
        """current: replicas that there should be, as the place where they run has it. None: it does not say; those that report are
        counted. each: how many of them one that reports counts as. floor: by a rollout."""
        silent = observations.silent(self.name, self.standing.replicas if current is None else whole(current / each))
        if current is None:
            count = observations.count(self.name) + silent
            current = count or (self.standing.replicas if self.standing.at else self.policy.min_replicas)
        load, requests = (observations.load(self.name, metric) for metric in (self.policy.forecast.metric, "requests"))
        if current:
            self.woken = False
        if load != 0 or requests != 0 or silent:  # who is silent may be asked
            self._asked_at = now
        if self._count is not None:
            self.engine.pace.changed(now, current - self._count)
        self._count = current
        readings, asked = observations.readings(self.name, self.policy), self.woken or bool(requests)
        least = current if floor.least is None else floor.least
        seen = Seen(current, readings, load, now - self._asked_at, silent, each, asked, least, floor.why)
        return self.engine.decide(now, wall, seen)

    def to_tell(self, decision: Decision, changed: bool | None) -> bool:
        """Whether the webhook is to be told. changed: whether Kubernetes was; None: it is the webhook that has it done. Then a load that
        went before the replicas came is news too: they are still to come."""
        if changed is not None or self.told == NOBODY_KNOWS:
            return bool(changed) or self.told == NOBODY_KNOWS
        known = decision.before if self.told is None else self.told
        if known == decision.before == decision.replicas:
            self.told = None  # it is done: whoever changes it from here on, that is to be put right
        return known != decision.replicas

    def stand(self, decision: Decision, wall: float, told: ScalingDecision | None) -> ScalingStatus:
        """How it stands after a decision; told: where it is one to remember."""
        chosen = decision.mix
        history = (*self.standing.history, told)[-HISTORY_MAX:] if told is not None else self.standing.history
        self.standing = ScalingStatus(
            at=round(wall, 3),
            current=decision.before,
            replicas=decision.replicas,
            reasons=decision.reasons,
            load=decision.load,
            load_ahead=decision.load_ahead,
            carried=self.engine.carried,
            price_hour=chosen.price_hour if chosen is not None else None,
            pools=chosen.replicas if chosen is not None else {},
            spot=chosen.spot if chosen is not None else 0.0,
            lost_hour=chosen.lost_hour if chosen is not None else 0.0,
            told=self.told,
            history=history,
        )
        return self.standing

    def plan(self) -> list[Hour]:
        """The next 24 hours; empty before a day is known."""
        return [self._hour(at, band) for at, band in self.day.ahead()]

    def _hour(self, at: int, band: tuple[float, float, float]) -> Hour:
        policy, carried = self.policy, self.engine.carried
        if not carried:
            return Hour(at, band, None, None)
        low, middle, high = (max(min(whole(load / carried), policy.max_replicas), policy.min_replicas) for load in band)
        if not policy.pools:
            return Hour(at, band, (low, middle, high), None)
        prices = [mix(count, policy.pools, policy.spot_share).price_hour for count in (low, middle, high)]
        return Hour(at, band, (low, middle, high), (prices[0], prices[1], prices[2]))
