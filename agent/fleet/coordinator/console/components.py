"""Sums up the agents' reports on consensus, caching, predictive balancing and rooms."""

from collections.abc import Collection, Iterable
from itertools import chain
from typing import Final

from agent.fleet.control.core.components import (
    ConsensusReport,
    RoomsReport,
    latest_by_group,
    merge_predictions,
    sum_caching,
    sum_rooms,
)
from agent.fleet.coordinator.console.overview import Components
from agent.fleet.coordinator.record import AgentRecord
from agent.fleet.coordinator.report import AgentReport

ROWS_MAX: Final = 100


def consensus_groups(reports: Iterable[AgentReport], own_groups: Iterable[ConsensusReport]) -> list[ConsensusReport]:
    """The groups that the agents report, and those of the coordinator itself."""
    return latest_by_group(chain(*(report.consensus for report in reports), own_groups))


def components(agents: Collection[AgentRecord], own_groups: Iterable[ConsensusReport] = ()) -> Components:
    """`rooms` is by region."""
    alive = [record for record in agents if record.state == "alive"]
    reports = [record.report for record in alive]
    rooms: dict[str, list[RoomsReport]] = {}
    for record in alive:
        if record.report.rooms is not None:
            rooms.setdefault(record.region, []).append(record.report.rooms)
    return {
        "consensus": consensus_groups(reports, own_groups)[:ROWS_MAX],
        "caching": sum_caching(report.caching for report in reports if report.caching is not None),
        "balancing": merge_predictions(chain.from_iterable(report.balancing for report in reports))[:ROWS_MAX],
        "rooms": {region: sum_rooms(rooms[region]) for region in sorted(rooms)},
    }
