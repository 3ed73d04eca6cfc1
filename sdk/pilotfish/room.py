"""A server-side participant in a room, such as a persona."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import suppress
from typing import Any, Final

from pycrdt import Array, Doc, Map, Text, XmlElement, XmlFragment, XmlText

from pilotfish.errors import OutcomeUnknown, SidecarError, Unavailable
from pilotfish.room_provider import Provider
from pilotfish.transport import Api

DEPTH_MAX: Final = 64
_SHARED_TYPES: Final = (Array, Doc, Map, Text, XmlElement, XmlFragment, XmlText)


class Room:
    """A live copy of a room. Reads and edits are local and immediate, and edits made while disconnected merge on reconnection.

    A `field` is the name that JavaScript passes to `getText`, `getArray` or `getMap`. Integers may come back as floats.
    """

    def __init__(self, api: Api, name: str) -> None:
        self.name = name
        self._api = api
        self._provider = Provider(api, name)
        self._task: asyncio.Task[None] | None = None

    @property
    def doc(self) -> Doc[Any]:
        """The pycrdt document, for nested types, XML and transactions. Its text offsets count UTF-8 bytes.

        Fetch it again after each `await`: it is replaced if a JavaScript client splits a surrogate pair.
        """
        if self._task is None:
            raise RuntimeError("enter the room first: async with sidecar.rooms.join(name) as room")
        if self._provider.error is not None:
            raise self._provider.error
        return self._provider.doc

    @property
    def is_connected(self) -> bool:
        return self._provider.synced

    def text(self, field: str) -> str:
        return str(self.doc.get(field, type=Text))

    def append_text(self, field: str, insert: str) -> None:
        text = self.doc.get(field, type=Text)
        text.insert(len(text), _checked_text(insert))

    def splice_text(self, field: str, index: int, delete: int = 0, insert: str = "") -> None:
        """Replace `text(field)[index : index + delete]`. Raises IndexError if that range is outside the text."""
        text = self.doc.get(field, type=Text)
        if index < 0 or delete < 0 or index + delete > len(str(text)):
            raise IndexError(f"characters {index} to {index + delete} are outside the text")
        _checked_text(insert)
        start, end = _byte_offset(text, index), _byte_offset(text, index + delete)
        with self.doc.transaction():
            if delete:
                del text[start:end]
            text.insert(start, insert)

    def array(self, field: str) -> list[Any]:
        return self.doc.get(field, type=Array).to_py() or []

    def append(self, field: str, value: object) -> None:
        """Add a JSON value to the end of an array. Raises TypeError or ValueError for any other value."""
        self.doc.get(field, type=Array).append(_storable(value))

    def map(self, field: str) -> dict[str, Any]:
        return self.doc.get(field, type=Map).to_py() or {}

    def set(self, field: str, key: str, value: object) -> None:
        """Store a JSON value in a map. Raises TypeError or ValueError for any other value."""
        self.doc.get(field, type=Map)[_checked_text(key)] = _storable(value)

    def presence(self) -> dict[int, Any]:
        """The other participants' states, by Yjs client ID."""
        return dict(self._provider.presence)

    def set_presence(self, state: dict[str, Any] | None) -> None:
        """Publish this participant's state, or withdraw it with None."""
        self._provider.set_presence(state)

    async def changes(self) -> AsyncIterator[None]:
        """Yield now, and after changes to the document or presence, until `leave`. Rapid changes are coalesced."""
        provider = self._provider
        seen = -1

        def has_changed() -> bool:
            return provider.version != seen and provider.error is None

        try:
            while True:
                await provider.wait_for(has_changed)
                seen = provider.version
                yield
        except SidecarError as error:
            if error.code != "closed":
                raise

    async def flush(self, *, timeout_s: float | None = None) -> None:
        """Wait until this participant's edits are durable in the local region. Raises OutcomeUnknown on timeout."""
        provider, edits = self._provider, self._provider.edits
        provider.request_flush()
        try:
            async with asyncio.timeout(self._api.timeout_s if timeout_s is None else timeout_s):
                await provider.wait_for(lambda: provider.saved_edits >= edits)
        except TimeoutError:
            raise OutcomeUnknown(f"the agent has not confirmed the edits to room {self.name!r}", "no_answer") from None

    async def leave(self) -> None:
        """Flush and disconnect."""
        try:
            await self.flush()
        finally:
            await self._disconnect()

    async def _disconnect(self) -> None:
        with suppress(ValueError):
            self._api.at_close.remove(self._disconnect)
        if self._task is not None:
            self._task.cancel()
            await asyncio.wait([self._task])

    async def __aenter__(self) -> "Room":
        """Connect and load the room. Raises Unavailable on timeout."""
        if self._task is not None:
            raise RuntimeError("a participant enters once: call rooms.join again")
        provider = self._provider
        self._task = asyncio.create_task(provider.run())
        self._api.at_close.append(self._disconnect)
        try:
            async with asyncio.timeout(self._api.timeout_s):
                await provider.wait_for(lambda: provider.synced)
        except BaseException as error:
            await self._disconnect()
            if isinstance(error, TimeoutError):
                raise Unavailable(f"cannot join room {self.name!r} at {self._api.address}: {provider.last_failure}", "not_ready") from None
            raise
        return self

    async def __aexit__(self, kind: object, *_: object) -> None:
        try:
            await self.leave()
        except SidecarError:
            if kind is None:
                raise


def _checked_text(text: object) -> str:
    if not isinstance(text, str):
        raise TypeError(f"found {type(text).__name__} as a key or text, expected str")
    text.encode()  # a lone surrogate raises a ValueError
    return text


def _storable(value: object) -> object:
    return value if isinstance(value, _SHARED_TYPES) else _checked_json(value, 0)


def _checked_json(value: object, depth: int) -> object:
    """pycrdt stores what it does not know as null, or panics with an exception that `except Exception` misses."""
    if depth > DEPTH_MAX:
        raise ValueError(f"a value is nested more than {DEPTH_MAX} levels deep")
    if isinstance(value, dict):
        return {_checked_text(key): _checked_json(item, depth + 1) for key, item in value.items()}
    if isinstance(value, list | tuple):
        return [_checked_json(item, depth + 1) for item in value]
    if isinstance(value, str):
        return _checked_text(value)
    if isinstance(value, bytes | bytearray):
        return bytes(value)
    if isinstance(value, int) and not -(2**63) <= value < 2**63:
        raise ValueError("an integer does not fit in 64 bits")
    if value is not None and not isinstance(value, int | float):
        raise TypeError(f"a value of type {type(value).__name__} cannot be stored in a room")
    return value


def _byte_offset(text: Text, index: int) -> int:
    """Convert a Python string index to pycrdt's offset, in which an embedded object counts as one byte."""
    offset = 0
    for chunk, _ in text.diff():
        if index <= 0:
            break
        if isinstance(chunk, str):
            offset += len(chunk[:index].encode())
            index -= len(chunk)
        else:
            offset += 1
    return offset
