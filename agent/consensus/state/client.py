"""Lets the agent's own services await the replicated key-value store, with or without a local replica. Failures raise ApiError."""

import asyncio
import json
from collections.abc import AsyncIterator, Callable
from contextlib import suppress
from functools import partial
from typing import Any, Final, NamedTuple

from msgspec import Struct

from agent.consensus.machine.commands import DeleteRange
from agent.consensus.machine.envelope import encode_command
from agent.consensus.machine.machine import Machine
from agent.consensus.machine.outcome import Outcome
from agent.consensus.machine.records import Event
from agent.consensus.machine.sorted_keys import end_of_prefix
from agent.consensus.state.context import StateContext
from agent.consensus.state.errors import of_outcome, of_reason
from agent.consensus.state.kv import PAGE_BYTES
from agent.consensus.state.queries import ReadResponse
from agent.consensus.state.watch_hub import Watch
from agent.consensus.state.watches import check_room
from agent.consensus.state.writes import value_of
from agent.runtime.api.errors import ApiError
from agent.runtime.api.json_bytes import from_base64

PAGE_KEYS: Final = 1000
UNAWAITED_S: Final = 5.0


class Item(NamedTuple):
    key: bytes
    value: bytes
    revision: int
    lease: int


class Page(NamedTuple):
    items: list[Item]
    revision: int
    """The store's."""
    more: bool


class _Signal(asyncio.Event):
    """A watch's sink that only notes that something happened."""

    ready = True

    def send_events(self, watch: Watch, events: list[Event]) -> None:
        self.set()

    def send_progress(self, watch: Watch, revision: int) -> None:
        pass

    def compacted(self, watch: Watch, oldest: int, revision: int) -> None:
        self.set()


class StateClient:
    """Reads are linearizable. Deadlines are in event loop time."""

    def __init__(self, state: StateContext) -> None:
        self._state = state
        self._loop = state.loop
        self.now = state.loop.time

    async def page(self, start: bytes, end: bytes, deadline: float, limit: int = PAGE_KEYS) -> Page:
        if not self._state.service.client_only:
            machine = await self._fresh_machine(deadline)
            found, more = machine.kv.page(start, end, limit, PAGE_BYTES)
            return Page([Item(key, record.value, record.mod, record.lease) for key, record in found], machine.revision, more)
        try:
            page = await self._query("GET /v1/kv", {"start": start, "end": end, "limit": b"%d" % limit}, deadline)
        except ApiError as error:
            if error.code != "too_large" or limit == 1:
                raise
            return await self.page(start, end, deadline, max(limit // 8, 1))
        items = [Item(_bytes_in(item, "key"), _bytes_in(item, "value"), item["mod_revision"], item["lease"]) for item in page["items"]]
        return Page(items, page["revision"], page["more"])

    async def scan(self, prefix: bytes, deadline: float) -> AsyncIterator[Item]:
        """Pages can have different revisions."""
        start, more = prefix, True
        while more:
            items, _, more = await self.page(start, end_of_prefix(prefix), deadline)
            for item in items:
                start = item.key + b"\0"
                yield item

    async def count(self, prefix: bytes, deadline: float) -> int:
        if self._state.service.client_only:
            return int((await self._query("GET /v1/kv", {"prefix": prefix, "count": b"true"}, deadline))["count"])
        return (await self._fresh_machine(deadline)).kv.order.count(prefix, end_of_prefix(prefix))

    async def submit(self, command: Struct, deadline: float) -> Outcome:
        data, timeout_s = encode_command(command), self._left(deadline)
        outcome: Outcome = await self._await(lambda done: self._state.writes.submit_internal(data, done, timeout_s), is_command=True)
        if outcome.error:
            raise of_outcome(outcome)
        return outcome

    async def delete_prefix(self, prefix: bytes, deadline: float) -> None:
        more = True
        while more:
            _, more = value_of(await self.submit(DeleteRange(prefix, end_of_prefix(prefix)), deadline))

    def submit_unawaited(self, command: Struct) -> None:
        with suppress(ApiError):
            self._state.writes.submit_internal(encode_command(command), lambda reason, outcome: None, UNAWAITED_S)

    async def wait_for_change(self, keys: list[bytes], after: int, deadline: float) -> None:
        """Return when one of the keys may have changed after this revision, or at the deadline."""
        state, changed = self._state, _Signal()
        check_room(state)
        watches = [Watch(changed, 0, key, key + b"\0", after, values=False) for key in keys]
        state.stats.watches += 1
        try:
            with suppress(TimeoutError):
                async with asyncio.timeout_at(deadline):
                    for watch in watches:
                        state.hub.add(watch)
                    await changed.wait()
        finally:
            state.stats.watches -= 1
            for watch in watches:
                state.hub.drop(watch)

    async def _fresh_machine(self, deadline: float) -> Machine:
        service = self._state.service
        _index: int = await self._await(lambda done: service.read("linearizable", done, self._left(deadline)))
        if service.machine is None:
            raise of_reason("stopped", command=False)
        return service.machine

    async def _query(self, operation: str, parameters: dict[str, bytes], deadline: float) -> Any:
        query = partial(self._state.remote_reads.query, operation, b"", parameters, self._left(deadline))
        response: ReadResponse = await self._await(query)
        document = json.loads(response.body)
        if response.status != 200:
            raise ApiError(response.status, document["error"], document["detail"])
        return document

    def _left(self, deadline: float) -> float:
        return max(deadline - self._loop.time(), 0.05)

    async def _await[T](self, start: Callable[[Callable[[str, T | None], None]], object], is_command: bool = False) -> T:
        future: asyncio.Future[tuple[str, T | None]] = self._loop.create_future()
        start(lambda reason, result: None if future.done() else future.set_result((reason, result)))
        reason, result = await future
        if reason or result is None:
            raise of_reason(reason, command=is_command)
        return result


def _bytes_in(fields: dict[str, Any], name: str) -> bytes:
    text: str | None = fields.get(name)
    return text.encode() if text is not None else from_base64(fields.get(f"{name}_base64", "")) or b""
