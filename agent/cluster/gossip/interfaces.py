"""Types exchanged between the data path and the cluster layer, which do not import each other."""

from msgspec import Struct

from agent.cluster.gossip.facts import EndpointFact, EndpointReports, Health, HotKeys, Load


class AnnouncedEndpoint(Struct, frozen=True):
    """An endpoint and the member that announces it. If `far`, it is in another region and `member` is the relaying gateway."""

    member: str
    fact: EndpointFact
    far: bool = False


class ReportedLoad(Struct, frozen=True):
    """A member's last reported load, and the report's age."""

    load: Load
    age_s: float = 0.0


class LocalFacts(Struct, frozen=True):
    """Everything this agent publishes about itself. Previously published facts that are absent here are withdrawn."""

    health: Health = Health()
    load: Load = Load()
    judgements: dict[str, EndpointReports] = {}
    """By service, omitting services with nothing to report."""
    endpoints: tuple[EndpointFact, ...] = ()
    """The local application's healthy endpoints."""
    hot: HotKeys | None = None


class RegionResult(Struct, frozen=True):
    """Acknowledgements of an invalidation in one region."""

    acked: int
    of: int


class PurgeResult(Struct, frozen=True):
    """Acknowledgements of an invalidation: `acked` out of `of` live members, including this one.

    `early` lists members that applied it but lack its causal predecessors. `context` can be passed as a later purge's `after`. Members of
    other regions also count, and their names include the region. `regions` holds those that responded, and `unreachable` the rest.
    """

    acked: int
    of: int
    missing: tuple[str, ...] = ()
    early: tuple[str, ...] = ()
    context: str = ""
    regions: dict[str, RegionResult] = {}
    unreachable: tuple[str, ...] = ()
