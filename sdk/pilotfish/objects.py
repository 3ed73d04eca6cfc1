"""The application object cache: `sidecar.objects`."""

import asyncio
import time
from collections.abc import Awaitable, Callable, Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from os import urandom
from types import EllipsisType
from typing import Any, Final, Literal, overload

from pilotfish.codecs import JSON, Codec
from pilotfish.conditions import given_conditions
from pilotfish.errors import (
    AgentUnreachable,
    CompareFailed,
    Full,
    NotConfigured,
    OutcomeUnknown,
    SidecarError,
    TooLarge,
    Unavailable,
    error_of,
)
from pilotfish.http_wire import Answer
from pilotfish.shielding import shielded
from pilotfish.transport import Api, Call, duration, segment
from pilotfish.types import Item, Octets, each_octets, from_json, octets, tag_names, to_json
from pilotfish.versions import Seen

Layer = Literal["l1", "peer", "l2", "l3", "stale"]
DataType = Literal["generic", "user_profile", "ai_persona_state", "session", "static", "derived", "configuration"]
BATCH_MAX: Final = 256
BATCH_BYTES: Final = 1024 * 1024
"""Value bytes per batch. Encoded as JSON, this normally fits the agent's request limit."""
BRIEF_S: Final = 0.1
"""Default time for which `get_or_load` retries an unreachable agent before it calls the loader."""
_KINDS: Final = {"application/json": "json", "application/msgpack": "msgpack"}
_READ_STATUSES: Final = frozenset((304, 404))
_CONFLICT_STATUSES: Final = frozenset((409, 412))
_refreshing: Final[set[asyncio.Task[None]]] = set()
"""Strong references to background refreshes, so that they are not garbage-collected."""


@dataclass(frozen=True, slots=True)
class Object[T]:
    """A cached object. Pass `version` as `if_version` or `seen`.

    `layer` is its source: the agent's memory (l1), another agent (peer), regional Redis (l2) or global Redis (l3). `stale` means expired
    but within the grace period.
    """

    key: bytes
    value: T
    version: str
    layer: Layer
    age_s: float


@dataclass(frozen=True, slots=True)
class Put:
    """A write's result. `stored` lists the layers written; `degraded` names any tiers not yet written, with the reason."""

    version: str
    stored: tuple[str, ...]
    degraded: str = ""


@dataclass(frozen=True, slots=True)
class Options:
    """An object's lifetime and metadata. Unset fields use the namespace's defaults."""

    ttl_s: float | None = None
    stale_s: float | None = None
    tags: tuple[str, ...] = ()
    data_type: DataType | None = None
    affinity: str | None = None

    def query(self) -> dict[str, str]:
        found: dict[str, str] = {}
        if self.ttl_s is not None:
            found["ttl"] = duration(self.ttl_s) if self.ttl_s else "0"
        if self.stale_s is not None:
            found["stale"] = duration(self.stale_s) if self.stale_s else "0"
        if self.tags:
            found["tags"] = ",".join(self.tags)
        if self.data_type is not None:
            found["type"] = self.data_type
        if self.affinity is not None:
            found["affinity"] = self.affinity
        return found

    def body(self) -> dict[str, Any]:
        return {**self.query(), **({"tags": list(self.tags)} if self.tags else {})}


class ToLoad(Exception):
    """A cache miss. `token` identifies the fill lease; it is empty if none was granted, as when another loader took too long."""

    def __init__(self, token: str) -> None:
        super().__init__("to be loaded")
        self.token = token


class Namespace[T]:
    """Objects that share a name and a codec: `sidecar.objects.namespace("profiles")`.

    A read never returns a version older than one this client has already read or written.
    """

    def __init__(self, api: Api, name: str, codec: Codec[T], seen: Seen) -> None:
        self.name = name
        self._api = api
        self._seen = seen
        self._codec = codec
        self._path = f"/v1/objects/{segment(name)}"

    # -- one object

    async def get(self, key: Octets, *, fresh: bool = False, seen: str = "", timeout_s: float | None = None) -> Object[T] | None:
        """Return the object, or None. `fresh` excludes stale objects; `seen` sets a minimum version, such as another client's."""
        call = Call("GET", self._of(key), {"fresh": "true"} if fresh else {}, self._headers(key, seen), None, _READ_STATUSES)
        response = await self._api.ask(call, timeout_s)
        return self._found(key, response)

    async def put(
        self,
        key: Octets,
        value: T,
        *,
        ttl_s: float | None = None,
        stale_s: float | None = None,
        tags: Iterable[str] = (),
        data_type: DataType | None = None,
        affinity: str | None = None,
        if_version: str | EllipsisType | None = ...,
        if_absent: bool = False,
        timeout_s: float | None = None,
    ) -> Put:
        """Store an object. If `if_version` or `if_absent` fails, raises CompareFailed with the current `version`."""
        options = Options(ttl_s, stale_s, tag_names(tags), data_type, affinity)
        headers = {}
        if given_conditions(if_version=if_version, if_absent=if_absent) or if_absent:
            headers = {"If-None-Match": "*"} if if_absent else {"If-Match": f'"{if_version}"'}
            headers["Idempotency-Key"] = urandom(12).hex()  # makes a retry safe if the response is lost
        data = await self._api.pacer.encode(self._codec.encode, value)
        return await self._put(key, data, options, headers, timeout_s)

    async def _put(self, key: Octets, value: bytes, options: Options, headers: dict[str, str], timeout_s: float | None) -> Put:
        headers = {"Content-Type": self._codec.content_type, **headers}
        call = Call("PUT", self._of(key), options.query(), headers, value, _CONFLICT_STATUSES)
        return self._record_version(key, _put(await self._api.ask(call, timeout_s)))

    async def delete(self, key: Octets, *, timeout_s: float | None = None) -> Put:
        """Delete the object from every layer. Succeeds even if it does not exist."""
        return self._record_version(
            key, _put(await self._api.ask(Call("DELETE", self._of(key), {}, {}, None, _CONFLICT_STATUSES), timeout_s))
        )

    # -- read-through loading

    async def get_or_load(
        self,
        key: Octets,
        load: Callable[[], Awaitable[T | None]],
        *,
        ttl_s: float | None = None,
        stale_s: float | None = None,
        tags: Iterable[str] = (),
        data_type: DataType | None = None,
        affinity: str | None = None,
        lease_s: float = 10.0,
        wait_s: float = 5.0,
        fresh: bool = False,
        timeout_s: float | None = None,
    ) -> T | None:
        """Return the cached value, or call `load` and cache its result. A result of None is also cached for a while.

        One caller in the fleet gets the fill lease, which passes to another after `lease_s`. The rest load the value themselves after
        `wait_s`, or as soon as that load fails or cannot be cached. A stale value is returned immediately and refreshed in the background,
        unless `fresh` is set. If the agent or cache is unavailable, the value is loaded without caching. Exceptions from `load` propagate.
        """
        options = Options(ttl_s, stale_s, tag_names(tags), data_type, affinity)
        try:
            found, token = await self.find_or_lease(key, lease_s, wait_s, timeout_s, fresh=fresh)
        except ToLoad as missing:
            return await self._load(key, load, options, missing.token)
        if token:
            self.begin_refresh(key, load, options, token)
        return found

    def begin_refresh(self, key: Octets, load: Callable[[], Awaitable[T | None]], options: Options, token: str) -> None:
        """Start reloading the object in the background."""
        task = asyncio.get_running_loop().create_task(self._refresh(key, load, options, token))
        _refreshing.add(task)
        task.add_done_callback(_refreshing.discard)

    async def find_or_lease(
        self, key: Octets, lease_s: float, wait_s: float, timeout_s: float | None, *, fresh: bool = False
    ) -> tuple[T | None, str]:
        """Return the value (None if known to be absent) and, if it needs a refresh, a fill token. Raises ToLoad on a miss."""
        query = {"lease": duration(lease_s), "wait": duration(wait_s)}
        if fresh:
            query["fresh"] = "true"
        for extra_query in ({}, {"refresh": "true"}):
            try:
                call = Call("GET", self._of(key), {**query, **extra_query}, self._headers(key, ""), None, _READ_STATUSES)
                response = await self._api.ask(call, BRIEF_S if timeout_s is None else timeout_s, waits_s=wait_s)
            except AgentUnreachable, Unavailable, OutcomeUnknown, Full:
                raise ToLoad("") from None
            token = response.headers.get("Pilotfish-Fill", "")
            if response.status == 404:
                if self._code(response) == "known_absent":
                    return None, ""
                raise ToLoad(token)
            self._seen.note(self.name, octets(key), response.headers.get("Pilotfish-Version", ""))
            try:
                return self._codec.decode(response.body), token
            except ValueError:  # written with another codec, perhaps by another application version: reload it even if fresh
                if token:
                    break
        raise ToLoad(token)

    async def fill(self, key: Octets, value: T | None, options: Options, token: str, cost_s: float) -> None:
        """Cache a loaded value. An unavailable cache or an invalidated fill lease is not an error."""
        if not token:
            return
        query = {**options.query(), "cost": duration(cost_s)}
        if value is None:
            query = {"negative": "true", **Options(tags=options.tags).query()}  # a purge must remove it too
        headers = {"Content-Type": self._codec.content_type, "Pilotfish-Fill": token}
        try:
            body = b"" if value is None else self._codec.encode(value)
            response = await self._api.ask(Call("PUT", self._of(key), query, headers, body, _CONFLICT_STATUSES), BRIEF_S, again=False)
        except AgentUnreachable, Unavailable, OutcomeUnknown:
            return
        except BaseException as error:
            await shielded(self.give_up(key, token))  # unblock the waiters
            if isinstance(error, TooLarge | Full):
                return
            raise
        if response.status == 200:
            self._seen.note(self.name, octets(key), response.headers.get("Pilotfish-Version", ""))

    async def give_up(self, key: Octets, token: str) -> None:
        """Release the fill lease so that another client can load the object."""
        if token:
            with suppress(SidecarError):
                await self._api.ask(Call("DELETE", self._of(key), {"fill": token}, {}, None), BRIEF_S, again=False)

    async def _load(self, key: Octets, load: Callable[[], Awaitable[T | None]], options: Options, token: str) -> T | None:
        began = time.monotonic()
        try:
            value = await load()
        except BaseException:
            await shielded(self.give_up(key, token))
            raise
        await self.fill(key, value, options, token, time.monotonic() - began)
        return value

    async def _refresh(self, key: Octets, load: Callable[[], Awaitable[T | None]], options: Options, token: str) -> None:
        with suppress(Exception):  # the stale value was already returned, and the next read retries
            await self._load(key, load, options, token)

    # -- batches

    async def get_many(self, keys: Iterable[Octets], *, timeout_s: float | None = None) -> dict[bytes, Object[T]]:
        """Return the objects that exist, by key. The agent queries each layer once per batch for the missing keys."""
        found: dict[bytes, Object[T]] = {}
        batches = _batches(each_octets(keys))
        while batches:
            batch = batches.pop()
            try:
                response = await self._api.plain("POST", self._path, {"get": list(map(_listed_key, batch))}, timeout_s)
            except TooLarge:
                if len(batch) == 1:
                    raise
                batches += [batch[: len(batch) // 2], batch[len(batch) // 2 :]]
                continue
            for row in response.json()["objects"]:
                if row["found"]:
                    key = from_json(row, "key")
                    if self._seen.note(self.name, key, row["version"]):
                        found[key] = Object(key, self._codec.decode(from_json(row, "value")), row["version"], row["cache"], row["age_s"])
        return found

    async def put_many(
        self,
        values: Mapping[Any, T],
        *,
        ttl_s: float | None = None,
        stale_s: float | None = None,
        tags: Iterable[str] = (),
        data_type: DataType | None = None,
        affinity: str | None = None,
        timeout_s: float | None = None,
    ) -> dict[bytes, Put]:
        """Store several objects with the same options. Raises the first error."""
        options = Options(ttl_s, stale_s, tag_names(tags), data_type, affinity)
        common = {"kind": _KINDS.get(self._codec.content_type, "octets"), **options.body()}
        done: dict[bytes, Put] = {}
        batches = _batches([(octets(key), self._codec.encode(value)) for key, value in values.items()], lambda pair: len(pair[1]))
        while batches:
            batch = batches.pop(0)
            rows = [{**to_json("key", key), **to_json("value", value), **common} for key, value in batch]
            try:
                response = await self._api.plain("POST", self._path, {"put": rows}, timeout_s)
            except TooLarge:
                if len(batch) > 1:
                    batches[:0] = [batch[: len(batch) // 2], batch[len(batch) // 2 :]]
                else:  # JSON escaping can expand a byte to six, so the raw value may still fit
                    key, value = batch[0]
                    done[key] = await self._put(key, value, options, {}, timeout_s)
                continue
            for (key, _), row in zip(batch, response.json()["results"], strict=True):
                put = done[key] = _row(row)
                self._seen.note(self.name, key, put.version)
        return done

    async def delete_many(self, keys: Iterable[Octets], *, timeout_s: float | None = None) -> None:
        for batch in _batches(each_octets(keys)):
            response = await self._api.plain("POST", self._path, {"delete": list(map(_listed_key, batch))}, timeout_s)
            for key, row in zip(batch, response.json()["results"], strict=True):
                self._record_version(key, _row(row))

    async def purge(self, tag: str | None = None, *, everything: bool = False, timeout_s: float | None = None) -> int:
        """Purge a tag or the whole namespace from every agent and tier. Returns the number removed from this agent's memory."""
        if (tag is None) != everything:
            raise ValueError("expected either a tag or everything=True")
        query = {"all": "true"} if tag is None else {"tag": tag}
        response = await self._api.ask(Call("DELETE", self._path, query, {}, None), timeout_s)
        return int(response.json()["purged_here"])

    # -- requests and responses

    def _of(self, key: Octets) -> str:
        return f"{self._path}/{segment(key)}"

    def _headers(self, key: Octets, seen: str) -> dict[str, str]:
        seen = seen or self._seen.of(self.name, octets(key))
        return {"Pilotfish-Seen": seen} if seen else {}

    def _record_version(self, key: Octets, put: Put) -> Put:
        self._seen.note(self.name, octets(key), put.version)
        return put

    def _found(self, key: Octets, response: Answer) -> Object[T] | None:
        if response.status == 404:
            self._code(response)
            return None
        layer: Any = response.headers.get("Pilotfish-Cache", "l1")
        version = response.headers.get("Pilotfish-Version", "")
        self._seen.note(self.name, octets(key), version)
        return Object(octets(key), self._codec.decode(response.body), version, layer, float(response.headers.get("Age", "0")))

    def _code(self, response: Answer) -> str:
        """Return the error code of a 404. Raises NotConfigured if the cache is disabled or the namespace is unknown."""
        code = str(response.json().get("error", ""))
        if "Pilotfish-Cache" not in response.headers:
            hint = "" if code == "unknown_namespace" else "; does its configuration have `objects:`?"
            raise NotConfigured(f"{response.json().get('detail', '')}{hint}", code, 404)
        return code


class Objects:
    """The object cache's namespaces and status: `sidecar.objects`."""

    def __init__(self, api: Api) -> None:
        self._api = api
        self._seen = Seen()

    @overload
    def namespace(self, name: str) -> Namespace[Any]: ...
    @overload
    def namespace[U](self, name: str, codec: Codec[U]) -> Namespace[U]: ...
    def namespace(self, name: str, codec: Codec[Any] = JSON) -> Namespace[Any]:
        """Return a namespace. Values are JSON unless another codec is given (see `pilotfish.codecs`)."""
        return Namespace(self._api, name, codec, self._seen)

    async def status(self) -> dict[str, Any]:
        """Return the agent's in-memory usage by namespace and the status of its tiers."""
        response: dict[str, Any] = (await self._api.read("/v1/objects")).json()
        return response


def _put(response: Answer) -> Put:
    fields = response.json()
    if response.status == 412:
        raise CompareFailed(str(fields.get("detail", "")), None, fields.get("current") or "")
    if response.status >= 400:
        raise error_of(response.status, fields, Item.of)
    return _row(fields)


def _row(fields: dict[str, Any]) -> Put:
    if "error" in fields:
        raise error_of(503 if fields["error"] == "tier_unavailable" else 0, fields, Item.of)
    return Put(fields["version"], tuple(fields["stored"]), fields.get("degraded", ""))


def _listed_key(key: bytes) -> str | dict[str, str]:
    return key.decode() if key.isascii() else to_json("key", key)


def _batches[U](items: list[U], weight: Callable[[U], int] = lambda item: 0) -> list[list[U]]:
    """Split items into batches bounded by BATCH_MAX items and BATCH_BYTES of `weight`."""
    batches: list[list[U]] = []
    bytes_left = 0
    for item in items:
        bytes_left -= weight(item)
        if not batches or bytes_left < 0 or len(batches[-1]) >= BATCH_MAX:
            batches.append([])
            bytes_left = BATCH_BYTES - weight(item)
        batches[-1].append(item)
    return batches


__all__ = ["DataType", "Layer", "Namespace", "Object", "Objects", "Options", "Put", "ToLoad"]
