"""Sums up the agents' reports on consensus, caching, predictive balancing and rooms."""

from collections.abc import Collection, Iterable, Iterator
from contextlib import suppress
from itertools import chain
from typing import Final, TypeVar

import msgspec

from agent.coordinator.console.overview import Components
from agent.coordinator.record import AgentRecord
from agent.core.control.components import (
    CachingReport,
    ConsensusReport,
    EndpointPrediction,
    RoomsReport,
    latest_by_group,
    merge_predictions,
    sum_caching,
    sum_rooms,
)

ROWS_MAX: Final = 100
_Section = TypeVar("_Section")


def sections(agents: Collection[AgentRecord], name: str, kind: type[_Section]) -> Iterator[tuple[str, _Section]]:
    """Yield each live agent's name and report section. Malformed sections are left out."""
    for record in agents:
        if record.state == "alive" and (section := record.sections.get(name)):
            with suppress(msgspec.ValidationError):
                yield record.id, msgspec.convert(section, kind)


def _sections(agents: Collection[AgentRecord], name: str, kind: type[_Section]) -> Iterator[_Section]:
    return (section for _, section in sections(agents, name, kind))


def consensus_groups(agents: Collection[AgentRecord], own_groups: Iterable[ConsensusReport]) -> list[ConsensusReport]:
    """The groups that the agents report, and those of the coordinator itself."""
    return latest_by_group(chain(*_sections(agents, "consensus", list[ConsensusReport]), own_groups))


def components(agents: Collection[AgentRecord], own_groups: Iterable[ConsensusReport] = ()) -> Components:
    """`rooms` is by region."""
    alive = [record for record in agents if record.state == "alive"]
    hosts: dict[str, list[AgentRecord]] = {}
    for record in alive:
        if record.sections.get("rooms"):
            hosts.setdefault(record.region, []).append(record)
    return {
        "consensus": consensus_groups(alive, own_groups)[:ROWS_MAX],
        "caching": sum_caching(_sections(alive, "caching", CachingReport)),
        "balancing": merge_predictions(chain.from_iterable(_sections(alive, "balancing", list[EndpointPrediction])))[:ROWS_MAX],
        "rooms": {region: sum_rooms([*_sections(hosts[region], "rooms", RoomsReport)]) for region in sorted(hosts)},
    }
