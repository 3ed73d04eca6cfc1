"""Measures and prints the rows of the results. Systems take turns, so that the machine's changing speed affects them alike."""

from math import ceil
from statistics import median

from loadtest.turn.checks import Checks
from loadtest.turn.systems import OneAgent
from loadtest.turn.trial import Trial
from loadtest.turn.window import Window
from loadtest.turn.workload import REPLY_S
from loadtest.users.crowd import TURN_S

PLANNED_LOAD = 0.6
P99_MS_MAX = 100
RATE_STEP = 1.25
STEPS_MAX = 6
IDLE_S = 10.0
OVERLOAD_WAIT_S = 1.5
"""Under overload, there are enough users for every turn to wait this long."""
REFUSE_WHEN_OVERLOADED: dict[str, object] = {"require_storage": True}


def _print_row(title: str, results: dict[Trial, list[float]]) -> None:
    """Print each system's median and range, and its ratio to the last system."""
    *_, base = map(median, results.values())
    for trial, values in results.items():
        spread = f"{median(values):.1f} ({min(values):.1f} to {max(values):.1f})"
        print(f"| {title} | {trial.system.name} | {spread} | ratio {median(values) / base:.2f} |", flush=True)


class Rows:
    def __init__(self, rounds: int, seconds: float) -> None:
        self.checks = Checks()
        self._rounds = rounds
        self._seconds = seconds

    async def _repeat(self, rates: dict[Trial, float], seconds: float) -> dict[Trial, list[Window]]:
        windows: dict[Trial, list[Window]] = {trial: [] for trial in rates}
        for trial in list(rates) * self._rounds:
            windows[trial].append(await trial.measure(rates[trial], seconds))
        for trial, own in windows.items():
            self._check(trial, own)
        return windows

    def _check(self, trial: Trial, windows: list[Window]) -> None:
        turns = [turn for window in windows for turn in window.turns]
        self.checks.check_replies(trial, turns)
        self.checks.check_prompts(trial, turns)

    async def cost(self, rates: dict[Trial, float]) -> None:
        idle = {trial: sum((await trial.measure_idle(min(IDLE_S, self._seconds))).values()) for trial in rates}
        windows = await self._repeat(rates, self._seconds)
        _print_row("CPU ms per turn", {trial: [one.cpu_ms for one in own] for trial, own in windows.items()})
        marginal = {trial: [one.cpu_ms - 1000 * idle[trial] / one.rate for one in own] for trial, own in windows.items()}
        _print_row("The same without the idle load", marginal)
        for title, share in (("p50", 0.5), ("p99", 0.99)):
            delays = {trial: [one.first_token_ms(share) for one in own] for trial, own in windows.items()}
            _print_row(f"First token's {title} in ms", delays)

    async def delay(self, trials: list[Trial]) -> None:
        windows = await self._repeat({trial: PLANNED_LOAD * trial.capacity for trial in trials}, self._seconds)
        delays = {trial: [one.first_token_ms(0.99) for one in own] for trial, own in windows.items()}
        _print_row("First token's p99 in ms, at 60% of capacity", delays)

    async def overload(self, trial: Trial) -> None:
        """Offer twice the capacity to an agent that may refuse turns. It may also shed recall."""
        assert isinstance(trial.system, OneAgent)
        await trial.grow_to(ceil(2 * trial.capacity * (REPLY_S + OVERLOAD_WAIT_S)))
        trial.system.completions = REFUSE_WHEN_OVERLOADED
        await trial.system.restart()
        await trial.load_indexes()
        windows = [await trial.measure(2 * trial.capacity, self._seconds) for _ in range(self._rounds)]
        answered = [turn for window in windows for turn in window.answered]
        self.checks.check_replies(trial, answered)
        counts = (
            f"{sum(len(window.turns) for window in windows)} turns, {len(answered)} answered, "
            f"{sum(turn.is_stored for turn in answered)} stored, {sum(turn.has_subject for turn in answered)} with recall"
        )
        p99_ms = median(window.first_token_ms(0.99) for window in windows)
        print(f"| At twice the capacity | {trial.system.name} | {counts} | first token's p99 {p99_ms:.0f} ms |", flush=True)

    async def users(self, trial: Trial, rate: float) -> None:
        """Step the rate up or down until the p99 crosses its limit, and print the highest that has held."""
        held: Window | None = None
        has_failed = False
        for _ in range(STEPS_MAX):
            window = await trial.measure(rate, self._seconds)
            holds = window.first_token_ms(0.99) <= P99_MS_MAX
            held = window if holds else held
            has_failed |= not holds
            rate = rate * RATE_STEP if holds else rate / RATE_STEP
            if held is not None and (has_failed or rate > trial.rate_max):
                break
        title = f"| Within a p99 of {P99_MS_MAX} ms | {trial.system.name} |"
        if held is None:
            print(f"{title} no rate that was tried |", flush=True)
            return
        self._check(trial, [held])
        print(f"{title} {'' if has_failed else 'at least '}{held.rate * TURN_S:.0f} users |", flush=True)
