"""Measures forecast accuracy on a trace against a naive no-change forecast."""

from statistics import median
from typing import Final

from msgspec import Struct

from agent.fleet.coordinator.scaling.core.daily_forecast import DailyForecaster
from agent.fleet.coordinator.scaling.core.forecast import Band, Seasonal
from agent.tools.sim.traffic import DAY, Trace

SURE: Final = 0.8
SURER: Final = 0.95


class MinuteAccuracy(Struct, frozen=True, kw_only=True):
    """`wape` is total absolute error over total load, `naive` that of a last-value forecast, and `skill` the relative improvement."""

    ahead: int
    wape: float
    naive: float
    skill: float
    below_80: float
    below_95: float


class DayAccuracy(Struct, frozen=True, kw_only=True):
    """`inside` is the fraction of hourly peaks within their interval. `width` is the median ratio of upper to lower bound."""

    hours: int
    wape: float
    naive: float
    inside: float
    width: float


def minutes_ahead(trace: Trace, ahead: int, judged: range) -> MinuteAccuracy:
    """Score forecasts made `ahead` minutes before each minute in `judged`. Raises ValueError without enough history."""
    model = Seasonal(ahead, (SURE, SURER))
    forecasts: dict[int, tuple[float, float, float, float]] = {}
    error = naive = total = 0.0
    below = below_far = count = 0
    for place, value in enumerate(trace.requests[: judged.stop]):
        load = value / 60
        model.learn(trace.start + place, load)
        if place in forecasts:
            middle, high, higher, last = forecasts.pop(place)
            error, naive, total = error + abs(middle - load), naive + abs(last - load), total + load
            below, below_far, count = below + (load <= high), below_far + (load <= higher), count + 1
        middle_now, high_now, higher_now = model.expected(), model.ahead(SURE), model.ahead(SURER)
        if place + ahead in judged and middle_now is not None and high_now is not None and higher_now is not None:
            forecasts[place + ahead] = (middle_now, high_now, higher_now, load)
    if not count or not total:
        raise ValueError("nothing to judge: no traffic, or no days before those that are judged")
    return MinuteAccuracy(
        ahead=ahead,
        wape=error / total,
        naive=naive / total,
        skill=1 - error / naive if naive else 0.0,
        below_80=below / count,
        below_95=below_far / count,
    )


def day_ahead(trace: Trace, judged: range) -> DayAccuracy:
    """Score the forecast made at the start of each full day in `judged`."""
    model = DailyForecaster()
    planned: list[Band] = []
    busiest: list[float] = []
    before: list[float] = []
    for place, value in enumerate(trace.requests[: judged.stop]):
        minute = trace.start + place
        model.learn(minute, value / 60)
        if minute % DAY == 0 and place in judged and place + DAY <= judged.stop:
            planned += [band for _, band in model.ahead()]
            busiest += _hours(trace.requests[place : place + DAY])
            before += _hours(trace.requests[place - DAY : place]) if place >= DAY else []
    if not planned or len(before) != len(busiest):
        raise ValueError("no whole day to judge, with one before it")
    total = sum(busiest) or 1.0
    return DayAccuracy(
        hours=len(busiest),
        wape=sum(abs(band.middle - load) for band, load in zip(planned, busiest, strict=True)) / total,
        naive=sum(abs(old - load) for old, load in zip(before, busiest, strict=True)) / total,
        inside=sum(band.low <= load <= band.high for band, load in zip(planned, busiest, strict=True)) / len(busiest),
        width=median(band.high / max(band.low, 1e-9) for band in planned),
    )


def _hours(requests: list[float]) -> list[float]:
    return [max(requests[hour : hour + 60]) / 60 for hour in range(0, DAY, 60)]
