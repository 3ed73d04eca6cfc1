"""The observer interface for events in a simulated group."""

from agent.consensus.replica.io import Changed, Persist
from agent.consensus.replica.log import Entry, Recovered, SnapshotMeta
from tests.simulators.consensus.host import Host


class Watcher:
    """All hooks default to no-ops. Subclasses override those they need."""

    def started(self, host: Host, recovered: Recovered) -> None:
        """The process started with this recovered state."""

    def crashed(self, host: Host, power: bool) -> None:
        """The process crashed. With `power`, the page cache was lost too."""

    def stepped(self, host: Host) -> None:
        """The replica processed an input, and its effects were executed."""

    def persisting(self, host: Host, batch: Persist) -> None:
        """The replica requested a write."""

    def durable(self, host: Host, batches: list[Persist]) -> None:
        """The disk reported these writes as synced."""

    def delivering(self, host: Host, entry: Entry) -> None:
        """A committed entry is about to be applied."""

    def applied(self, host: Host, entry: Entry, value: object) -> None:
        """The state machine applied the entry and returned `value`."""

    def installed(self, host: Host, meta: SnapshotMeta) -> None:
        """The state machine was restored from another member's snapshot."""

    def changed(self, host: Host, effect: Changed) -> None:
        """The role, term, leader or membership changed."""
