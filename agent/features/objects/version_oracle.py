"""Keeps an object's latest acknowledged version (its floor) in the replicated key-value store."""

import asyncio
import json
from base64 import b64decode
from typing import Any, Final, NamedTuple

from agent.cache.objects.core import version as v
from agent.cache.objects.core.version import Version, VersionError
from agent.cache.objects.interfaces import Refused
from agent.consensus.machine.commands import MOD_REVISION, Check, Put
from agent.consensus.machine.envelope import encode_command
from agent.consensus.machine.outcome import Outcome
from agent.consensus.state.api import StateApi
from agent.consensus.state.remote_reads import ReadResponse
from agent.runtime.api.errors import ApiError

PREFIX: Final = b"pilotfish/objects/"
TIMEOUT_S: Final = 5.0
RAISES_MAX: Final = 8
"""Maximum attempts to raise a floor. A retry happens only if another writer succeeded in between."""
KNOWN_MAX: Final = 1_024


class VersionFloor(NamedTuple):
    """A key's floor as read from the group. `revision` is its entry's revision, or 0 if there is no entry."""

    version: Version | None
    revision: int


class ConsensusOracle:
    """A version oracle backed by consensus. Reads use the leader lease and are batched per event-loop iteration."""

    def __init__(self, state: StateApi) -> None:
        self._state = state
        self._service = state.service
        self._loop = asyncio.get_running_loop()
        self._known: dict[bytes, VersionFloor] = {}
        """Recently read floors, which let a write skip its initial read."""
        self._reading: list[tuple[bytes, asyncio.Future[VersionFloor]]] = []

    async def floor(self, namespace: str, key: bytes) -> Version | None:
        return (await self._read(_name(namespace, key))).version

    async def raise_to(self, namespace: str, key: bytes, version: Version) -> None:
        name = _name(namespace, key)
        for _ in range(RAISES_MAX):
            known = self._known.pop(name, None) or await self._read(name)
            if known.version is not None and v.covers(known.version, version):
                return
            if await self._put(name, known, version):
                return
        raise Refused("consensus_unavailable", f"the version was superseded {RAISES_MAX} times; the outcome is unknown")

    async def replace(self, namespace: str, key: bytes, floor: Version | None, version: Version, ttl_ms: int) -> bool:
        name = _name(namespace, key)
        known = self._known.pop(name, None) or await self._read(name)
        return known.version == floor and await self._put(name, known, version, ttl_ms)

    async def _put(self, name: bytes, known: VersionFloor, version: Version, ttl_ms: int = 0) -> bool:
        """Compare-and-set against `known`. Return False if the entry has changed. Raises Refused."""
        check = Check(MOD_REVISION, number=known.revision)
        outcome = await self._write(Put(name, v.text(version).encode(), ttl_ms=ttl_ms, checks=(check,)))
        if outcome.error == "compare_failed":
            self._remember(name, _floor_from_item(outcome.value))
        elif outcome.error:
            raise Refused("consensus_unavailable", f"the group rejected the version: {outcome.error} {outcome.value or ''}")
        return not outcome.error

    # -- reading

    async def _read(self, name: bytes) -> VersionFloor:
        future: asyncio.Future[VersionFloor] = self._loop.create_future()
        if self._service.client_only:
            self._state.remote_reads.query(
                "GET /v1/kv/{name}", name, {}, TIMEOUT_S, lambda reason, response: _heard(future, reason, response)
            )
        else:
            if not self._reading:
                self._loop.call_soon(self._ask)
            self._reading.append((name, future))
        floor = await future
        self._remember(name, floor)
        return floor

    def _ask(self) -> None:
        batch, self._reading = self._reading, []

        def ready(reason: str, index: int) -> None:
            machine = self._service.machine
            for name, future in batch:
                if future.done():
                    continue
                if reason or machine is None:
                    future.set_exception(_unavailable(reason))
                    continue
                record = machine.kv.records.get(name)
                future.set_result(_floor_from_entry(record.value, record.mod) if record is not None else VersionFloor(None, 0))

        self._service.read("lease", ready, TIMEOUT_S)

    def _remember(self, name: bytes, floor: VersionFloor) -> None:
        if len(self._known) >= KNOWN_MAX:
            self._known.clear()
        self._known[name] = floor

    # -- writing

    async def _write(self, command: Put) -> Outcome:
        done: asyncio.Future[Outcome] = self._loop.create_future()

        def on_result(reason: str, outcome: Outcome | None) -> None:
            if done.done():
                return
            if outcome is None:
                done.set_exception(_unavailable(reason))
            else:
                done.set_result(outcome)

        try:
            self._state.writes.submit_internal(encode_command(command), on_result, TIMEOUT_S)
        except ApiError as error:
            raise Refused("consensus_unavailable", error.detail) from None
        return await done


def _name(namespace: str, key: bytes) -> bytes:
    return PREFIX + namespace.encode() + b"/" + key


def _floor_from_entry(value: bytes, revision: int) -> VersionFloor:
    """Parse an entry. A value that is not a version counts as no floor, and the next write replaces it."""
    try:
        return VersionFloor(v.parse(value.decode("ascii")), revision)
    except VersionError, UnicodeDecodeError:
        return VersionFloor(None, revision)


def _floor_from_item(item: Any) -> VersionFloor:
    """Parse the result of a failed comparison: (key, value, create, mod, version, lease), or None."""
    return VersionFloor(None, 0) if item is None else _floor_from_entry(bytes(item[1]), int(item[3]))


def _heard(future: asyncio.Future[VersionFloor], reason: str, response: ReadResponse | None) -> None:
    if future.done():
        return
    if response is None or response.status not in (200, 404):
        future.set_exception(_unavailable(reason or f"status {response.status}" if response is not None else reason))
        return
    if response.status == 404:
        future.set_result(VersionFloor(None, 0))
        return
    body = json.loads(response.body)
    value = b64decode(body["value_base64"]) if "value_base64" in body else str(body.get("value", "")).encode()
    future.set_result(_floor_from_entry(value, int(body["mod_revision"])))


def _unavailable(reason: str) -> Refused:
    return Refused("consensus_unavailable", f"the group did not respond ({reason or 'no replica here'}); the command may have been applied")
