"""Streams a model's reply into a message, and shows its tokens to those who watch the conversation."""

import asyncio
import json
import time
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Mapping
from contextlib import AbstractContextManager, nullcontext, suppress
from dataclasses import dataclass, replace
from functools import partial
from typing import Any, Final, Self

from pilotfish.conversations import ConversationChange, Message
from pilotfish.errors import AgentUnreachable, Conflict, NotFound, OutcomeUnknown, SidecarError, TooLarge, Unavailable
from pilotfish.parts import Part, joined, last_pieces, length_of
from pilotfish.reply_reports import ReplyReports

HEARTBEAT_S: Final = 2.0
"""The agent interrupts a reply after 10 seconds without a request."""
HOLD_S: Final = 5.0
"""While nobody watches, the agent may hold a request this long. It responds when it wants the tokens that were written meanwhile."""
WATCHED_S: Final = 10.0
"""A reply that is watched offers no hold for this long, since an offer needs a request of its own."""
RETRY_S: Final = 0.2
PIECE_LENGTH_MAX: Final = 65_536
"""The agent's limit for the text in one request."""
IDLE_TIMEOUT_S: Final = 600.0
END_PATIENCE_S: Final = 60.0
"""How long the end of a reply is retried in an outage. The writer may have the only copy of its text."""
BYTES_PER_TOKEN: Final = 4
STREAMING: Final = "streaming"
_BEYOND_ANY_TEXT: Final = str(2**30)
_TRANSIENT: Final = (AgentUnreachable, OutcomeUnknown, Unavailable)
Page = dict[str, Any]


def _first_batch(pieces: list[Part]) -> list[Part]:
    """As many as fit one request."""
    batch: list[Part] = []
    size = 0
    for piece in pieces:
        size += len(json.dumps(piece))
        if batch and size > PIECE_LENGTH_MAX:
            break
        if len(piece.get("text", "")) > PIECE_LENGTH_MAX:
            return [{**piece, "text": piece["text"][:PIECE_LENGTH_MAX]}]
        batch.append(piece)
    return batch


class ReplyWriter:
    """A message that is written piece by piece. Leaving its `async with` block completes it, and an exception interrupts it."""

    def __init__(
        self,
        request: Callable[..., Awaitable[Page]],
        first: Mapping[str, Any],
        *,
        start: Callable[[], Awaitable[Page]] | None = None,
        post: Callable[..., Awaitable[Page]] | None = None,
        follow: Callable[[str, str, str], AsyncIterator[Page]] | None = None,
        idle_timeout_s: float = IDLE_TIMEOUT_S,
        block: AbstractContextManager[None] | None = None,
        reports: ReplyReports | None = None,
    ) -> None:
        self.id: str = ""
        """The message's, once the block has been entered."""
        self.alternative: str = ""
        """The ID of the version that is written."""
        self.status: str = STREAMING
        """Later `complete`, `stopped`, `interrupted` or `deleted`."""
        self.text: str = ""
        self.parts: list[dict[str, Any]] = []
        self._start = start or partial(request, "POST", "messages", {**first, "streaming": True})
        self._post = post or partial(request, "POST", "stream", conversation=first["conversation"])
        self._follow = follow
        self._block = block or nullcontext()
        """Entered and left together with this writer."""
        self._reports = reports
        self._idle_timeout_s = idle_timeout_s
        self._written_at = 0.0
        self._run = 0
        self._started: Page = {}
        self._parts_length = 0
        self._acknowledged_text = 0
        self._acknowledged_parts = 0
        self._is_closed = False
        self._offer_hold_at = 0.0
        """Until then, tokens are sent as they come."""
        self._held: asyncio.Future[Page] | None = None
        self._part_added: asyncio.Future[Any] | None = None
        self._has_news = asyncio.Event()
        self._has_ended = asyncio.Event()
        self._sender: asyncio.Task[None] | None = None
        self._error: SidecarError | None = None

    async def __aenter__(self) -> Self:
        started = self._started = await self._start()
        self.id = started["id"]
        self.alternative = started.get("alternative") or self.id
        self.text = started.get("content", "")
        self.parts = started.get("parts", [])
        self._run = started.get("run", 0)
        self._acknowledged_text = len(self.text)
        self._acknowledged_parts = self._parts_length = length_of(self.parts)
        self._written_at = time.monotonic()
        self._sender = asyncio.create_task(self._send_until_ended())
        self._block.__enter__()
        return self

    def write(self, text: str) -> bool:
        """Add text, which is sent in the background. Returns False once the reply has ended, such as after a participant stopped it."""
        self._begin_write()
        if self.status != STREAMING:
            return False
        self.text += text
        return True

    def write_reasoning(self, text: str) -> bool:
        """Like `write`, for the model's reasoning. Consecutive calls make one part of the type `reasoning`."""
        self._begin_write()
        if self.status != STREAMING:
            return False
        start = {"type": "reasoning", "at": len(self.text)}
        is_started = bool(self.parts) and start.items() <= self.parts[-1].items()
        if text:
            self._add_piece({"text": text} if is_started else {**start, "text": text})
        return True

    def write_part(self, part: Mapping[str, Any]) -> bool:
        """Add a tool call, its result, or any other JSON object with a `type`.

        Returns False like `write`. The part is stored even after a stop, since a tool that was running has had its effect.
        """
        if not isinstance(part.get("type"), str) or not isinstance(part.get("text", ""), str):
            raise ValueError("a part needs a string as its `type`, and as its `text` if it has one")
        copy = json.loads(json.dumps(dict(part), allow_nan=False))
        self._begin_write()
        self._add_piece({**copy, "at": len(self.text)})
        if self._part_added is not None and not self._part_added.done():  # a tool's effect must be known even if this process dies
            self._part_added.set_result(None)
        return self.status == STREAMING

    async def wait_ended(self) -> str:
        """Wait until the reply ends, such as by a stop, and return `status`. Use it to cancel a model or tool that is silent."""
        listener = asyncio.create_task(self._listen_for_end())
        try:
            await self._has_ended.wait()
        finally:
            listener.cancel()
        return self.status

    async def finish(self, *, payload: Mapping[str, Any] | None = None, metadata: Mapping[str, Any] | None = None) -> str:
        """Complete the message durably, and return `status`. A stopped reply stays stopped, and also gets the payload and metadata."""
        return await self._end("complete", payload, metadata, END_PATIENCE_S)

    async def interrupt(self, *, payload: Mapping[str, Any] | None = None, metadata: Mapping[str, Any] | None = None) -> str:
        """End the message with what it has so far, such as when the model has failed. An empty regeneration is removed."""
        return await self._end("interrupted", payload, metadata, END_PATIENCE_S)

    async def __aexit__(self, kind: type[BaseException] | None, error: BaseException | None = None, *_: object) -> None:
        self._block.__exit__(None, None, None)
        if kind is None:
            await self.finish()
            return
        with suppress(SidecarError):  # the agent then interrupts the reply itself
            await self._end("interrupted", None, None, patience_s=0.0)
            if self._reports is not None:
                await self._reports.report_error(self.id, error)

    def _begin_write(self) -> None:
        if self._sender is None:
            raise RuntimeError("write inside the reply's `with` block")
        if self._error is not None:
            raise self._error
        self._written_at = time.monotonic()
        self._has_news.set()

    def _add_piece(self, piece: Part) -> None:
        self.parts[-1:] = joined(self.parts[-1:], [piece])
        self._parts_length += length_of([piece])

    async def _listen_for_end(self) -> None:
        """Has the sender ask for the status as soon as the reply ends, instead of at its next heartbeat."""
        if self._follow is None:
            return
        with suppress(SidecarError):
            async for _ in self._follow(self.id, self.alternative, _BEYOND_ANY_TEXT):
                pass
        self._has_news.set()

    async def _end(self, end: str, payload: Mapping[str, Any] | None, metadata: Mapping[str, Any] | None, patience_s: float) -> str:
        if self._sender is not None:
            self._sender.cancel()
            await asyncio.wait([self._sender])
            if self._sender.cancelled():
                with suppress(asyncio.CancelledError):
                    self._sender.result()  # releases its traceback, which refers back to this writer
        if prompt := self._started.get("prompt"):
            metadata = self._with_record(self._started["metadata"] if metadata is None else metadata, prompt)
        fields: Page = {name: dict(value) for name, value in (("payload", payload), ("metadata", metadata)) if value is not None}
        fields["end"] = end if self.status == STREAMING else "interrupted"
        try:
            if isinstance(self._error, TooLarge):  # the agent has ended the reply, without the rest of the text
                raise self._error
            if not self._is_closed:
                await self._send_patiently(fields, time.monotonic() + patience_s)
                self._is_closed = True
                if self.status == "deleted" and self._reports is not None:
                    await self._reports.report_usage(metadata or {})
                if self._held is not None:  # the end has released it, and cancelling it would close its connection
                    await asyncio.wait([self._held], timeout=RETRY_S)
        finally:
            self._has_ended.set()
            if self._held is not None:
                self._held.cancel()
        return self.status

    def _with_record(self, metadata: Mapping[str, Any], prompt: Page) -> Page:
        """A turn's reply records what it was told, and an estimate of its usage unless the application reports that."""
        written = (self.text + "".join(part.get("text", "") for part in self.parts)).encode()
        usage = {"prompt_tokens": prompt["tokens"], "completion_tokens": len(written) // BYTES_PER_TOKEN, "estimated": True}
        estimate = {"usage": usage} if (self.text or self.parts) and not metadata.get("usage") else {}
        return {**metadata, **estimate, "told": prompt["told"]} if prompt["told"] else {**metadata, **estimate}

    async def _send_patiently(self, fields: Page, deadline: float) -> None:
        while True:
            try:
                return await self._send(fields)
            except _TRANSIENT:
                if time.monotonic() >= deadline:
                    raise
                await asyncio.sleep(RETRY_S)

    async def _send_until_ended(self) -> None:
        """One request is in flight at a time, and carries all that was written meanwhile."""
        while self.status == STREAMING and self._error is None:
            with suppress(TimeoutError):
                async with asyncio.timeout(min(HEARTBEAT_S, self._idle_timeout_s)):
                    await self._has_news.wait()
            self._has_news.clear()
            is_abandoned = time.monotonic() >= self._written_at + self._idle_timeout_s
            try:
                await self._send({"end": "interrupted"} if is_abandoned else {})
            except _TRANSIENT:
                self._has_news.set()
                await asyncio.sleep(RETRY_S)
            except SidecarError as error:
                self._error = error
        self._has_ended.set()

    async def _send(self, fields: Page) -> None:
        """Send what the agent lacks. `fields` go with the last request."""
        while self.status not in ("complete", "deleted"):
            text_end = min(self._acknowledged_text + PIECE_LENGTH_MAX, len(self.text))
            pieces = _first_batch(last_pieces(self.parts, self._parts_length - self._acknowledged_parts))
            parts_end = self._acknowledged_parts + length_of(pieces)
            has_everything = (text_end, parts_end) == (len(self.text), self._parts_length)
            is_last = has_everything and not (pieces and fields)  # a part and a payload may not fit one request
            body = self._body(text_end, pieces) | (fields if is_last else {})
            may_hold = is_last and not fields and time.monotonic() >= self._offer_hold_at
            try:
                response = await (self._post_and_wait(body) if may_hold else self._post(body, id=self.id, alternative=self.alternative))
                if response is None:
                    return
                self.status = response["status"]
            except NotFound:
                self.status = "deleted"
            except Conflict:  # a new owner has only the last checkpoint
                if not (self._acknowledged_text or self._acknowledged_parts):
                    raise
                self._acknowledged_text = self._acknowledged_parts = 0
            else:
                self._acknowledged_text = text_end
                self._acknowledged_parts = parts_end
                if is_last:
                    return

    async def _post_and_wait(self, body: Page) -> Page | None:
        """Send tokens, and let the agent hold the response while it has no use for more. There is none if a part is added first."""
        wait = f"{min(HOLD_S, self._idle_timeout_s):.3f}"
        self._held = asyncio.ensure_future(self._post(body, id=self.id, alternative=self.alternative, wait=wait))
        self._held.add_done_callback(lambda held: held.cancelled() or held.exception())
        self._part_added = asyncio.get_running_loop().create_future()
        await asyncio.wait([self._held, self._part_added], return_when=asyncio.FIRST_COMPLETED)
        if not self._held.done():
            return None
        response = self._held.result()
        if response.get("watched", True):  # absent once the reply has ended
            self._offer_hold_at = time.monotonic() + WATCHED_S
        else:
            self._has_news.set()
        return response

    def _body(self, text_end: int, pieces: list[Part]) -> Page:
        """Unused fields are omitted, which keeps a batch of tokens small."""
        optional = {"run": self._run, "parts": pieces, "parts_offset": self._acknowledged_parts}
        used = {name: value for name, value in optional.items() if value}
        return {"offset": self._acknowledged_text, "text": self.text[self._acknowledged_text : text_end], **used}


@dataclass(slots=True)
class _Followed:
    message: Message
    task: "asyncio.Task[None]"


class TokenMerger:
    """Adds a change to a watch for each piece of a streaming message. `follow` yields the pages of one from its content on."""

    def __init__(self, follow: Callable[[Message], AsyncIterator[Page]]) -> None:
        self._follow = follow
        self._followed: dict[str, _Followed] = {}
        self._events: asyncio.Queue[ConversationChange | Message | Exception] = asyncio.Queue(1)

    async def merge(self, changes: AsyncIterator[ConversationChange]) -> AsyncGenerator[ConversationChange]:
        watching, cursor = asyncio.create_task(self._read_changes(changes)), ""
        try:
            while True:
                event = await self._events.get()
                if isinstance(event, Exception):
                    raise event
                if isinstance(event, ConversationChange):
                    cursor = event.cursor
                    yield self._on_change(event)
                elif (grown := self._on_tokens(event)) is not None:
                    yield ConversationChange(reset=False, messages=[grown], deleted=[], metadata=None, more=False, cursor=cursor)
        finally:
            watching.cancel()
            for followed in self._followed.values():
                followed.task.cancel()

    async def _read_changes(self, changes: AsyncIterator[ConversationChange]) -> None:
        try:
            async for change in changes:
                await self._events.put(change)
        except Exception as error:
            await self._events.put(error)

    async def _read_tokens(self, message: Message) -> None:
        """The watch brings the end of a reply, except when its lease ran out, which changes nothing in storage."""
        with suppress(SidecarError):  # the watch also brings deletions, and checkpoints
            async for page in self._follow(message):
                status = "interrupted" if page["status"] == "interrupted" else STREAMING
                parts = tuple(joined(message.parts, page.get("parts", ())))
                message = replace(message, content=message.content + page["text"], parts=parts, status=status)
                await self._events.put(message)

    def _on_change(self, change: ConversationChange) -> ConversationChange:
        listed = {message.id for message in change.messages}
        for gone in self._followed.keys() - listed if change.reset else change.deleted:
            self._unfollow(gone)
        return replace(change, messages=list(map(self._on_stored, change.messages)))

    def _on_stored(self, message: Message) -> Message:
        followed = self._followed.get(message.id)
        if followed is not None and not followed.task.done() and message.status == STREAMING and _is_same(followed.message, message):
            followed.message = _caught_up(message, followed.message)
            return followed.message
        self._unfollow(message.id)
        if message.status == STREAMING:
            self._followed[message.id] = _Followed(message, asyncio.create_task(self._read_tokens(message)))
        return message

    def _on_tokens(self, grown: Message) -> Message | None:
        followed = self._followed.get(grown.id)
        if followed is None or not _is_same(followed.message, grown):
            return None
        message = replace(_caught_up(followed.message, grown), status=grown.status)
        if message == followed.message:
            return None
        followed.message = message
        return followed.message

    def _unfollow(self, message_id: str) -> None:
        if (followed := self._followed.pop(message_id, None)) is not None:
            followed.task.cancel()


def _caught_up(message: Message, other: Message) -> Message:
    """The message, with the text and parts of another copy where that has come further."""
    return replace(message, content=max(message.content, other.content, key=len), parts=max(message.parts, other.parts, key=length_of))


def _is_same(one: Message, other: Message) -> bool:
    """Whether both show the same version of a message."""
    return (one.time, one.version, one.run) == (other.time, other.version, other.run)
