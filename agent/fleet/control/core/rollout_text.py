"""Describes a rollout's status in the same words for the API, the console and the CLI."""

from collections.abc import Mapping, Sequence
from typing import Final

NAMES_MAX: Final = 5
_STATES: Final = {"back": "rolled back", "done": "completed"}


def state_of(phase: str, *, is_ended: bool) -> str:
    return "ended" if is_ended else _STATES.get(phase, phase)


def warnings_of(missing: Sequence[str], unreachable: Sequence[str], refused: Mapping[str, str]) -> list[str]:
    """Name the agents that have not applied the latest traffic split."""
    warnings = [f"waiting for {_names(missing)}, which may still use the previous traffic split"] if missing else []
    if unreachable:
        warnings.append(f"unreachable, and may still use the previous traffic split: {_names(unreachable)}")
    refusers: dict[str, list[str]] = {}
    for agent, reason in refused.items():
        refusers.setdefault(reason, []).append(agent)
    return warnings + [f"refused by {_names(agents)}: {reason}" for reason, agents in sorted(refusers.items())]


def _names(agents: Sequence[str]) -> str:
    more = f" and {len(agents) - NAMES_MAX} more" if len(agents) > NAMES_MAX else ""
    return ", ".join(sorted(agents)[:NAMES_MAX]) + more
