"""Brings the index of one document up to date for a search. See `log_index`. All calls block."""

from typing import Final, NamedTuple

from agent.core.clocks.vector import merge
from agent.documents.crdt.entries import Entry, EntryId
from agent.documents.interface import terms
from agent.documents.interface.jobs import DAMAGE, Replica, decode_entry
from agent.documents.interface.terms import Rows, Term
from agent.documents.keys import DocumentKey
from agent.documents.text_index import log_index, postings
from agent.documents.text_index.log_index import Manifest, Segment
from agent.documents.text_index.postings import Pages, ReadMessage, Searched, Wanted

SEGMENT_ENTRIES_MAX: Final = 2048
SEGMENT_BYTES_MAX: Final = 512 * 1024
STEP_BYTES: Final = 256 * 1024
"""About how much text is indexed between two commits."""
SEGMENT_COST_BYTES: Final = 64 * 1024
"""What a segment counts towards a step besides its text."""
READ_ROWS: Final = 64
STORE_ROWS: Final = 128
STORE_BYTES: Final = 48 * 1024
"""How much of a segment one job of the storage thread writes. PostgreSQL takes long to compress the pages of frequent words."""
_START: Final[EntryId] = ("", 0, 0)


class Log(NamedTuple):
    """As it was when the search began."""

    key: DocumentKey
    version: dict[str, int]
    messages: int
    read_message: ReadMessage


class Run(NamedTuple):
    """Consecutive entries of one origin."""

    entries: list[Entry]
    size: int
    is_last: bool = False
    """No entry follows it."""

    @property
    def is_full(self) -> bool:
        return len(self.entries) >= SEGMENT_ENTRIES_MAX or self.size >= SEGMENT_BYTES_MAX


def _read_run(rows: Rows, key: DocumentKey, after: EntryId, before: EntryId | None) -> Run:
    """The first entries between two others, as many as fit a segment."""
    run = Run([], 0)
    limit = READ_ROWS if before is None else 1  # most gaps before a segment are empty
    while True:
        page = terms.entries_after(rows, key, after, limit)
        for data in page:
            entry = decode_entry(data)
            has_other_origin = bool(run.entries) and entry.id[0] != after[0]
            if run.is_full or has_other_origin or (before is not None and entry.id >= before):
                return run
            run.entries.append(entry)
            run = Run(run.entries, run.size + len(data))
            after = entry.id
        if len(page) < limit:
            return run._replace(is_last=True)
        limit = READ_ROWS


def _take_some(pages: list[Term]) -> list[Term]:
    """Remove the first pages, as many as one job stores."""
    taken: list[Term] = []
    size = 0
    while pages and len(taken) < STORE_ROWS and size < STORE_BYTES:
        taken.append(pages.pop(0))
        size += len(taken[-1].data or b"")
    return taken


class Indexer:
    """One search's copy of a document's index. The search does not depend on storing it, so no write or full disk makes it fail."""

    def __init__(self, log: Log, stored: Manifest, found: dict[int, Pages], wanted: Wanted) -> None:
        self.key = log.key
        self._log = log
        self._wanted = wanted
        self._found = found
        """The rows that the search needs, by the segment's name."""
        self._stored: Manifest | None = stored
        """None once storing has failed."""
        self._segments = [segment for segment in stored.segments if segment.name in found]
        self._unstored_pages: dict[int, list[Term]] = {}
        self.remaining_pages: list[Term] = []
        """Those of the stored manifest that `store_more` has yet to write."""
        self._gap = 0
        """The gaps before this many segments have been indexed."""
        self._is_gapless = stored.version is not None and self._segments == stored.segments
        """No entry lies between two segments of one origin."""
        self._validations = 0
        self.damage: Exception | None = None
        """Why the search leaves this document out."""
        self.is_current = stored.version == log.version and self._segments == stored.segments

    def searched(self) -> list[Searched]:
        return [Searched(self.key, segment, self._found[segment.name]) for segment in self._segments]

    def advance(self, rows: Rows) -> int:
        """Take one step towards `is_current`. Returns its cost in bytes."""
        if self._gap <= len(self._segments):
            try:
                return self._index_gap(rows)
            except DAMAGE as error:
                self.damage = error
                self._segments = []
                self._stored = None
                self.is_current = True
                return 0
        indexed = sum(segment.messages for segment in self._segments)
        if indexed == self._log.messages or self._validations == 2:
            self.is_current = True
        else:
            self._drop_replaced(rows)
        return 0

    def _drop_replaced(self, rows: Rows) -> None:
        """Drop the segments in which a message has been replaced. That is mostly a recent one, so the full segments come second."""
        are_full = bool(self._validations)
        self._validations += 1
        invalid = [one for one in self._segments if one.is_full == are_full and not log_index.is_valid(rows, self.key, one)]
        for segment in invalid:
            place = self._segments.index(segment)
            self._is_gapless &= not self._is_inside_origin(place + 1)
            self._segments.remove(segment)
            self._gap = 0

    def _is_inside_origin(self, gap: int) -> bool:
        return 0 < gap < len(self._segments) and self._segments[gap - 1].origin == self._segments[gap].origin

    def _run_between(self, rows: Rows, start: int, end: int) -> Run:
        """The entries that follow the first `start` segments, and precede the segment at `end`."""
        after = self._segments[start - 1].last if start else _START
        before = self._segments[end].first if end < len(self._segments) else None
        return _read_run(rows, self.key, after, before)

    def _index_gap(self, rows: Rows) -> int:
        end = self._gap
        run = Run([], 0) if self._is_gapless and self._is_inside_origin(end) else self._run_between(rows, end, end)
        if not run.entries:
            self._gap += 1
            return 0
        start = self._merge_start(run)
        if start < end:
            run = self._run_between(rows, start, end)
        built: list[Segment] = []
        if run.entries:
            segment, pages = postings.build(self.key, run.entries, read_message=self._log.read_message, is_full=run.is_full)
            self._found[segment.name] = postings.select(segment, pages, self._wanted)
            self._unstored_pages[segment.name] = pages
            built.append(segment)
        self._segments[start:end] = built
        self._gap = start + len(built)
        if run.is_last and self._gap == len(self._segments):
            self._gap += 1
        return run.size + SEGMENT_COST_BYTES

    def _merge_start(self, run: Run) -> int:
        """New entries absorb the small segments before them. Each message is then indexed a logarithmic number of times."""
        start = self._gap
        entries = len(run.entries)
        while start:
            earlier = self._segments[start - 1]
            if earlier.is_full or earlier.origin != run.entries[0].id[0] or earlier.entries > 2 * entries:
                break
            start -= 1
            entries += earlier.entries
        return start

    def store(self, replica: Replica) -> None:
        """Write the progress in the current batch, unless the stored index has changed meanwhile."""
        if self._stored is None or replica.database.is_full:
            self._stored = None
            return
        manifest = Manifest(list(self._segments), self._log.version if self.is_current else None)
        built = [segment for segment in manifest.segments if segment.name in self._unstored_pages]
        pages = [page for segment in built for page in self._unstored_pages[segment.name]]
        pages.sort(key=lambda page: page.key == postings.DIRECTORY)
        first_pages = _take_some(pages)
        is_stored = log_index.replace_manifest(replica, self.key, self._stored, manifest, built, first_pages)
        self._stored = manifest if is_stored else None
        self.remaining_pages = pages if is_stored else []

    def store_more(self, replica: Replica) -> None:
        """Write some of the `remaining_pages`, unless a deletion has changed the index."""
        if replica.database.is_full or log_index.read_manifests(replica, [self.key]) != [self._stored]:
            self._stored = None
            self.remaining_pages = []
        terms.exchange(replica, self.key, [], _take_some(self.remaining_pages))

    def end_step(self, *, is_committed: bool) -> None:
        self._unstored_pages.clear()
        self.remaining_pages = []
        if not is_committed:
            self._stored = None


class Loaded(NamedTuple):
    current: list[Searched]
    outdated: dict[DocumentKey, Manifest]
    pages: dict[int, Pages]
    version: dict[str, int]


def load(rows: Rows, keys: list[DocumentKey], wanted: Wanted) -> Loaded:
    """Read the stored indexes, without loading the documents."""
    versions = terms.versions(rows, keys[0].collection, [key.id for key in keys])
    manifests = log_index.read_manifests(rows, keys)
    pages = postings.read(rows, (segment for manifest in manifests for segment in manifest.segments), wanted)
    loaded = Loaded([], {}, pages, merge(*versions.values()))
    for key, manifest in zip(keys, manifests, strict=True):
        found = [Searched(key, segment, pages[segment.name]) for segment in manifest.segments if segment.name in pages]
        if manifest.version == versions.get(key.id) and len(found) == len(manifest.segments):
            loaded.current.extend(found)
        else:
            loaded.outdated[key] = manifest
    return loaded


def step(rows: Rows, indexers: list[Indexer]) -> list[Indexer]:
    """Do a bounded amount of work on some of the indexers, in their order. Returns those."""
    cost = 0
    for count, indexer in enumerate(indexers, 1):
        while not indexer.is_current and cost < STEP_BYTES:
            cost += indexer.advance(rows)
        if cost >= STEP_BYTES:
            return indexers[:count]
    return indexers
