"""The blocking interface to the object cache: `sidecar.objects`."""

import asyncio
import time
from collections.abc import Callable, Iterable, Mapping
from typing import Any, Generic, TypeVar, overload

from pilotfish import objects as async_objects
from pilotfish.codecs import JSON, Codec
from pilotfish.objects import DataType, Object, Options, Put, ToLoad
from pilotfish.portal import Portal
from pilotfish.types import Octets, tag_names

T = TypeVar("T")
U = TypeVar("U")


class Namespace(Generic[T]):
    """Objects that share a name and a codec. See `pilotfish.objects.Namespace` for the arguments."""

    def __init__(self, portal: Portal, namespace: async_objects.Namespace[T]) -> None:
        self.name = namespace.name
        self._portal = portal
        self._namespace = namespace

    def get(self, key: Octets, *, fresh: bool = False, seen: str = "", timeout_s: float | None = None) -> Object[T] | None:
        """Return the object, or None. `fresh` excludes stale objects; `seen` sets a minimum version."""
        return self._portal.run(self._namespace.get(key, fresh=fresh, seen=seen, timeout_s=timeout_s))

    def put(
        self,
        key: Octets,
        value: T,
        *,
        ttl_s: float | None = None,
        stale_s: float | None = None,
        tags: Iterable[str] = (),
        data_type: DataType | None = None,
        affinity: str | None = None,
        if_version: str = "",
        if_absent: bool = False,
        timeout_s: float | None = None,
    ) -> Put:
        """Store an object. If `if_version` or `if_absent` fails, raises CompareFailed with the current `version`."""
        work = self._namespace.put(
            key,
            value,
            ttl_s=ttl_s,
            stale_s=stale_s,
            tags=tags,
            data_type=data_type,
            affinity=affinity,
            if_version=if_version,
            if_absent=if_absent,
            timeout_s=timeout_s,
        )
        return self._portal.run(work)

    def delete(self, key: Octets, *, timeout_s: float | None = None) -> Put:
        """Delete the object from every layer. Succeeds even if it does not exist."""
        return self._portal.run(self._namespace.delete(key, timeout_s=timeout_s))

    def get_or_load(
        self,
        key: Octets,
        load: Callable[[], T | None],
        *,
        ttl_s: float | None = None,
        stale_s: float | None = None,
        tags: Iterable[str] = (),
        data_type: DataType | None = None,
        affinity: str | None = None,
        lease_s: float = 10.0,
        wait_s: float = 5.0,
        timeout_s: float | None = None,
    ) -> T | None:
        """Return the cached value, or call `load` in this thread and cache it. Stale values are refreshed in another thread."""
        options = Options(ttl_s, stale_s, tag_names(tags), data_type, affinity)
        try:
            found, token = self._portal.run(self._namespace.find_or_lease(key, lease_s, wait_s, timeout_s))
        except ToLoad as missing:
            return self._load(key, load, options, missing.token)
        if token:
            self._portal.run(self._begin_refresh(key, load, options, token))
        return found

    def _load(self, key: Octets, load: Callable[[], T | None], options: Options, token: str) -> T | None:
        began = time.monotonic()
        try:
            value = load()
        except BaseException:
            self._portal.run(self._namespace.give_up(key, token))
            raise
        self._portal.run(self._namespace.fill(key, value, options, token, time.monotonic() - began))
        return value

    async def _begin_refresh(self, key: Octets, load: Callable[[], T | None], options: Options, token: str) -> None:
        self._namespace.begin_refresh(key, lambda: asyncio.to_thread(load), options, token)

    def get_many(self, keys: Iterable[Octets], *, timeout_s: float | None = None) -> dict[bytes, Object[T]]:
        """Return the objects that exist, by key. The agent queries each layer once per batch for the missing keys."""
        return self._portal.run(self._namespace.get_many(keys, timeout_s=timeout_s))

    def put_many(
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
        work = self._namespace.put_many(
            values, ttl_s=ttl_s, stale_s=stale_s, tags=tags, data_type=data_type, affinity=affinity, timeout_s=timeout_s
        )
        return self._portal.run(work)

    def delete_many(self, keys: Iterable[Octets], *, timeout_s: float | None = None) -> None:
        self._portal.run(self._namespace.delete_many(keys, timeout_s=timeout_s))

    def purge(self, tag: str | None = None, *, everything: bool = False, timeout_s: float | None = None) -> int:
        """Purge a tag or the whole namespace from every agent and tier. Returns the number removed from this agent's memory."""
        return self._portal.run(self._namespace.purge(tag, everything=everything, timeout_s=timeout_s))


class Objects:
    """The object cache's namespaces and status: `sidecar.objects`."""

    def __init__(self, portal: Portal, objects: async_objects.Objects) -> None:
        self._portal = portal
        self._objects = objects

    @overload
    def namespace(self, name: str) -> Namespace[Any]: ...
    @overload
    def namespace(self, name: str, codec: Codec[U]) -> Namespace[U]: ...
    def namespace(self, name: str, codec: Codec[Any] = JSON) -> Namespace[Any]:
        """Return a namespace. Values are JSON unless another codec is given (see `pilotfish.codecs`)."""
        return Namespace(self._portal, self._objects.namespace(name, codec))

    def status(self) -> dict[str, Any]:
        """Return the agent's in-memory usage by namespace and the status of its tiers."""
        return self._portal.run(self._objects.status())
