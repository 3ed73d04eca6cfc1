"""Runs the scenarios on two builds, and matches their differences with the list of intended ones."""

import re
import tomllib
from collections.abc import Callable, Iterable
from functools import partial
from pathlib import Path
from typing import NamedTuple

from tests.across.compat.behaviour.chat import change_transcripts
from tests.across.compat.behaviour.programs import GUIDES, run_programs
from tests.across.compat.behaviour.proxy import send_probes
from tests.across.compat.behaviour.proxy_examples import proxy_examples
from tests.across.compat.behaviour.validity import load_configurations
from tests.across.compat.builds import Build

Scenario = Callable[[Build], dict[str, str]]
INTENDED = Path(__file__).with_name("differences.toml")
ATTEMPTS = 4
ABSENT = "(absent)"


class Difference(NamedTuple):
    name: str
    before: str
    after: str


def scenarios(release: Path) -> dict[str, Scenario]:
    found: dict[str, Scenario] = {"load": partial(load_configurations, release), "chat": partial(change_transcripts, release)}
    found |= {f"guides/{guide}.md": partial(run_programs, release, guide) for guide in GUIDES}
    found |= {name: partial(send_probes, config) for name, config in proxy_examples(release)}
    return found


def intended_differences(version: str) -> dict[str, str]:
    """Return the changelog's line for each difference from a release, by a regular expression for their names."""
    return tomllib.loads(INTENDED.read_text(encoding="utf-8")).get(version, {})


def matching(patterns: Iterable[str], name: str) -> str | None:
    return next((pattern for pattern in patterns if re.fullmatch(pattern, name)), None)


def compare(name: str, scenario: Scenario, old: Build, new: Build, intended: Iterable[str] = ()) -> list[Difference]:
    """Return the observations for which the builds never gave the same text.

    Weighted splits are random, so the scenario is repeated while it has differences that are not intended.
    """
    old_runs: list[dict[str, str]] = []
    new_runs: list[dict[str, str]] = []
    for _ in range(ATTEMPTS):
        old_runs.append(scenario(old))
        new_runs.append(scenario(new))
        differences = _differences(name, old_runs, new_runs)
        if all(matching(intended, difference.name) for difference in differences):
            break
    return differences


def _differences(scenario: str, old_runs: list[dict[str, str]], new_runs: list[dict[str, str]]) -> list[Difference]:
    differences = []
    for name in sorted(old_runs[0].keys() | new_runs[0].keys()):
        before = [run.get(name, ABSENT) for run in old_runs]
        after = [run.get(name, ABSENT) for run in new_runs]
        if set(before).isdisjoint(after):
            differences.append(Difference(f"{scenario}: {name}", before[0], after[0]))
    return differences
