"""Removes departed replicas from dotted version vector sets without resurrecting or losing values.

An entry `r: (n, no values)` records that r's events 1…n are superseded. It can be dropped when all of these hold:

1. r is permanently gone. A name includes the generation, and a returning replica rejoins without its old state.
2. Every live replica has reported the same entry since r left.
3. No older message can be accepted. A departure and a decision to prune each start an epoch; replicas reject messages from earlier
   epochs, and anti-entropy resends them.

Entries with values always stay. A client context or an unpruned replica may reintroduce an empty entry, which is harmless and pruned
again.
"""

from collections.abc import Collection, Mapping

from agent.core.clocks.dotted import DottedSet

Idle = Mapping[str, Mapping[str, int]]
"""Object → departed replica → its event count, where the object holds none of its values any more."""


def idle_entries(objects: Mapping[str, DottedSet], gone: Collection[str]) -> dict[str, dict[str, int]]:
    """Return the departed replicas' entries that have no values and serve only as tombstones."""
    found: dict[str, dict[str, int]] = {}
    for name, clock in objects.items():
        idle = {replica: entry.count for replica, entry in clock.entries.items() if replica in gone and not entry.values}
        if idle:
            found[name] = idle
    return found


def drop(objects: Mapping[str, DottedSet], stable: Idle) -> dict[str, DottedSet]:
    """Return the objects without the stable entries. An entry that has unexpectedly changed is kept."""
    pruned = dict(objects)
    for name, idle in stable.items():
        clock = objects.get(name)
        if clock is not None:
            kept = {
                replica: entry
                for replica, entry in clock.entries.items()
                if entry.values or replica not in idle or entry.count != idle[replica]
            }
            pruned[name] = DottedSet(kept)
    return pruned


class Pruner:
    """One replica's side of the pruning protocol. The host tags outgoing messages with `epoch` and filters incoming ones with `accepts`."""

    def __init__(self, replica: str, epoch: int = 0) -> None:
        self.replica = replica
        self.epoch = epoch
        self.gone: set[str] = set()
        self._reports: dict[str, Idle] = {}

    def accepts(self, sender: str, epoch: int) -> bool:
        """Reject messages from departed replicas and older epochs. A newer epoch advances this replica's own."""
        if sender in self.gone:
            return False
        self._enter(epoch)
        return epoch == self.epoch

    def depart(self, replica: str, epoch: int) -> None:
        """Record a permanent departure. It starts `epoch`, which must be later than any that the caller knows."""
        self.gone.add(replica)
        self._enter(epoch)

    def report(self, objects: Mapping[str, DottedSet]) -> tuple[int, Idle]:
        """Return the epoch and idle entries to send to the other live replicas."""
        idle = idle_entries(objects, self.gone)
        self._reports[self.replica] = idle
        return self.epoch, idle

    def on_report(self, replica: str, epoch: int, idle: Idle) -> None:
        """Record another replica's report, unless it is from an older epoch."""
        if self.accepts(replica, epoch):
            self._reports[replica] = idle

    def stable(self, live: Collection[str]) -> dict[str, dict[str, int]]:
        """Return the entries that all live replicas reported identically in this epoch.

        The result is empty while any report is missing. A replica with a non-empty result may call `begin_prune`.
        """
        reports = [self._reports[replica] for replica in sorted(live) if replica in self._reports]
        if not reports or len(reports) < len(live):
            return {}
        found: dict[str, dict[str, int]] = {}
        for name, idle in reports[0].items():
            same = {
                replica: count for replica, count in idle.items() if all(other.get(name, {}).get(replica) == count for other in reports)
            }
            if same:
                found[name] = same
        return found

    def begin_prune(self, objects: Mapping[str, DottedSet], live: Collection[str]) -> dict[str, DottedSet]:
        """If any entries are stable, enter the next epoch and drop them. Otherwise return the objects unchanged."""
        stable = self.stable(live)
        if not stable:
            return dict(objects)
        self._enter(self.epoch + 1)
        return drop(objects, stable)

    def _enter(self, epoch: int) -> None:
        if epoch > self.epoch:
            self.epoch = epoch
            self._reports.clear()
