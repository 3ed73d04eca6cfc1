"""A cache fill: one upstream response, stored and shared with the requests waiting for it (`agent.proxy.cache.flight`).

An uncacheable response goes to the first client only. The others then send their own requests (`agent.proxy.cache.flight`).
"""

from typing import Final

from agent.cache.http import cache_status
from agent.cache.http.credentials import CREDENTIALS, credentials_of, is_personal
from agent.cache.http.entry import Entry
from agent.cache.http.miss_reasons import CREDENTIALS_DIFFER, NO_ROOM, TOO_LARGE
from agent.cache.http.partial_content import completed, completes
from agent.cache.http.rules import HIT, evaluate, may_serve_stale_on_error
from agent.cache.http.storability import Storage, make_entry, unshared_fields, why_never_fresh
from agent.cache.http.validation import fields_for_requester, merge_304
from agent.core.http.fields import CONDITIONAL, SET_COOKIE, Field
from agent.core.http.head import LENGTH, NO_BODY, ResponseHead
from agent.core.http.parse_cache import digest_if_long
from agent.proxy.cache.effects import note_pass, personal_mark, predicts_uncacheable, storage_of
from agent.proxy.cache.flight import DONE, PASSING, STREAMING, WAITING, Flight
from agent.proxy.cache.serve import serve_entry
from agent.proxy.exchange import Exchange
from agent.proxy.sink import Failure
from agent.proxy.telemetry import counters

JOIN_MAX: Final = 65_536
"""Bodies up to this size are stored as one chunk."""
PIECES_MAX: Final = 16_384
"""Bodies with more chunks are not cached: each chunk is an object, and some origins send only a few bytes per chunk."""


class Fill(Flight):
    """Receives an upstream response, stores it and serves the waiting readers."""

    # -- ResponseSink

    def on_informational(self, head: ResponseHead) -> None:
        if self.leader is not None:
            self.leader.on_informational(head)

    def on_response(self, head: ResponseHead) -> None:
        now = self.path.wall()
        part = self.part
        if part is not None:
            self.part = None
            if head.status == 206 or head.status == 416:
                self._on_remainder(part, head, now)
                return
        stale = self.stale
        if stale is not None:
            if head.status == 304:
                self._on_validated(stale, head, now)
                return
            if head.status >= 500:
                self.unshared = [field for field in head.fields if field.flags & SET_COOKIE]
                if self._serve_stale(stale, now, head.status, answered=True):
                    return
        self._store_or_pass_on(head, stale, now, head.status)

    def _store_or_pass_on(self, head: ResponseHead, replaced: Entry | None, now: float, upstream_status: int) -> None:
        decision = storage_of(self.path, self.policy, self.head, head, now)
        if self.leader is not None:
            self.leader.note_storage(decision)
        if decision.store:
            self._start_readers(self._begin(head, decision, now), now, upstream_status)
        else:
            self._pass_on(head, replaced, now, decision.rule)

    def _begin(self, head: ResponseHead, decision: Storage, now: float) -> Entry:
        policy = self.policy
        entry = make_entry(self.key, policy.cluster.name, self.head, head, policy.cache, self.requested_at, now, decision)
        entry.request_started_at = self.request_started_at
        self.entry = entry
        may_get_304 = self.head.flags & CONDITIONAL != 0
        self.unshared = fields_for_requester(head) if may_get_304 else unshared_fields(head, decision, policy.cache)
        self.length = head.content_length if head.body == LENGTH else 0 if head.body == NO_BODY else -1
        self.miss_reason = why_never_fresh(entry)
        store = self.path.store
        if self.length > store.object_bytes_max:
            self._stop_storing(TOO_LARGE)
        # Only its end shows whether a body of unknown length fits, and whether a personal copy is admitted.
        fits = 0 <= self.length <= min(store.filling_max - store.filling, store.size_bytes // 2)
        self.will_store = self.storing and fits and not is_personal(entry.vary, entry.variant) and not self._purged()
        return entry

    def _stop_storing(self, reason: str) -> None:
        self.storing = False
        self._note_not_stored(reason)
        self._close_to_readers()
        self._lost(unshared=True)

    def _note_not_stored(self, reason: str) -> None:
        """Correct the readers' records for a response that the rules allow to store."""
        self.miss_reason = reason
        storage = Storage(store=False, rule=reason, section="")
        for reader in self.readers:
            record = reader.record
            if record is not None and record.storage is not None:
                storage.kept_apart_by = record.storage.kept_apart_by
            reader.note_storage(storage)

    def on_found(self, entry: Entry, where: bytes) -> bool:
        """Complete the fill with a hit from a peer or tier. Returns False if the key was purged or the fill is no longer waiting."""
        if self.state != WAITING or self._purged():
            return False
        now = self.path.wall()
        is_stored = self.path.store.put(entry)
        self.state = DONE
        self._close_to_readers()
        value = cache_status.shared(entry, now, where, self.fwd, is_stored)
        leader, self.leader = self.leader, None
        readers, self.readers = self.readers, []
        mismatched = []
        for reader in readers:
            if not self._selects(reader, entry) or evaluate(entry, reader.head, now).kind != HIT:
                mismatched.append(reader)
            else:
                reader.source = None
                reader.outcome = counters.SHARED
                serve_entry(reader, entry, now, value if reader is leader else cache_status.collapsed(value))
        if mismatched:
            self._release_mismatched(mismatched, entry)
        return True

    def _on_remainder(self, part: Entry, head: ResponseHead, now: float) -> None:
        """Combine a stored partial response with its remainder (RFC 9111 section 3.4)."""
        if not completes(part, head):
            self._refetch_without(part)
            return
        if part.first > 0:
            self.tail = part.body
        self._store_or_pass_on(completed(part, head), part, now, head.status)
        if part.first == 0:
            for piece in part.body:
                self.on_body(piece)

    def _refetch_without(self, part: Entry) -> None:
        """Recover from an origin that broke the rules of If-Range, whose response can answer no client."""
        self.path.store.remove(part)
        forward = self.forward
        self.forward = None
        if forward is not None:
            forward.cancel()
        self.fwd = b"uri-miss"
        self.leaver.refetch(self)

    def _on_validated(self, stale: Entry, head: ResponseHead, now: float) -> None:
        merged = merge_304(stale, head, self.head, self.policy.cache, self.requested_at, now)
        if merged is None:
            self._serve_once(stale, head, now)
            return
        merged.request_started_at = self.request_started_at
        self.miss_reason = why_never_fresh(merged)
        is_stored = False
        if self._purged():
            self.path.store.remove(stale)
            self._note_not_stored("purged")
            self._lost(unshared=False)
        else:
            is_stored = self._store(merged)
        self.state = DONE
        self._close_to_readers()
        readers, self.readers = self.readers, []
        mismatched = []
        for reader in readers:
            if reader is not self.leader and not self._selects(reader, merged):
                mismatched.append(reader)
                continue
            reader.source = None
            reader.outcome = counters.REVALIDATED
            is_leader = reader is self.leader
            value = self._cache_status(reader, b"stale", 304, stored=is_stored, collapsed=not is_leader)
            serve_entry(reader, merged, now, value, fields_for_requester(head) if is_leader else None)
        if mismatched:
            self._release_mismatched(mismatched, merged)

    def _serve_once(self, stale: Entry, head: ResponseHead, now: float) -> None:
        """Give the leader the stored body with the fields of a 304 that forbids storing, and release the other readers."""
        self.path.store.remove(stale)
        self._note_not_stored("not-storable-304")
        self.state = DONE
        self._close_to_readers()
        self._lost(unshared=True)
        leader = self.leader
        others = [reader for reader in self.readers if reader is not leader]
        self.readers = []
        if leader is not None:
            leader.source = None
            leader.outcome = counters.REVALIDATED
            stale.age_base = now
            value = self._cache_status(leader, b"stale", 304, stored=False, collapsed=False)
            serve_entry(leader, stale, now, value, fields_for_requester(head))
        if others:
            self._release(others)

    def _store(self, entry: Entry) -> bool:
        """Store and publish an entry, and return whether it was stored. A personal copy that is not worth storing goes nowhere."""
        is_stored = self.path.store.put(entry)
        if not is_stored:
            self._note_not_stored(CREDENTIALS_DIFFER if entry.is_personal else NO_ROOM)
        if is_stored or not entry.is_personal:
            self._kept(entry)
        else:
            note_pass(self.path.hit_for_pass, personal_mark(self.key), self.path.wall(), 200)
            self._lost(unshared=True)
        return is_stored

    def _serve_stale(self, stale: Entry, now: float, status: int, *, answered: bool) -> bool:
        """Serve the stale entry to each reader that accepts it. Returns True if no reader is left to receive the error."""
        served = [reader for reader in self.readers if may_serve_stale_on_error(stale, reader.head, now, answered)]
        for reader in served:
            self.readers.remove(reader)
            reader.source = None
            reader.outcome = counters.STALE
            self.policy.counters.stale_served += 1
            serve_entry(reader, stale, now, cache_status.stale(stale, now, status), self.unshared if reader is self.leader else None)
        if self.leader in served:
            self.leader = self._reader_with_same_credentials()
        if self.readers:
            return False
        self._lost(unshared=True)
        self._cancel()
        return True

    def _reader_with_same_credentials(self) -> Exchange | None:
        """Return a reader that may receive an unshareable response in the leader's place."""
        credentials = credentials_of(self.head, self.policy.cache)
        return next((reader for reader in self.readers if credentials_of(reader.head, self.policy.cache) == credentials), None)

    def _release_mismatched(self, readers: list[Exchange], entry: Entry) -> None:
        """Release readers that select another variant.

        Until a URL's first response, nothing showed that credentials matter. Readers with equal ones can still share a fill.
        """
        if self.flight == self.key and CREDENTIALS in entry.vary:
            for reader in readers:
                self.leaver.regroup(reader, entry.vary)
        else:
            self._release(readers)

    def _start_readers(self, entry: Entry, now: float, status: int) -> None:
        self.state = STREAMING
        self.upstream_status = status
        mismatched = []
        for reader in list(self.readers):
            if reader is not self.leader and not self._selects(reader, entry):
                mismatched.append(reader)
            elif not reader.over:
                self._start(reader, entry, collapsed=reader is not self.leader)
        for waiter in mismatched:
            self.readers.remove(waiter)
        if mismatched:
            self._release_mismatched(mismatched, entry)

    def _pass_on(self, head: ResponseHead, stale: Entry | None, now: float, rule: str) -> None:
        """Send a response that `rule` made uncacheable to the leader only, and release the other readers."""
        if stale is not None and head.status < 500:
            self.path.store.remove(stale)
        self.state = PASSING
        self._close_to_readers()
        self._lost(unshared=True)
        if predicts_uncacheable(head.status, rule):
            note_pass(self.path.hit_for_pass, self.flight, now, head.status)
        leader = self.leader
        others = [reader for reader in self.readers if reader is not leader]
        self.readers = [leader] if leader is not None else []
        if leader is not None:
            leader.outcome = counters.MISS
            leader.cache_status = self._cache_status(leader, self.fwd, head.status, stored=False, collapsed=False)
            leader.upstream = self.forward.upstream if self.forward is not None else ""
            leader.send_response(head)
        else:
            self._cancel()
        if others:
            self._release(others)

    def on_body(self, piece: bytes) -> None:
        if self.state == PASSING:
            leader = self.leader
            if leader is not None:
                leader.send_piece(piece)
                if leader.connection.must_pause_upstream(len(piece)) and self.forward is not None:
                    self.forward.pause()
            return
        entry = self.entry
        if entry is None or self.state != STREAMING:
            return
        self.total += len(piece)
        entry.body.append(piece)
        if self.storing:
            store = self.path.store
            self._charge(self.held + len(piece))
            if self.total > store.object_bytes_max:
                self._stop_storing(TOO_LARGE)
            elif store.filling > store.filling_max:
                self._stop_storing(NO_ROOM)
            elif len(entry.body) > PIECES_MAX:
                self._stop_storing("too-many-chunks")
        for reader in list(self.readers):
            if not reader.connection.writing_paused:
                self._advance(reader, entry)
        if not self.storing:
            self._pace()

    def on_flush(self) -> None:
        for reader in list(self.readers):
            reader.on_flush()

    def on_end(self, trailers: list[Field]) -> None:
        if self.state == PASSING:
            self.state = DONE
            self.forward = None
            leader = self.leader
            if leader is not None:
                self.leader = None
                leader.source = None
                for piece in self.tail:
                    leader.send_piece(piece)
                leader.send_end(trailers)
            return
        if self.state == DONE:  # a revalidation, whose readers were already served
            self.forward = None
            self.leader = None
        if self.state != STREAMING:
            return
        entry = self.entry
        assert entry is not None
        for piece in self.tail:
            self.total += len(piece)
            entry.body.append(piece)
        self._finish()
        entry.length = self.total
        if self.storing and not self._purged():
            self.path.hit_for_pass.pop(digest_if_long(self.flight), None)
            store = self.path.store
            if self._store(entry):
                self.policy.counters.stored += 1
            part = store.find_part(self.key, self.head, self.policy.cache) if store.parts else None
            if part is not None:
                store.remove(part)
        else:
            if self.storing:
                self._note_not_stored("purged")
            self._lost(unshared=False)
        for reader in list(self.readers):
            if not reader.over and not reader.connection.writing_paused:
                self._advance(reader, entry)
        if self.storing and self.total <= JOIN_MAX and len(entry.body) > 1 and not self.readers:
            entry.body = [b"".join(entry.body)]

    def on_abort(self, failure: Failure) -> None:
        self.policy.counters.fills_failed += 1
        if self.storing and self.state == STREAMING:
            self._note_not_stored("incomplete")
        self._lost(unshared=False)
        self._finish()
        readers, self.readers = self.readers, []
        self.entry = None
        for reader in readers:
            reader.source = None
            reader.on_abort(failure)

    def on_failed(self, failure: Failure) -> None:
        self.policy.counters.fills_failed += 1
        self._lost(unshared=True)
        stale = self.stale
        if stale is not None and self._serve_stale(stale, self.path.wall(), failure.status, answered=False):
            return
        self._finish()
        readers, self.readers = self.readers, []
        for reader in readers:
            reader.source = None
            reader.cache_status = self._cache_status(reader, self.fwd, failure.status, stored=False, collapsed=False)
            reader.fail(failure)
