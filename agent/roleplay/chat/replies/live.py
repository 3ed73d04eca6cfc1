"""Holds the replies that are being streamed, at the owner of their conversation's partition.

A reply is a message, or an alternative, with the status `streaming`. Its tokens stay in memory, where readers wait for them. Every few
seconds a checkpoint stores the text so far and extends the reply's lease, `streaming_until`. If the writer falls silent, the owner stores
the reply as interrupted. If the owner dies too, the lease runs out, and readers report the same without a write.

The stored message decides when a reply ends, so a stop, an edit, a deletion or an erasure in any region reaches the writer by replication.
The owner in another replica keeps a copy while it has readers: it asks for tokens by broadcast, each second and from the length that it
has, so a lost broadcast only delays them.

Tokens that nobody reads need not travel. A writer's request may offer to wait, and the owner then holds its response until it wants the
text: for a reader, a stop or a checkpoint. The writer, which has one request in flight, meanwhile gathers its tokens for the next.

Tokens need no storage, so they flow during an outage. They pause only while a reply's end is being stored, which must include all that
readers have received, and between a commit that may have deleted the reply and the read that finds out.
"""

import asyncio
import time
import traceback
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager, suppress
from copy import copy
from functools import partial
from typing import Final, NamedTuple

import msgspec
from msgspec import Raw, Struct

from agent.documents.crdt.document import Document
from agent.documents.crdt.editor import Editor
from agent.documents.crdt.entries import Entry
from agent.documents.crdt.partial import Selection
from agent.documents.interface.changes import Broadcasts
from agent.documents.interface.jobs import Write
from agent.documents.interface.service import Changed, DocumentService, Edit, NotOwnerError, State, Versioned
from agent.documents.keys import DocumentKey
from agent.roleplay.chat.conversations import conversation_model as conversation
from agent.roleplay.chat.conversations.conversation_model import MESSAGES
from agent.roleplay.chat.conversations.stored_message import CHECKPOINT_S, SILENCE_S, STREAMING, Alternative, merge_versions
from agent.roleplay.chat.personas.model import COLLECTION, CONTENT_LENGTH_MAX, MESSAGE_LENGTH_MAX, Part, ReplyTokens
from agent.roleplay.chat.replies import reply_model
from agent.roleplay.chat.replies.reply_model import Output
from agent.runtime.api.errors import NO, UNKNOWN, ApiError
from agent.runtime.task_set import TaskSet

TICK_S: Final = 1.0
INTEREST_S: Final = 5.0
"""How long a reader, or another replica's request for tokens, counts as present."""
CATCH_UP_S: Final = 1.0
"""How long a writer may take to send the tokens that it has gathered. After that, the reply goes on with the text that the owner has."""
CROWD: Final = 24
"""With replies streaming into this many conversations, the writes that can wait share commits."""
OUTAGE_S: Final = 600.0
"""How long after its writer's last request a reply waits in memory for storage to return."""
Change = Callable[..., Alternative]
"""Makes the next stored version from the current one and the `output`."""
NewestMessage = Callable[[DocumentKey], Versioned[Entry] | None]
"""Returns a conversation's last message if that needs no read."""


class ReplyKey(NamedTuple):
    document: DocumentKey
    message: str
    alternative: str
    """The message's own ID for its first version."""

    @property
    def topic(self) -> str:
        """The name of its broadcasts. It lies in the document's partition, but concerns none of the document's watchers."""
        return f"{self.document.id}/\x00{self.message}/\x00{self.alternative}"

    def selection(self) -> Selection:
        return Selection().add(MESSAGES, keys=[self.message], newest=1)


class Stored(NamedTuple):
    """A reply as the conversation holds it."""

    author: str
    version: Alternative
    entries: list[Entry]
    is_selected: bool

    @property
    def message(self) -> Raw:
        return conversation.render(self.entries)


class Tokens(Struct, frozen=True, array_like=True):
    """A broadcast. Without text, it asks the writer's replica for what follows the offset."""

    offset: int
    text: str | None = None
    parts_offset: int = 0
    parts: bytes = b"[]"
    """Pieces, as JSON."""
    run: int = 0


_decode_tokens = msgspec.msgpack.Decoder(Tokens).decode


def _find(document: Document, key: ReplyKey) -> Stored | None:
    return _stored_in(document.find_event(MESSAGES, key.message), key)


def _stored_in(entries: list[Entry], key: ReplyKey) -> Stored | None:
    if not entries:
        return None
    message = merge_versions(entries)
    version = message.version(key.alternative or message.selected_id)
    if version is None:
        return None
    return Stored(message.author, version, list(entries), is_selected=version.id == message.selected_id)


class Hold:
    """A writer gathers its tokens until its request is answered, and then sends them in the next."""

    is_released = False


class Reply:
    """A streaming reply in the owner's memory, with its writer's and readers' state. Times are those of the event loop."""

    def __init__(self, key: ReplyKey, stored: Stored) -> None:
        self.key = key
        self.output = Output.of(stored.version)
        self.ends_in_flight = 0
        self.unstored_end: Change | None = None
        """An end whose write has failed, but may have been committed. The reply's task repeats it."""
        self.stored = stored
        self.is_in_doubt = False
        """A commit may have deleted it or changed the selection, and it has not been read since."""
        self.is_deleted = False
        self.has_moved = False
        """This agent no longer keeps it up to date, usually because the partition has another owner."""
        self.is_leaving_cell = False
        """A move has taken its text, so further tokens must go through the route that finds its cell."""
        self.written_at: float | None = None
        """None while the writer has not used this agent."""
        self.checkpoint_at = 0.0
        self.alive_until = 0.0
        """Until then an expired lease means nothing: tokens arrive from another replica, or an outage may have kept the writer out."""
        self.readers: set[Callable[[], None]] = set()
        """Each is called when the output has grown, or the reply may have ended. It must only schedule its work."""
        self.read_until = 0.0
        self.broadcast_until = 0.0
        self.watchers = 0
        """The readers that want its tokens, and not only its end."""
        self.watched_until = 0.0
        self.hold: Hold | None = None
        """While it is set, the writer may have more than `output`."""
        self.has_only_checkpoint = True
        """Neither the writer nor its replica has sent its text yet, and nobody has waited for that in vain."""

    @property
    def is_streaming(self) -> bool:
        return self.stored.version.status == STREAMING and not self.is_deleted

    @property
    def is_abandoned(self) -> bool:
        """Whether the writer is elsewhere, and its lease has run out."""
        if self.written_at is not None or not self.stored.version.has_expired(time.time()):
            return False
        return asyncio.get_running_loop().time() >= self.alive_until

    @property
    def is_ending(self) -> bool:
        """Whether its end is being stored. It takes no tokens meanwhile, since readers would get more than the end has."""
        return self.is_streaming and (self.ends_in_flight > 0 or self.unstored_end is not None)

    @property
    def run(self) -> int:
        return self.stored.version.run_number

    def extend(self, offset: int, text: str, parts_offset: int, pieces: list[Part]) -> bool:
        """Add text and parts, and wake the readers. Returns whether any of it was new."""
        before = self.output.lengths
        self.output.extend_text(offset, text)
        self.output.extend_parts(parts_offset, pieces)
        has_grown = self.output.lengths != before
        if has_grown:
            self.wake()
        return has_grown

    def on_stored(self, stored: Stored | None) -> None:
        if stored is None or stored.version.time != self.stored.version.time:
            self.is_deleted = True
            self.output = Output("", [])
            self.wake()
            return
        version = stored.version
        if version.run_number != self.run:
            self.output = Output.of(version)
            self.written_at = self.unstored_end = self.hold = None
        self.stored = stored
        if not self.is_streaming:
            self.wake()
        elif self.extend(0, str(version.content), 0, version.parts or []):
            self.written_at = None  # the writer uses another replica, so its silence here means nothing

    def is_unaffected_by(self, edits: list[Edit] | None) -> bool:
        """Whether these edits of its conversation certainly neither delete, select nor deselect it."""
        if edits is None or any(self.key.message in edit.removed_events for edit in edits):
            return False
        for entry in (entry for edit in edits for entry in edit.added if entry.key == self.key.message):
            message = merge_versions([entry])
            version = message.version(self.key.alternative)
            if version is None or version.time != self.stored.version.time:
                return False
            if self.stored.is_selected != (message.selected_id == version.id):
                return False
        return True

    @contextmanager
    def ending(self, change: Change) -> Iterator[None]:
        """Surrounds the write of an end and the read of its result. Unless the write is refused, the reply takes no more tokens."""
        run = self.run
        is_settled = False
        self.ends_in_flight += 1
        try:
            yield
            is_settled = True
        except ApiError as error:
            is_settled = error.status < 429
            if not is_settled:
                error.applied = UNKNOWN
            raise
        finally:
            self.ends_in_flight -= 1
            if not is_settled and run == self.run:
                self.unstored_end = self.unstored_end or change
            elif self.unstored_end is change:
                self.unstored_end = None
            self.wake()

    def edit(self, change: Change) -> Callable[[Editor], None]:
        """An edit that applies `change` to the stored version and the output so far."""
        with_output = partial(change, output=copy(self.output))
        return partial(reply_model.update, message_id=self.key.message, written=self.stored.version, change=with_output, now=time.time())

    def as_write(self, change: Change, *, can_wait: bool = False) -> Write:
        return Write(self.edit(change), selection=self.key.selection(), unlimited=True, can_wait=can_wait)

    def on_caught_up(self) -> None:
        if self.has_only_checkpoint:
            self.has_only_checkpoint = False
            self.wake()

    def release_writer(self) -> None:
        if self.hold is not None and not self.hold.is_released:
            self.hold.is_released = True
            self.wake()

    def wake(self) -> None:
        for reader in self.readers:
            reader()


class Replies:
    """Keeps the streaming replies of this agent's partitions in memory, and runs a task for each that stores its checkpoints."""

    def __init__(self, service: DocumentService, broadcasts: Broadcasts, newest: NewestMessage = lambda _: None) -> None:
        self._newest = newest
        self._service = service
        self._broadcasts = broadcasts
        self._loop = asyncio.get_running_loop()
        self._replies: dict[DocumentKey, dict[ReplyKey, Reply]] = {}
        self._timers: dict[Reply, asyncio.Handle] = {}
        self._tasks = TaskSet()
        service.change_listeners.append(self._on_commit)
        service.is_crowded = lambda: len(self._replies) >= CROWD
        service.writes_before_move = self._last_checkpoints

    def get(self, key: ReplyKey) -> Reply | None:
        """The reply, if it can be served without a read. An empty `alternative` stands for the selected one."""
        replies = self._replies.get(key.document)
        if replies is None:
            return None
        if key.alternative:
            reply = replies.get(key)
        else:
            reply = next((one for one in replies.values() if one.key.message == key.message and one.stored.is_selected), None)
        return None if reply is None or reply.is_in_doubt else reply

    async def load(self, key: ReplyKey) -> Versioned[Stored | None]:
        """An empty `alternative` stands for the selected one."""
        if (newest := self._newest(key.document)) and newest.value.key == key.message:
            return Versioned(_stored_in([newest.value], key), newest.version)
        return await self._service.inspect(key.document, partial(_find, key=key), key.selection())

    def open(self, key: ReplyKey, stored: Stored) -> Reply:
        """The reply in memory. One that is streaming stays there while it has a writer or readers."""
        key = key._replace(alternative=stored.version.id)
        reply = self._replies.get(key.document, {}).get(key)
        if reply is not None and reply.stored.version.time == stored.version.time:
            if stored.version.run_number > reply.run:
                reply.on_stored(stored)
            return reply
        reply = Reply(key, stored)
        if reply.is_streaming:
            reply.read_until = self._loop.time() + INTEREST_S
            self._allow_for_outage(reply)
            self._replies.setdefault(key.document, {})[key] = reply
            self._tasks.start(self._run(reply))
        return reply

    async def expect_tokens(self, key: ReplyKey) -> Stored | None:
        """The writer's silence counts from now, so the reply also ends if no token ever comes."""
        stored = (await self.load(key)).value
        if stored is not None:
            self.write(self.open(key, stored), ReplyTokens(0))
        return stored

    def write(self, reply: Reply, tokens: ReplyTokens) -> None:
        """Take tokens from the writer."""
        now = self._loop.time()
        lengths = reply.output.lengths if now < reply.broadcast_until else None
        if reply.written_at is None:
            lease_left = reply.stored.version.lease_left(time.time())
            reply.checkpoint_at = now + min(CHECKPOINT_S, lease_left - SILENCE_S)
        reply.written_at = now
        has_grown = reply.extend(tokens.offset, tokens.text, tokens.parts_offset, tokens.parts)
        reply.on_caught_up()
        if lengths is None:
            return
        if has_grown:
            self._send_from(reply, *lengths)
        else:
            self._send_heartbeat(reply)

    async def hold_writer(self, reply: Reply, wait_s: float) -> bool:
        """Keep a writer's request until its next tokens are wanted. Returns True at once if somebody watches. Raises NotOwnerError."""
        is_watched = reply.watchers > 0 or self._loop.time() < max(reply.watched_until, reply.broadcast_until)
        hold = reply.hold = None if is_watched else Hold()
        reply.wake()
        if hold is not None:
            await self._wait_until(reply, lambda: hold.is_released or reply.hold is not hold or not reply.is_streaming, wait_s)
        return is_watched

    async def catch_up(self, reply: Reply, timeout_s: float = CATCH_UP_S) -> None:
        """Fetch the tokens that the writer has gathered, or wait for those that its replica has been asked for. Raises NotOwnerError."""
        timeout_s = min(timeout_s, CATCH_UP_S)
        if reply.has_only_checkpoint and not reply.is_abandoned:
            await self._wait_until(reply, lambda: not (reply.has_only_checkpoint and reply.is_streaming), timeout_s)
            reply.on_caught_up()
            return
        if (hold := reply.hold) is None:
            return
        reply.release_writer()
        await self._wait_until(reply, lambda: reply.hold is not hold or not reply.is_streaming, timeout_s)
        if reply.hold is hold:  # the writer may be dead, so nobody else waits for it
            reply.hold = None

    @asynccontextmanager
    async def watching(self, reply: Reply, offset: int, timeout_s: float = CATCH_UP_S) -> AsyncIterator[None]:
        """Within it, the reply has all its text so far, and gets each further token. A reader beyond any text wants only the end."""
        if offset > MESSAGE_LENGTH_MAX:
            yield
            return
        reply.watchers += 1
        try:
            await self.catch_up(reply, timeout_s)
            yield
        finally:
            reply.watchers -= 1
            reply.watched_until = self._loop.time() + INTEREST_S

    async def wait(self, reply: Reply, offset: int, parts_offset: int | None, timeout_s: float) -> None:
        """Wait until the text or the parts are longer than their offsets, or the reply has ended. Raises NotOwnerError."""

        def has_news() -> bool:
            return len(reply.output.text) > offset or (parts_offset is not None and reply.output.parts_length > parts_offset)

        await self._wait_until(reply, lambda: has_news() or not reply.is_streaming or reply.is_abandoned, timeout_s)

    async def wait_for_end(self, reply: Reply, timeout_s: float) -> None:
        """Wait until the end that is being stored has been stored or refused. Raises ApiError or NotOwnerError."""
        await self._wait_until(reply, lambda: not reply.is_ending, timeout_s)
        if reply.is_ending:
            raise ApiError(503, "storage_unavailable", "the reply has ended, but document storage has not taken its end yet", NO)

    async def _wait_until(self, reply: Reply, condition: Callable[[], bool], timeout_s: float) -> None:
        changed = asyncio.Event()
        with self.reading(reply, changed.set), suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                while not condition():
                    if reply.has_moved:
                        raise NotOwnerError
                    changed.clear()
                    await changed.wait()

    @contextmanager
    def reading(self, reply: Reply, on_change: Callable[[], None]) -> Iterator[None]:
        """Keeps the reply in memory for a reader."""
        reply.readers.add(on_change)
        try:
            yield
        finally:
            reply.readers.discard(on_change)
            reply.read_until = self._loop.time() + INTEREST_S

    def stop(self) -> None:
        self._tasks.cancel()

    def _last_checkpoints(self, document: DocumentKey) -> list[Write]:
        """Return the writes that store all that readers have seen, which a stop in the next cell must keep."""
        change = partial(reply_model.checkpoint, now=time.time(), is_silent=False)
        replies = [one for one in self._replies.get(document, {}).values() if one.written_at is not None]
        for reply in replies:
            reply.is_leaving_cell = True
        return [reply.as_write(change) for reply in replies]

    def _on_commit(self, changed: Changed | None, before: State) -> None:
        if changed is None:
            state = self._service.state
            if state is before or state.down:  # only a failure has reopened the store
                return
            changed = dict.fromkeys(self._replies)
        for document in changed.keys() & self._replies.keys():
            for reply in self._replies[document].values():
                if not reply.is_unaffected_by(changed[document]):
                    reply.is_in_doubt = True

    # -- one reply's task

    def _tick(self, reply: Reply, task: asyncio.Task[None]) -> None:
        """End the task of a reply that is not needed. This is a timer, because the task may be waiting for a database that hangs."""
        if self._is_needed(reply):
            self._timers[reply] = self._loop.call_later(TICK_S, self._tick, reply, task)
            self._follow_writer(reply)
        else:
            task.cancel()

    async def _run(self, reply: Reply) -> None:
        task = asyncio.current_task()
        assert task is not None
        self._timers[reply] = self._loop.call_soon(self._tick, reply, task)
        unsubscribe = self._broadcasts.subscribe(COLLECTION, reply.key.topic, partial(self._on_broadcast, reply))
        try:
            while self._is_needed(reply):
                try:
                    await self._tend_until_changed(reply)
                except ApiError:  # tokens keep flowing while storage fails
                    reply.alive_until = self._loop.time() + SILENCE_S
                    await asyncio.sleep(TICK_S)
        except NotOwnerError:
            pass
        except Exception:
            self._service.log.error("documents_request_failed", text=traceback.format_exc())
        finally:
            self._timers.pop(reply).cancel()
            unsubscribe()
            self._forget(reply)

    def _forget(self, reply: Reply) -> None:
        replies = self._replies.get(reply.key.document, {})
        if replies.get(reply.key) is reply:
            del replies[reply.key]
            if not replies:
                del self._replies[reply.key.document]
        reply.has_moved = True
        reply.wake()

    def _is_needed(self, reply: Reply) -> bool:
        now = self._loop.time()
        has_writer = reply.written_at is not None and now < reply.written_at + OUTAGE_S
        has_readers = bool(reply.readers) or now < reply.read_until
        is_owned = self._service.serves(reply.key.document.partition)
        return reply.is_streaming and is_owned and (has_writer or has_readers)

    async def _tend_until_changed(self, reply: Reply) -> None:
        with self._service.watching(reply.key.document) as changed:
            reply.on_stored((await self.load(reply.key)).value)
            if not changed.is_set():
                reply.is_in_doubt = False
            while self._is_needed(reply) and not changed.is_set():
                await self._tend(reply)
                with suppress(TimeoutError):
                    async with asyncio.timeout(TICK_S):
                        await changed.wait()

    async def _tend(self, reply: Reply) -> None:
        now = self._loop.time()
        if reply.unstored_end is not None:
            await self._store_end(reply, reply.unstored_end)
        elif reply.written_at is not None and now >= reply.checkpoint_at:
            reply.checkpoint_at = now + CHECKPOINT_S
            await self.catch_up(reply)
            await self._checkpoint(reply)

    async def _checkpoint(self, reply: Reply) -> None:
        """Store the text so far. If the writer has fallen silent, that ends the reply."""
        if reply.written_at is None or not reply.is_streaming:
            return
        is_silent = self._loop.time() > max(reply.written_at + SILENCE_S, reply.alive_until)
        change = partial(reply_model.checkpoint, now=time.time(), is_silent=is_silent)
        store = self._store_end if is_silent else self._store
        await store(reply, change)

    async def _store(self, reply: Reply, change: Change) -> None:
        await self._service.write(reply.key.document, reply.as_write(change, can_wait=True))

    async def _store_end(self, reply: Reply, change: Change) -> None:
        with reply.ending(change):
            await self._store(reply, change)
            reply.on_stored((await self.load(reply.key)).value)

    def _allow_for_outage(self, reply: Reply) -> None:
        """The writer gets time to find this agent, and its checkpoints to arrive."""
        if self._service.health.has_failed_within(SILENCE_S):
            reply.alive_until = self._loop.time() + SILENCE_S

    # -- other replicas

    def _follow_writer(self, reply: Reply) -> None:
        """Ask for tokens, if the writer uses another replica."""
        if reply.written_at is not None:
            return
        if not self._service.health.works:
            self._allow_for_outage(reply)
        self._send(reply, Tokens(len(reply.output.text), parts_offset=reply.output.parts_length, run=reply.run))
        if reply.is_abandoned:
            reply.wake()

    def _send(self, reply: Reply, tokens: Tokens) -> None:
        self._broadcasts.send(COLLECTION, reply.key.topic, msgspec.msgpack.encode(tokens))

    def _send_heartbeat(self, reply: Reply) -> None:
        """Report the length of the text, and that the writer is alive. Checkpoints cannot show that in an outage."""
        if reply.written_at is not None and self._loop.time() < reply.written_at + SILENCE_S:
            self._send(reply, Tokens(len(reply.output.text), "", run=reply.run))

    def _send_from(self, reply: Reply, offset: int, parts_offset: int) -> None:
        """Parts that exceed a broadcast arrive with the next checkpoint."""
        text = reply.output.text
        for start in range(offset, len(text), CONTENT_LENGTH_MAX):
            self._send(reply, Tokens(start, text[start : start + CONTENT_LENGTH_MAX], run=reply.run))
        if pieces := reply.output.pieces_after(parts_offset):
            encoded = msgspec.json.encode(pieces)
            if len(encoded) <= CONTENT_LENGTH_MAX:
                self._send(reply, Tokens(0, "", parts_offset, encoded, reply.run))

    def _on_broadcast(self, reply: Reply, payload: bytes) -> None:
        tokens = _decode_tokens(payload)
        if not reply.is_streaming or tokens.run != reply.run:
            return
        if tokens.text is not None:
            reply.alive_until = self._loop.time() + SILENCE_S
            if not (reply.is_ending or reply.is_in_doubt):
                reply.extend(tokens.offset, tokens.text, tokens.parts_offset, msgspec.json.decode(tokens.parts))
                if tokens.offset <= len(reply.output.text):
                    reply.on_caught_up()
        elif reply.written_at is not None:
            self._tasks.start(self._serve_replica(reply, tokens))

    async def _serve_replica(self, reply: Reply, request: Tokens) -> None:
        """Send another replica all that it lacks, including what the writer has gathered. A new reader there waits for this."""
        with suppress(NotOwnerError):
            async with self.watching(reply, request.offset):
                if not reply.is_streaming or reply.run != request.run:
                    return
                reply.broadcast_until = self._loop.time() + INTEREST_S
                self._send_from(reply, request.offset, request.parts_offset)
                if request.offset >= len(reply.output.text):
                    self._send_heartbeat(reply)
