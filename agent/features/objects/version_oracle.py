"""Keeps each linearizable object's latest acknowledged version (its floor) in the replicated key-value store."""

import asyncio
import json
from base64 import b64decode
from typing import Any, Final

from agent.core.machine.commands import MOD_REVISION, Check, Put
from agent.core.machine.envelope import encode_command
from agent.core.machine.outcome import Outcome
from agent.core.objects import version as v
from agent.core.objects.version import Version, VersionError
from agent.objects.interfaces import Refused
from agent.runtime.api.errors import ApiError
from agent.state.api import StateApi
from agent.state.remote_reads import ReadResponse

PREFIX: Final = b"pilotfish/objects/"
TIMEOUT_S: Final = 5.0
RAISES_MAX: Final = 8
"""Tries to raise a floor; each further one needs another writer's success meanwhile."""
KNOWN_MAX: Final = 1_024


class VersionFloor:
    """What the group said of a key. revision: of its entry; 0: there is none."""

    __slots__ = ("revision", "version")

    def __init__(self, version: Version | None, revision: int) -> None:
        self.version = version
        self.revision = revision


class ConsensusOracle:
    """`objects.faces.Oracle`. Reads rest on the leader's lease; those of one turn of the loop ask the group once."""

    def __init__(self, state: StateApi) -> None:
        self._state = state
        self._service = state.service
        self._loop = asyncio.get_running_loop()
        self._known: dict[bytes, VersionFloor] = {}
        """Of keys that were read a moment ago: where a write of them begins."""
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

    async def replace(self, namespace: str, key: bytes, floor: Version | None, version: Version) -> bool:
        name = _name(namespace, key)
        known = self._known.pop(name, None) or await self._read(name)
        return known.version == floor and await self._put(name, known, version)

    async def _put(self, name: bytes, known: VersionFloor, version: Version) -> bool:
        """In place of what is known. False: there is something else now. Raises Refused."""
        check = Check(MOD_REVISION, number=known.revision)
        outcome = await self._write(Put(name, v.text(version).encode(), checks=(check,)))
        if outcome.error == "compare_failed":
            self._know(name, _of_item(outcome.value))
        elif outcome.error:
            raise Refused("consensus_unavailable", f"the group rejected the version: {outcome.error} {outcome.value or ''}")
        return not outcome.error

    # -- reading

    async def _read(self, name: bytes) -> VersionFloor:
        asked: asyncio.Future[VersionFloor] = self._loop.create_future()
        if self._service.client_only:
            self._state.questions.say("GET /v1/kv/{name}", name, {}, TIMEOUT_S, lambda reason, told: _heard(asked, reason, told))
        else:
            if not self._reading:
                self._loop.call_soon(self._ask)
            self._reading.append((name, asked))
        floor = await asked
        self._know(name, floor)
        return floor

    def _ask(self) -> None:
        batch, self._reading = self._reading, []

        def ready(reason: str, index: int) -> None:
            machine = self._service.machine
            for name, asked in batch:
                if asked.done():
                    continue
                if reason or machine is None:
                    asked.set_exception(_unavailable(reason))
                    continue
                record = machine.kv.records.get(name)
                asked.set_result(_of_entry(record.value, record.mod) if record is not None else VersionFloor(None, 0))

        self._service.read("lease", ready, TIMEOUT_S)

    def _know(self, name: bytes, floor: VersionFloor) -> None:
        if len(self._known) >= KNOWN_MAX:
            self._known.clear()
        self._known[name] = floor

    # -- writing

    async def _write(self, command: Put) -> Outcome:
        done: asyncio.Future[Outcome] = self._loop.create_future()

        def heard(reason: str, outcome: Outcome | None) -> None:
            if done.done():
                return
            if outcome is None:
                done.set_exception(_unavailable(reason))
            else:
                done.set_result(outcome)

        try:
            self._state.writes.say(encode_command(command), heard, TIMEOUT_S)
        except ApiError as error:
            raise Refused("consensus_unavailable", error.detail) from None
        return await done


def _name(namespace: str, key: bytes) -> bytes:
    return PREFIX + namespace.encode() + b"/" + key


def _of_entry(value: bytes, revision: int) -> VersionFloor:
    """An entry that somebody else put there is none of ours: what is written next replaces it."""
    try:
        return VersionFloor(v.parse(value.decode("ascii")), revision)
    except (VersionError, UnicodeDecodeError):
        return VersionFloor(None, revision)


def _of_item(item: Any) -> VersionFloor:
    """Of a comparison that failed: (key, value, create, mod, version, lease), or None."""
    return VersionFloor(None, 0) if item is None else _of_entry(bytes(item[1]), int(item[3]))


def _heard(asked: "asyncio.Future[VersionFloor]", reason: str, told: ReadResponse | None) -> None:
    if asked.done():
        return
    if told is None or told.status not in (200, 404):
        asked.set_exception(_unavailable(reason or f"status {told.status}" if told is not None else reason))
        return
    if told.status == 404:
        asked.set_result(VersionFloor(None, 0))
        return
    body = json.loads(told.body)
    value = b64decode(body["value_base64"]) if "value_base64" in body else str(body.get("value", "")).encode()
    asked.set_result(_of_entry(value, int(body["mod_revision"])))


def _unavailable(reason: str) -> Refused:
    return Refused("consensus_unavailable", f"the group did not respond ({reason or 'no replica here'}); the command may have been applied")
