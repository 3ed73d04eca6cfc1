"""Scores failure prediction per event on injected faults. An alarm is correct only if it begins 5 to 15 minutes before the failure."""

from collections import Counter
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from random import Random
from types import ModuleType

from agent.core.models.forest import Forest
from agent.core.models.spec import TrainingJob
from agent.fleet.coordinator.failure.trend import (
    CLEARANCES,
    CONFIRMATIONS,
    FAILURE_MODEL,
    LEAD,
    STRIDE,
    WARM_UP,
    Predictor,
    linear_remaining,
)
from agent.ml.dependencies import missing
from agent.ml.trainer import train
from loadtest.insights import held_out_signals, signals
from loadtest.insights.healthy_agents import AGENTS, Episodes, weeks

Method = Callable[[list[float]], Iterator[int]]


def predictor_alarms(values: list[float], forest: Forest | None = None) -> Iterator[int]:
    predictor = Predictor()
    for index, value in enumerate(values):
        quiet = predictor.remaining is None
        predictor.observe(index, value, forest)
        if quiet and predictor.remaining is not None:
            yield index


def linear_alarms(values: list[float]) -> Iterator[int]:
    """With the predictor's warm-up, confirmation and hysteresis."""
    firing, streak = False, 0
    for index in range(WARM_UP, len(values), STRIDE):
        near = linear_remaining(values[max(index - 60, 0) : index]) <= LEAD * (1 + firing)
        streak = streak + 1 if near != firing else 0
        if streak >= (CLEARANCES if firing else CONFIRMATIONS):
            firing, streak = near, 0
            if firing:
                yield index


def episodes(source: ModuleType, seed: int) -> tuple[Episodes, Episodes]:
    random = Random(seed)
    failing = [(shape, source.fault(shape, random)) for shape in source.FAULTS for _ in range(40)]
    return failing, [(shape, source.harmless(shape, random)) for shape in source.HARMLESS for _ in range(14)]


def score(method: Method, failing: Episodes, harmless: Episodes) -> str:
    leads = [(shape, [(len(values) - 1 - index) / 6 for index in method(values)]) for shape, values in failing]
    missed = Counter(shape for shape, minutes in leads if not any(5 <= lead <= 15 for lead in minutes))
    false = Counter(shape for shape, values in harmless for _ in method(values))
    correct, raised = len(failing) - missed.total(), sum(len(minutes) for _, minutes in leads) + false.total()
    return f"{correct / max(raised, 1):.1%} | {correct / len(failing):.1%} | {dict(missed)} | {dict(false)}"


def methods_for(development: tuple[Episodes, Episodes]) -> dict[str, Method]:
    methods: dict[str, Method] = {"linear extrapolation": linear_alarms, "trend rule": predictor_alarms}
    if not missing():
        samples = []
        for _, values in (*development[0], *development[1]):
            predictor = Predictor()
            samples += [sample for index, value in enumerate(values) for sample in predictor.observe(index, value)]
        methods["LightGBM"] = partial(predictor_alarms, forest=train(TrainingJob(FAILURE_MODEL, samples)))
    return methods


def main(data: Path, tuning_only: bool) -> None:
    parts = {"development": episodes(signals, 1)}
    methods = methods_for(parts["development"])
    if not tuning_only:
        parts["new seed"] = episodes(signals, held_out_signals.SEED)
        parts["held-out shapes"] = episodes(held_out_signals, held_out_signals.SEED)
    print("| data | method | precision | recall | missed | false |\n|---|---|---|---|---|---|")
    for part, (failing, harmless) in parts.items():
        for name, method in methods.items():
            print(f"| {part} | {name} | {score(method, failing, harmless)} |", flush=True)
    false: dict[str, Counter[str]] = {name: Counter() for name in methods}
    for week in weeks(data, held_out=not tuning_only):
        for name, method in methods.items():
            false[name].update(signal for signal, values in week for _ in method(values))
    print(f"\n| method | false alarms per agent and week | totals for {AGENTS} agents |\n|---|---|---|")
    for name, counts in false.items():
        print(f"| {name} | {counts.total() / AGENTS:.2f} | {dict(counts)} |")
