"""Derives a set's mode from its owners' declarations, and from the maps that agents hold when the coordinator has lost its policy."""

from collections.abc import Iterable
from typing import NamedTuple

from msgspec.structs import replace

from agent.fleet.coordinator.record import AgentRecord
from agent.fleet.coordinator.shards.policy import ShardPolicy
from agent.fleet.placement.document import STRENGTH, Mode


class DeclaredMode(NamedTuple):
    mode: Mode
    source: str
    """The annotation or setting, for operators."""


def declared_mode(owners: Iterable[AgentRecord], name: str) -> DeclaredMode | None:
    """Return the strongest mode that these owners declare. They may differ during an update, and a former canary's may be outdated."""
    reports = [report for record in owners if (report := record.report.shards.get(name)) is not None]
    stable = [report for report in reports if not report.canary]
    declared = [DeclaredMode(report.mode, report.mode_source) for report in stable or reports if report.mode is not None]
    return max(declared, key=lambda one: STRENGTH[one.mode], default=None)


def applied_policy(agents: Iterable[AgentRecord], name: str) -> ShardPolicy | None:
    """Return the policy behind the strongest map of the set that an agent holds, as far as a map shows it."""
    maps = (used.map for record in agents if record.state in ("alive", "suspect") for used in record.report.shard_sets.values())
    strongest = max((one for one in maps if one is not None and one.name == name), key=lambda one: STRENGTH[one.mode], default=None)
    if strongest is None or strongest.mode == "affinity":
        return None
    policy = ShardPolicy(mode=strongest.mode, hold=strongest.hold_s, drain=strongest.drain_s)
    return replace(policy, silent_owners="keep") if strongest.keeps else policy
