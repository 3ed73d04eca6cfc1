"""Scores failure prediction per event on injected faults. An alarm is correct only if it begins 5 to 15 minutes before the failure."""

from collections import Counter
from collections.abc import Callable, Iterator
from functools import partial
from random import Random

from agent.core.failure.trend import CLEARANCES, CONFIRMATIONS, FAILURE_MODEL, LEAD, STRIDE, WARM_UP, Predictor, linear_remaining
from agent.core.models.spec import TrainingJob
from agent.core.modes.forest import Forest
from agent.ml.needed import missing
from agent.ml.trainer import train
from loadtest.insights import signals

Episodes = list[tuple[str, list[float]]]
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


def episodes(faults: tuple[str, ...], harmless: tuple[str, ...], seed: int) -> tuple[Episodes, Episodes]:
    random = Random(seed)
    failing = [(shape, signals.fault(shape, random)) for shape in faults for _ in range(40)]
    return failing, [(shape, signals.harmless(shape, random)) for shape in harmless for _ in range(14)]


def score(method: Method, failing: Episodes, harmless: Episodes) -> str:
    leads = [(shape, [(len(values) - 1 - index) / 6 for index in method(values)]) for shape, values in failing]
    missed = Counter(shape for shape, minutes in leads if not any(5 <= lead <= 15 for lead in minutes))
    false = Counter(shape for shape, values in harmless for _ in method(values))
    correct, raised = len(failing) - missed.total(), sum(len(minutes) for _, minutes in leads) + false.total()
    weekly = false.total() * 7 / len(harmless)
    return f"{correct / max(raised, 1):.0%} | {correct / len(failing):.0%} | {weekly:.2f} | {dict(missed)} | {dict(false)}"


def main(tuning_only: bool) -> None:
    tuning = episodes(signals.FAULTS, signals.HARMLESS, 1)
    methods: dict[str, Method] = {"linear extrapolation": linear_alarms, "trend rule": predictor_alarms}
    parts = {"tuning": tuning}
    if not tuning_only:
        parts["new seed"] = episodes(signals.FAULTS, signals.HARMLESS, 2)
        parts["unseen shapes"] = episodes(signals.IRREGULAR_FAULTS, signals.IRREGULAR_HARMLESS, 3)
    if not tuning_only and not missing():
        samples = []
        for _, values in (*tuning[0], *tuning[1]):
            predictor = Predictor()
            samples += [sample for index, value in enumerate(values) for sample in predictor.observe(index, value)]
        methods["LightGBM"] = partial(predictor_alarms, forest=train(TrainingJob(FAILURE_MODEL, samples)))
    print("| data | method | precision | recall | false alarms per signal-week | missed | false |\n|---|---|---|---|---|---|---|")
    for part, data in parts.items():
        for name, method in methods.items():
            print(f"| {part} | {name} | {score(method, *data)} |", flush=True)
