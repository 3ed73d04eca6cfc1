"""The report sections behind the console's panels for consensus, caching, predictive balancing and rooms, and their fleet-wide sums."""

from collections import Counter
from collections.abc import Iterable

from msgspec import Struct


class ConsensusReport(Struct, frozen=True, kw_only=True):
    """An item of the section `consensus`: a group in which the agent votes."""

    group: str
    id: str
    """Tells apart groups of one name in different clusters."""
    mode: str
    leader: str
    """An agent, or for the group of regions a region. Empty if there is none."""
    term: int
    commit: int
    voters: int
    can_lose: int | None = None
    """How many more voters may fail, if the leader reports it."""
    problems: list[str] = []
    """What needs an operator, such as a voter that stays down."""


class CommandsReport(Struct, frozen=True, kw_only=True):
    """Section `commands`: how the agent's consensus group serves it, whether or not the agent votes."""

    has_leader: bool
    bounds_ms: tuple[float, ...]
    latency: tuple[int, ...]
    """Commands since the agent started, for each of those upper bounds and beyond the last."""


class CachingReport(Struct, frozen=True, kw_only=True):
    """Section `caching`: totals since the agent started."""

    responses: dict[str, int] = {}
    objects: dict[str, int] = {}
    """Lookups by the layer that served them (`l1`, `peer`, `l2` or `l3`), or `miss`."""
    prefetches: dict[str, int] = {}
    """By outcome: `used`, `late` or `wasted`."""


class EndpointPrediction(Struct, frozen=True, kw_only=True):
    """An item of the section `balancing`: what an agent has learned about an endpoint of an `ml_optimized` service."""

    service: str
    endpoint: str
    requests: int
    first_byte_ms: float
    """For an average request, without queueing."""


class RoomsReport(Struct, frozen=True, kw_only=True):
    """Section `rooms`. `updates` counts edits by the agent's clients since it started."""

    rooms: int = 0
    participants: int = 0
    updates: int = 0


class DocumentPeer(Struct, frozen=True):
    name: str
    reachable: bool
    staleness_s: float


class DocumentsReport(Struct, frozen=True):
    """The fields of the section `documents` that bear on health."""

    error: str
    lag_ms: float | None
    replicas: list[DocumentPeer]
    differing: int = 0


def latest_by_group(reports: Iterable[ConsensusReport]) -> list[ConsensusReport]:
    """Each group as its most advanced member sees it."""
    latest = {(report.group, report.id): report for report in sorted(reports, key=lambda report: (report.term, report.commit))}
    return [latest[group] for group in sorted(latest)]


def sum_caching(reports: Iterable[CachingReport]) -> CachingReport:
    responses, objects, prefetches = Counter[str](), Counter[str](), Counter[str]()
    for report in reports:
        responses.update(report.responses)
        objects.update(report.objects)
        prefetches.update(report.prefetches)
    return CachingReport(responses=dict(responses), objects=dict(objects), prefetches=dict(prefetches))


def merge_predictions(predictions: Iterable[EndpointPrediction]) -> list[EndpointPrediction]:
    """One item per endpoint. Each agent's prediction is weighted by the requests that it rests on."""
    groups: dict[tuple[str, str], list[EndpointPrediction]] = {}
    for one in predictions:
        if one.requests > 0:
            groups.setdefault((one.service, one.endpoint), []).append(one)
    merged = []
    for (service, endpoint), group in sorted(groups.items()):
        requests = sum(one.requests for one in group)
        mean_ms = sum(one.first_byte_ms * one.requests for one in group) / requests
        merged.append(EndpointPrediction(service=service, endpoint=endpoint, requests=requests, first_byte_ms=round(mean_ms, 2)))
    return merged


def sum_rooms(reports: list[RoomsReport]) -> RoomsReport:
    return RoomsReport(
        rooms=sum(one.rooms for one in reports),
        participants=sum(one.participants for one in reports),
        updates=sum(one.updates for one in reports),
    )
