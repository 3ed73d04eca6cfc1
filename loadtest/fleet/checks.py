"""Checks the fleet's guarantees against the clients' logs and the applications' journals."""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Any, Final

from loadtest.fleet.rig import EXCLUSIVE
from loadtest.fleet.traffic import RequestResult

RECOVERY_S: Final = 10.0

Answer = tuple[str, float, float, str, str]
"""A request that an application served: path, start, end, shard header and application name."""


@dataclass(frozen=True)
class Step:
    """An injected fault. `whole_s` is the recovery time after it, or inf. `without` marks a coordinator outage."""

    name: str
    began: float
    ended: float
    whole_s: float
    without: bool = False


@dataclass(frozen=True)
class Row:
    """Client results during a step.

    `refused` counts 503s with Retry-After for exclusive shards during a coordinator outage, which the policy permits.
    """

    step: Step
    requests: int
    longest_s: float
    failed: tuple[RequestResult, ...]
    refused: int

    @property
    def broken(self) -> list[str]:
        """Describe the violated guarantees."""
        found = [f"{self.step.name}: {one.service} {one.status} after {one.took_s:.1f} s, {one.what}" for one in self.failed]
        if self.step.whole_s >= RECOVERY_S:
            found.append(f"{self.step.name}: whole again after {self.step.whole_s:.1f} s, expected less than {RECOVERY_S:g}")
        return found


def rows(steps: Sequence[Step], log: Iterable[RequestResult]) -> list[Row]:
    """Return one row per step. A request belongs to the step in which it ended."""
    log = list(log)
    found = []
    for step in steps:
        mine = [one for one in log if step.began <= one.ended < step.ended]
        bad = [one for one in mine if one.status != 200]
        refused = [one for one in bad if step.without and one.status == 503 and one.retry_after and one.service == EXCLUSIVE]
        failed = tuple(one for one in bad if one not in refused)
        found.append(Row(step, len(mine), max((one.took_s for one in mine), default=0.0), failed, len(refused)))
    return found


def twice(answers: Iterable[Answer]) -> list[str]:
    """Return exclusive keys that two applications served concurrently, or that an older owner served after a newer one."""
    by_key: dict[str, list[Any]] = {}
    for path, began, ended, shard, name in answers:
        if path.startswith(f"/{EXCLUSIVE}/"):
            by_key.setdefault(path, []).append((began, ended, int(shard.rpartition("=")[2] or -1), name))
    found = []
    for path, spans in by_key.items():
        until: dict[str, float] = {}
        newest, holder = -1, ""
        for began, ended, generation, name in sorted(spans):
            found.extend(f"{path}: {name} and {other} at the same time" for other, end in until.items() if other != name and end > began)
            if generation < newest or (generation == newest and name != holder):
                found.append(f"{path}: {name} with generation {generation} after {holder} with {newest}")
            until[name] = max(until.get(name, 0.0), ended)
            if generation >= newest:
                newest, holder = generation, name
    return found


def table(found: Sequence[Row]) -> str:
    """Render the rows as Markdown."""
    lines = [
        "| what happened | whole again s | requests | longest s | failed | refused without coordinators |",
        "|---|---|---|---|---|---|",
    ]
    for row in found:
        lines.append(
            f"| {row.step.name} | {row.step.whole_s:.1f} | {row.requests:,} | {row.longest_s:.1f} | {len(row.failed)} | {row.refused} |"
        )
    return "\n".join(lines)
