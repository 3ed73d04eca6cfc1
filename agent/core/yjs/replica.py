"""A Yjs document as a server needs it: every client's blocks and deletions, still encoded.

Clients order the content themselves, so the replica only tracks what it has, and drops the content of deleted blocks. Its memory is
close to the document's encoded size, and every value stays exactly as its client wrote it.
"""

from bisect import bisect_left
from collections import OrderedDict, defaultdict
from collections.abc import Iterable, Mapping, Sequence
from typing import Final, NamedTuple

from agent.core.yjs import ranges
from agent.core.yjs.blocks import Id, joined, without_content
from agent.core.yjs.encoding import uints
from agent.core.yjs.ranges import Ranges
from agent.core.yjs.runs import RUN_BYTES, Run, concatenate, index_of, pack, splits_pair, starting_at, unpack
from agent.core.yjs.update import Update, encode_deletions, encode_runs, merge

SMALL_RUN_BYTES: Final = 2048
"""A smaller run is joined with its neighbours."""
PASSES_MAX: Final = 32
"""In the search for the runs whose needs are met. An update with a longer chain of unmet needs waits whole."""
_REPLACEMENT: Final = "\ufffd".encode()


class Applied(NamedTuple):
    change: Update
    """What was new to the document."""
    complete: bool
    """False if some of the update depends on edits that have not arrived."""


class Replica:
    def __init__(self) -> None:
        self.runs: dict[int, list[Run]] = {}
        self.deletions: dict[int, Ranges] = {}
        self.clocks: dict[int, int] = {}
        self.content_bytes = 0
        """Includes deleted content until it is collected."""
        self.nested = 0
        """Grows at least as much as the depth of the shared types."""
        self.splits = 0
        """Updates that split a surrogate pair."""
        self._block_bytes = 0
        self._deleted_ranges = 0
        self._waiting: list[Update] = []
        self._untidy: OrderedDict[Id, None] = OrderedDict()
        """The runs that have deleted content or blocks to join."""
        self._have_surrogates: set[int] = set()
        self._encoded_deletions: dict[int, bytes] = {}

    @property
    def size(self) -> int:
        """The approximate encoded size in bytes."""
        return self._block_bytes + 4 * self._deleted_ranges + 16 * len(self.clocks)

    def has_split_surrogates(self) -> bool:
        return self.splits > 0 or any(_REPLACEMENT in run.data for runs in self.runs.values() for run in runs)

    def loses_content_to(self, update: Update) -> bool:
        """Whether the update deletes something that is not deleted yet."""
        return any(
            ranges.extend(ranges.within(self.deletions.get(client) or ranges.empty(), deleted[0], deleted[-1]), deleted)
            for client, deleted in update.deletions.items()
        )

    # -- reading

    def state_vector(self) -> bytes:
        return uints(len(self.clocks)) + b"".join([uints(*item) for item in self.clocks.items()])

    def diff(self, clocks: Mapping[int, int]) -> list[bytes]:
        """The update that a peer with this state vector needs, in pieces that share the replica's memory."""
        missing = {}
        for client, runs in self.runs.items():
            if (clock := clocks.get(client, 0)) < self.clocks[client]:
                missing[client] = list(starting_at(client, runs[index_of(runs, clock) :], clock))
        for client in self.deletions.keys() - self._encoded_deletions.keys():
            self._encoded_deletions[client] = encode_deletions(client, self.deletions[client])
        return [*encode_runs(missing), uints(len(self.deletions)), *self._encoded_deletions.values()]

    def applied(self) -> Update:
        """A copy that shares the runs, and that another thread may read."""
        return merge([Update(self.runs, self.deletions)])

    def snapshot(self) -> Update:
        """Includes the updates that wait for others."""
        return merge([Update(self.runs, self.deletions), *self._waiting])

    # -- applying

    def apply(self, update: Update, *, keep: bool = False) -> Applied:
        """Apply as much of the update as causality allows. With `keep`, the rest follows once its dependencies have arrived."""
        if self._append_typed(update):
            return Applied(update, True)
        change = self._integrate(update, [update])
        if keep and not self._has(update):
            self._waiting.append(update)
        if self._waiting and (change or keep):
            change = merge([change, self._integrate(merge([update, *self._waiting]), [update, *self._waiting])])
            self._waiting = [waiting for waiting in self._waiting if not self._has(waiting)]
        return Applied(change, self._has(update))

    def _append_typed(self, update: Update) -> bool:
        """The usual update: one client's next insertions, which split no surrogate pair."""
        if len(update.runs) != 1 or update.deletions or self._waiting or not self._have_surrogates.isdisjoint(update.cuts):
            return False
        ((client, runs),) = update.runs.items()
        if len(runs) != 1 or runs[0].clock != self.clocks.get(client, 0) or runs[0].surrogates:
            return False
        for other, clock in runs[0].needs:
            if clock >= self.clocks.get(other, 0):
                return False
        self._append(client, runs)
        return True

    def _has(self, update: Update) -> bool:
        return not (update.inserts_after(self.clocks) or update.deletes_after(self.clocks))

    def _integrate(self, update: Update, sources: list[Update]) -> Update:
        new = self._admissible(update)
        if self._have_surrogates or any(run.surrogates for runs in new.values() for run in runs):
            self._replace_split_surrogates(new, sources)
        for client, runs in new.items():
            self._append(client, runs)
        deletions = {client: self._delete(client, deleted) for client, deleted in update.deletions.items() if client in self.clocks}
        return Update(new, {client: deleted for client, deleted in deletions.items() if deleted})

    def _admissible(self, update: Update) -> dict[int, list[Run]]:
        """The new runs that follow what the replica has, and refer only to that or to each other."""
        new: dict[int, list[Run]] = defaultdict(list)
        ends: dict[int, int] = {}
        for client, runs in update.runs.items():
            ends[client] = self.clocks.get(client, 0)
            for run in starting_at(client, runs, ends[client]):
                if run.clock == ends[client]:
                    new[client].append(run)
                    ends[client] = run.end
        for _ in range(PASSES_MAX):
            is_closed = True
            for client, runs in new.items():
                for index, run in enumerate(runs):
                    if any(clock >= (ends.get(other) or self.clocks.get(other, 0)) for other, clock in run.needs):
                        del runs[index:]
                        ends[client], is_closed = run.clock, False
                        break
            if is_closed:
                return {client: runs for client, runs in new.items() if runs}
        return {}

    def _append(self, client: int, new: list[Run]) -> None:
        """A tidy run is not extended, or `collect` would parse it again."""
        runs = self.runs.setdefault(client, [])
        for run in new:
            self.nested += run.nested
            if runs and (client, runs[-1].clock) in self._untidy and len(runs[-1].data) + len(run.data) <= RUN_BYTES:
                runs[-1] = concatenate(runs[-1], run)
                self._count(client, run)
            else:
                self._replace(client, len(runs), 0, [run], is_untidy=run.is_loose or len(run.data) < SMALL_RUN_BYTES)
        self.clocks[client] = new[-1].end

    def _delete(self, client: int, deleted: Ranges) -> Ranges:
        known, runs = self.deletions.get(client) or ranges.empty(), self.runs[client]
        before = len(known)
        new = ranges.extend(known, ranges.within(deleted, 0, self.clocks[client]))
        if new:
            self.deletions[client] = known
            self._encoded_deletions.pop(client, None)
            self._deleted_ranges += (len(known) - before) // 2
            for run in runs[index_of(runs, new[0]) : index_of(runs, new[-1] - 1) + 1]:
                if (client, run.clock) in self._untidy:
                    continue
                if ranges.within(new, run.clock, run.end) and ranges.total(ranges.within(known, run.clock, run.end)) > run.tombstones:
                    self._untidy[client, run.clock] = None
        return new

    def _replace(self, client: int, index: int, count: int, new: Sequence[Run], *, is_untidy: bool = False) -> None:
        runs = self.runs[client]
        for run in runs[index : index + count]:
            self._untidy.pop((client, run.clock), None)
            self._block_bytes -= len(run.data)
            self.content_bytes -= run.content_bytes
        for run in new:
            self._count(client, run)
            if is_untidy:
                self._untidy[client, run.clock] = None
        runs[index : index + count] = [run._replace(needs=()) if run.needs else run for run in new]

    def _count(self, client: int, run: Run) -> None:
        self._block_bytes += len(run.data)
        self.content_bytes += run.content_bytes
        if run.surrogates:
            self._have_surrogates.add(client)

    def _replace_split_surrogates(self, new: dict[int, list[Run]], sources: list[Update]) -> None:
        """Yjs replaces a pair with two U+FFFD when an edit splits it. pycrdt cannot, so it must receive them already replaced."""
        cuts: dict[int, list[int]] = defaultdict(list)
        for source in sources:
            for client, clocks in (*source.cuts.items(), *source.deletions.items()):
                if client in self._have_surrogates or any(run.surrogates for run in new.get(client, ())):
                    cuts[client] += clocks
        for client, unordered in cuts.items():
            unordered.sort()
            for index, pieces in _split_pairs(client, new.get(client, []), unordered):
                new[client][index : index + 1] = pieces
            for index, pieces in _split_pairs(client, self.runs.get(client, []), unordered):
                self._replace(client, index, 1, pieces, is_untidy=True)
                self.splits += 1

    # -- garbage collection

    @property
    def untidy_runs(self) -> int:
        return len(self._untidy)

    def collect(self) -> bool:
        """Tidy one run, which takes a few milliseconds. Returns False if there was none."""
        if not self._untidy:
            return False
        client, clock = next(iter(self._untidy))
        runs = self.runs[client]
        index = index_of(runs, clock)
        deleted = ranges.within(self.deletions.get(client) or ranges.empty(), clock, runs[index].end)
        blocks = (
            without_content(block) if ranges.contains(deleted, block.clock) else block for block in unpack(client, runs[index], deleted)
        )
        tidied = pack(client, joined(client, blocks))
        self._replace(client, index, 1, tidied)
        for first in (index + len(tidied) - 1, index - 1):
            if 0 <= first < len(runs) - 1 and len(runs[first].data) + len(runs[first + 1].data) <= RUN_BYTES // 2:
                is_untidy = any((client, run.clock) in self._untidy for run in runs[first : first + 2])
                self._replace(client, first, 2, [concatenate(runs[first], runs[first + 1])], is_untidy=is_untidy)
        return True


def _split_pairs(client: int, runs: list[Run], cuts: list[int]) -> list[tuple[int, list[Run]]]:
    """The runs in which these ascending clocks split a pair, from last to first, each with its replacement."""
    found, position = [], 0
    while runs and position < len(cuts):
        index = max(index_of(runs, cuts[position]), 0)
        run, start = runs[index], position
        position = max(bisect_left(cuts, run.end, start), start + 1)
        if run.surrogates and (splitting := sorted({clock for clock in cuts[start:position] if splits_pair(run, clock)})):
            found.append((index, pack(client, unpack(client, run, splitting))))
    return found[::-1]


def load(updates: Iterable[Update]) -> Replica:
    replica = Replica()
    for update in updates:
        replica.apply(update, keep=True)
    return replica
