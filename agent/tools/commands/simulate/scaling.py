"""`pilotfish simulate scaling|forecast`: compare autoscaling with the HPA on a trace, and score forecasts."""

import argparse
import json
import sys
from pathlib import Path
from typing import Final

import msgspec

from agent.cli import series_options
from agent.fleet.coordinator.scaling.core.engine import horizon
from agent.fleet.coordinator.scaling.core.policy import HPA_BEHAVIOR, Ahead, Policy, Target
from agent.ml.dependencies import missing
from agent.ml.forecast import OfflineForecast, backtest
from agent.tools.sim import forecast_accuracy
from agent.tools.sim.autoscaling import Outcome, Rules, Service, replay
from agent.tools.sim.traffic import DAY, GENERATORS, Trace, read

WARM_DAYS: Final = 8
"""Days of training history before the first evaluated day."""
REPLICAS_MAX: Final = 1_000


def add_arguments(parser: argparse.ArgumentParser) -> None:
    simulations = parser.add_subparsers(dest="protocol", required=True)
    _add_scaling_arguments(simulations.add_parser("scaling", help="compare Pilotfish autoscaling with the HPA on a traffic trace"))
    _add_forecast_arguments(simulations.add_parser("forecast", help="measure forecast accuracy on a traffic trace"))


def _add_scaling_arguments(parser: argparse.ArgumentParser) -> None:
    _add_trace(parser)
    parser.add_argument("--hpa", default="0.5,0.6,0.7", help="comma-separated CPU utilization targets for the HPA")
    parser.add_argument("--ours", default="0.7,0.75", help="comma-separated CPU utilization targets for Pilotfish")
    parser.add_argument("--start-up", type=float, default=60.0, metavar="S", help="replica startup time in seconds")
    parser.add_argument("--capacity", type=float, default=50.0, help="requests per second that one replica can serve")


def _add_forecast_arguments(parser: argparse.ArgumentParser) -> None:
    _add_trace(parser)
    parser.add_argument("--minutes", default="3,5,10,15", help="comma-separated forecast horizons in minutes")
    parser.add_argument("--quantile", type=float, default=0.5, help="the quantile for --learned (default %(default)s)")


def _add_trace(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "trace", help=f"CSV of per-minute 'time,requests', optionally gzipped, or a synthetic trace: {', '.join(GENERATORS)}"
    )
    series_options.add_arguments(parser)
    parser.add_argument("--from", dest="first", metavar="DATE", help="first day to evaluate; earlier days are used for training")
    parser.add_argument("--to", dest="last", metavar="DATE", help="last day to evaluate")
    parser.add_argument("--learned", action="store_true", help="train and use the LightGBM forecast (needs the ml extra)")
    parser.add_argument("--seed", type=int, default=1, help="random seed")
    parser.add_argument("--json", action="store_true", help="print JSON")


def run(args: argparse.Namespace) -> int:
    try:
        if args.learned and (problem := missing()):
            raise ValueError(problem)
        trace = (
            GENERATORS[args.trace](WARM_DAYS + 3, args.seed)
            if args.trace in GENERATORS
            else read(Path(args.trace), series_options.options(args))
        )
        if trace.interval > 1:
            effect = (
                "horizons are rounded up to multiples of that" if args.protocol == "forecast" else "each is held as requests per minute"
            )
            print(f"pilotfish simulate {args.protocol}: warning: samples are {trace.interval} minutes apart; {effect}", file=sys.stderr)
        first = trace.day(args.first) if args.first else min(WARM_DAYS * DAY, len(trace.requests) // 2)
        last = min(trace.day(args.last) + DAY, len(trace.requests)) if args.last else len(trace.requests)
        if first >= last:
            raise ValueError(f"found --from {trace.date(first)} and --to {trace.date(last)}, expected at least one day")
        if args.protocol == "forecast":
            return _forecast(args, trace, range(first, last))
        return _scaling(args, trace, range(first, last))
    except (OSError, ValueError, EOFError) as error:
        print(f"pilotfish simulate {args.protocol}: {error}", file=sys.stderr)
        return 2


def _scaling(args: argparse.Namespace, trace: Trace, judged: range) -> int:
    service = Service(start_up_s=args.start_up, capacity=args.capacity)
    begin = max(judged.start - WARM_DAYS * DAY, 0)
    requests = trace.requests[begin : judged.stop]
    judged = range(judged.start - begin, judged.stop - begin)
    rules = [hpa(float(word)) for word in args.hpa.split(",") if word]
    rules += [ours(float(word), args.start_up) for word in args.ours.split(",") if word]
    found: list[Outcome] = []
    if not args.json:
        print("| rules | slow or failed | minutes with over 1 % of them | replica-hours | most replicas | turns |")
        print("|---|---|---|---|---|---|")
    for one in rules:
        forecaster = None
        if args.learned and one.policy.forecast.enabled:
            forecaster = OfflineForecast(horizon(one.policy), one.policy.forecast.quantile, trace.start + begin + judged.start)
        found.append(replay(requests, one, service, judged=judged, start=trace.start + begin, seed=args.seed, forecaster=forecaster))
        if not args.json:
            print(_row(found[-1]), flush=True)
    if args.json:
        print(json.dumps(msgspec.to_builtins(found), indent=2))
    return 0


def hpa(target: float) -> Rules:
    """Return rules that model a default HPA with the standard metrics server."""
    policy = Policy(
        max_replicas=REPLICAS_MAX,
        metrics=(Target(metric="cpu", value=target),),
        behavior=HPA_BEHAVIOR,
        forecast=Ahead(enabled=False),
    )
    return Rules(name=f"HPA, cpu {target:g}", policy=policy)


def ours(target: float, start_up: float) -> Rules:
    """Return Pilotfish's default rules, with agents reporting every few seconds."""
    policy = Policy(max_replicas=REPLICAS_MAX, metrics=(Target(metric="cpu", value=target),), start_up=start_up)
    return Rules(name=f"Pilotfish, cpu {target:g}", policy=policy, every_s=5.0, window_s=10.0, late_s=5.0)


def _row(one: Outcome) -> str:
    share = one.slow / one.requests if one.requests else 0.0
    bad = f"{one.bad_minutes:,} of {one.minutes:,}"
    return f"| {one.name} | {share:.3%} | {bad} | {one.replica_hours:,.0f} | {one.most:,} | {one.turns:,} |"


def _learned(args: argparse.Namespace, trace: Trace, judged: range, minutes: list[int]) -> int:
    if not 0.5 <= args.quantile <= 0.99:
        raise ValueError(f"found --quantile {args.quantile}, expected 0.5 to 0.99")
    rows = [backtest([count / 60 for count in trace.requests], trace.start, judged, ahead, args.quantile) for ahead in minutes]
    if args.json:
        print(json.dumps(msgspec.to_builtins({"learned": rows}), indent=2))
        return 0
    print(f"| ahead | {'WAPE' if args.quantile == 0.5 else 'quantile loss'} | regression alone | load below the forecast | model active |")
    print("|---|---|---|---|---|")
    for row in rows:
        print(f"| {row.ahead} min | {row.learned:.2%} | {row.regression:.2%} | {row.coverage:.1%} | {row.active:.0%} |")
    return 0


def _forecast(args: argparse.Namespace, trace: Trace, judged: range) -> int:
    minutes = [int(word) for word in args.minutes.split(",")]
    if not all(1 <= ahead < DAY // 2 for ahead in minutes):
        raise ValueError(f"found --minutes {args.minutes}, expected 1 to {DAY // 2 - 1}")
    minutes = list(dict.fromkeys(ahead + -ahead % trace.interval for ahead in minutes))
    if max(minutes) >= DAY // 2:
        raise ValueError(f"found samples {trace.interval} minutes apart, too coarse for a horizon under {DAY // 2} minutes")
    if args.learned:
        return _learned(args, trace, judged, minutes)
    rows = [forecast_accuracy.minutes_ahead(trace, ahead, judged) for ahead in minutes]
    day = forecast_accuracy.day_ahead(trace, judged)
    if args.json:
        print(json.dumps(msgspec.to_builtins({"minutes": rows, "day": day}), indent=2))
        return 0
    print("| ahead | WAPE | of the last value | skill | below the 80 % bound | below the 95 % bound |")
    print("|---|---|---|---|---|---|")
    for row in rows:
        cells = (
            f"{row.ahead} min",
            f"{row.wape:.1%}",
            f"{row.naive:.1%}",
            f"{row.skill:+.1%}",
            f"{row.below_80:.1%}",
            f"{row.below_95:.1%}",
        )
        print(f"| {' | '.join(cells)} |")
    print(
        f"\nDay-ahead forecast of hourly peaks, made at midnight ({day.hours} hours): WAPE {day.wape:.1%}, previous-day baseline",
        end="",
    )
    print(f" {day.naive:.1%}; {day.inside:.1%} within the 80 % interval, whose upper bound is {day.width:.1f} × the lower.")
    return 0
