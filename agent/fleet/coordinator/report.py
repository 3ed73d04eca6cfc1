"""An agent's report, decoded once when it arrives. A malformed section is dropped, and spoils no other."""

from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Any, Final, cast

import msgspec
from msgspec import Struct

from agent.core.models.spec import SampleBatch
from agent.core.tally import Tally
from agent.fleet.control.core.components import (
    CachingReport,
    CommandsReport,
    ConsensusReport,
    DocumentsReport,
    EndpointPrediction,
    RoomsReport,
)
from agent.fleet.control.core.health import PerformanceTargets
from agent.fleet.control.core.sections import (
    CacheReport,
    Configuration,
    FirstBytes,
    ReplicaReport,
    ServiceReport,
    SetName,
    ShardReport,
    Slot,
    State,
    UsedSet,
    Vitals,
    is_placeholder,
)
from agent.fleet.control.shifts import Shift
from agent.fleet.coordinator.anomaly.observations import InsightsReport
from agent.fleet.coordinator.failure.budget import RetirementReport
from agent.fleet.discovery.messages import Declaration

SAMPLES: Final = "samples."
"""With a model's name, the section that has its training samples."""


class Sections(Struct, frozen=True, kw_only=True):
    """The sections that the coordinator's own parts read, by their names on the wire. One that is absent or malformed has its default."""

    vitals: Vitals | None = None
    state: State | None = None
    config: Configuration | None = None
    replica: ReplicaReport = ReplicaReport()
    services: dict[str, ServiceReport] = {}
    first_bytes: dict[str, FirstBytes] = {}
    tallies: dict[str, Tally] = {}
    shards: dict[SetName, ShardReport] = {}
    shard_sets: dict[SetName, UsedSet] = {}
    shifts: dict[str, Shift] = {}
    """The traffic splits that the agent has, by service."""
    declarations: dict[str, Declaration] = {}
    """By each Service that selects the pod, as NAME.NAMESPACE."""
    shard_resets: dict[str, dict[str, tuple[Slot, ...]]] = {}
    """The slots of the requests that an owner cut off, by set and by the owner's address."""
    cache: CacheReport | None = None
    caching: CachingReport | None = None
    cache_layers: dict[str, bool] = {}
    """Whether each is usable."""
    consensus: tuple[ConsensusReport, ...] = ()
    commands: CommandsReport | None = None
    balancing: tuple[EndpointPrediction, ...] = ()
    rooms: RoomsReport | None = None
    documents: DocumentsReport | None = None
    targets: PerformanceTargets | None = None
    insights: InsightsReport | None = None
    retirement: RetirementReport = RetirementReport()


@dataclass(frozen=True)
class Section[T]:
    """A section's name and type. A part whose section is not among `Sections` adds one to `Fleet.sections`."""

    name: str
    kind: type[T] = field(hash=False)


_OWN: Final = tuple(Section(one.name, one.type) for one in msgspec.structs.fields(Sections))


class AgentReport(Sections, frozen=True, kw_only=True):
    raw: dict[str, Any] = {}
    """The JSON of all sections but the malformed ones, for operators. Only a path that an operator names is looked up here."""
    errors: dict[str, str] = {}
    """Why each malformed section was dropped."""
    added: dict[Section[Any], Any] = {}

    @property
    def has_arrived(self) -> bool:
        return bool(self.raw or self.errors)

    def get[T](self, section: Section[T]) -> T | None:
        """Return a section that a part has added."""
        return cast("T | None", self.added.get(section))

    def samples(self, model: str) -> SampleBatch | None:
        return self.get(Section(SAMPLES + model, SampleBatch))


def decode(raw: dict[str, Any], added: Iterable[Section[Any]] = ()) -> AgentReport:
    """Decode the `Sections`, the samples, and those in `added`. A null section counts as absent, and an unknown one stays JSON."""
    errors: dict[str, str] = {}
    own = {section.name: value for section, value in _convert(raw, _OWN, errors).items()}
    samples = [Section(name, SampleBatch) for name in raw if name.startswith(SAMPLES)]
    others = _convert(raw, (*added, *samples), errors)
    valid = {name: value for name, value in raw.items() if name not in errors}
    return AgentReport(**own, raw=valid, errors=errors, added=others)


def _convert(raw: dict[str, Any], sections: Iterable[Section[Any]], errors: dict[str, str]) -> dict[Section[Any], Any]:
    """Return the valid sections, and record the others in `errors`."""
    found = {}
    for section in sections:
        value = raw.get(section.name)
        if is_placeholder(value):
            errors[section.name] = f"the agent sent {value} in its place"
        elif value is not None:
            try:
                found[section] = msgspec.convert(value, section.kind, str_keys=True)
            except msgspec.ValidationError as error:
                errors[section.name] = str(error)
    return found
