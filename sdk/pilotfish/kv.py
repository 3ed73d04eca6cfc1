"""The key-value store: `sidecar.kv`."""

from collections.abc import AsyncIterator
from types import EllipsisType
from typing import Any, Final

from pilotfish.conditions import given_conditions
from pilotfish.errors import CompareFailed, error_of
from pilotfish.transport import Api, duration, segment
from pilotfish.types import Consistency, Item, Octets, Page, Written, octets, to_json
from pilotfish.watch import Watch

PAGE_ITEMS: Final = 500
SNAPSHOT_ITEMS: Final = 1000
NOT_FOUND: Final = frozenset({404})


def reading(consistency: Consistency, max_staleness_s: float | None) -> dict[str, str]:
    """Return the query parameters for a read."""
    query = {} if consistency == "linearizable" else {"consistency": str(consistency)}
    if max_staleness_s is not None:
        query["max_staleness"] = duration(max_staleness_s)
    return query


def span(prefix: Octets | None, start: Octets | None, end: Octets | None) -> dict[str, str]:
    """Return the query parameters for a key range. Raises ValueError if `prefix` is combined with `start` or `end`."""
    if prefix is not None and (start is not None or end is not None):
        raise ValueError("found prefix and start or end, expected one or the other")
    given = {"prefix": prefix, "start": start, "end": end}
    return {name: _raw(value) for name, value in given.items() if value is not None}


def _raw(value: Octets) -> str:
    """Wrap arbitrary bytes in a string that percent-encodes to the same bytes."""
    return octets(value).decode("utf-8", "surrogateescape")


class Kv:
    """The replicated key-value store. Each write is applied once, even across retries."""

    def __init__(self, api: Api) -> None:
        self._api = api

    async def get(
        self,
        key: Octets,
        *,
        consistency: Consistency = "linearizable",
        max_staleness_s: float | None = None,
        timeout_s: float | None = None,
    ) -> Item | None:
        """Return the item, or None if the key does not exist."""
        query = reading(consistency, max_staleness_s)
        response = await self._api.read(_path(key), query, timeout_s, NOT_FOUND)
        if response.status == 404:
            if "Pilotfish-Revision" not in response.headers:
                raise error_of(404, response.json(), Item.of)
            return None
        headers = response.headers
        return Item(
            octets(key),
            response.body,
            int(headers.get("Pilotfish-Create", "0")),
            int(headers.get("ETag", '"0"').strip('"')),
            int(headers.get("Pilotfish-Version", "0")),
            int(headers.get("Pilotfish-Lease", "0")),
        )

    async def put(
        self,
        key: Octets,
        value: Octets,
        *,
        ttl_s: float | None = None,
        lease: int | None = None,
        if_revision: int | EllipsisType | None = ...,
        if_version: int | EllipsisType | None = ...,
        if_absent: bool = False,
        fast: bool = False,
        timeout_s: float | None = None,
    ) -> Written:
        """Set a key. It is deleted after `ttl_s` unless written again, or when `lease` ends.

        `if_revision`, `if_version` (0 means absent) and `if_absent` make the write conditional. A failed condition raises CompareFailed
        with the current item.

        `fast` lets a group in `mode: fast` acknowledge the write before it is committed. The result's revision and version are then 0.
        """
        query = _conditions(if_revision, if_version, if_absent=if_absent)
        if ttl_s is not None:
            query["ttl"] = duration(ttl_s)
        if lease is not None:
            query["lease"] = str(lease)
        fields = (await self._api.command("PUT", _path(key), query, octets(value), timeout_s, fast=fast)).json()
        return Written(int(fields["revision"]), int(fields["version"]))

    async def cas(
        self,
        key: Octets,
        value: Octets,
        *,
        expect: Octets | None,
        ttl_s: float | None = None,
        lease: int | None = None,
        timeout_s: float | None = None,
    ) -> Written | None:
        """Set the key if its value equals `expect` (None: if absent), else return None. To compare revisions, use `put`."""
        condition: dict[str, Any] = {"absent": True} if expect is None else to_json("value", expect)
        body: dict[str, Any] = {**to_json("key", key), **to_json("value", value), "if": condition}
        if ttl_s is not None:
            body["ttl"] = duration(ttl_s)
        if lease is not None:
            body["lease"] = lease
        try:
            fields = (await self._api.command("POST", "/v1/cas", None, body, timeout_s)).json()
        except CompareFailed:
            return None
        return Written(int(fields["revision"]), int(fields["version"]))

    async def delete(
        self,
        key: Octets,
        *,
        if_revision: int | EllipsisType | None = ...,
        if_version: int | EllipsisType | None = ...,
        timeout_s: float | None = None,
    ) -> bool:
        """Delete a key and return whether it existed."""
        query = _conditions(if_revision, if_version, if_absent=False)
        response = await self._api.command("DELETE", _path(key), query, None, timeout_s)
        return bool(response.json()["deleted"])

    async def range(
        self,
        prefix: Octets | None = None,
        *,
        start: Octets | None = None,
        end: Octets | None = None,
        limit: int = PAGE_ITEMS,
        after: str | None = None,
        keys_only: bool = False,
        consistency: Consistency = "linearizable",
        max_staleness_s: float | None = None,
        timeout_s: float | None = None,
    ) -> Page:
        """Return one page in key order: keys with `prefix`, keys in [`start`, `end`), or all keys. `scan` reads every page."""
        query = {**span(prefix, start, end), **reading(consistency, max_staleness_s), "limit": str(limit)}
        if after is not None:
            query["after"] = after
        if keys_only:
            query["keys_only"] = "true"
        fields = (await self._api.read("/v1/kv", query, timeout_s)).json()
        items = tuple(Item.of(item) for item in fields["items"])
        return Page(items, int(fields["revision"]), fields["next"] if fields.get("more") else None)

    async def scan(
        self,
        prefix: Octets | None = None,
        *,
        start: Octets | None = None,
        end: Octets | None = None,
        keys_only: bool = False,
        consistency: Consistency = "linearizable",
    ) -> AsyncIterator[Item]:
        """Yield every item in a range, page by page. Concurrent writes may or may not be visible."""
        after: str | None = None
        while True:
            page = await self.range(prefix, start=start, end=end, after=after, keys_only=keys_only, consistency=consistency)
            for item in page.items:
                yield item
            after = page.next
            if after is None:
                return

    async def snapshot(self, prefix: Octets = b"", *, timeout_s: float | None = None) -> Page:
        """Return every item under `prefix` at a single revision, from which a `watch` can continue.

        Raises Compacted if the writes during the read exceed the retained history.
        """
        page = await self.range(prefix, limit=SNAPSHOT_ITEMS, timeout_s=timeout_s)
        if page.next is None:
            return page
        revision = page.revision
        items = {item.key: item for item in page.items}
        while page.next is not None:
            page = await self.range(prefix, limit=SNAPSHOT_ITEMS, after=page.next, timeout_s=timeout_s)
            items.update((item.key, item) for item in page.items)
        more = True
        while more:  # replay changes since the first page in order; later pages already include some
            query = {**span(prefix, None, None), "after": str(revision), "limit": str(SNAPSHOT_ITEMS)}
            fields = (await self._api.read("/v1/events", query, timeout_s)).json()
            revision, more = int(fields["revision"]), bool(fields["more"])
            for event in fields["events"]:
                item = Item.of(event)
                if event["type"] == "put":
                    items[item.key] = item
                else:
                    items.pop(item.key, None)
        return Page(tuple(items[key] for key in sorted(items)), revision, None)

    async def count(
        self,
        prefix: Octets | None = None,
        *,
        start: Octets | None = None,
        end: Octets | None = None,
        consistency: Consistency = "linearizable",
        timeout_s: float | None = None,
    ) -> int:
        query = {**span(prefix, start, end), **reading(consistency, None), "count": "true"}
        return int((await self._api.read("/v1/kv", query, timeout_s)).json()["count"])

    async def delete_range(
        self,
        prefix: Octets | None = None,
        *,
        start: Octets | None = None,
        end: Octets | None = None,
        timeout_s: float | None = None,
    ) -> int:
        """Delete a range and return the number of keys deleted. Raises ValueError if no range is given.

        Keys are deleted in batches of a few hundred, so keys added concurrently may remain.
        """
        query = span(prefix, start, end)
        if not query:
            raise ValueError("found no range, expected prefix, start or end: use prefix='' for all keys")
        deleted = 0
        while True:
            fields = (await self._api.command("DELETE", "/v1/kv", query, None, timeout_s)).json()
            deleted += int(fields["deleted"])
            if not fields.get("more"):
                return deleted

    async def txn(
        self,
        conditions: list[dict[str, Any]],
        then: list[dict[str, Any]],
        otherwise: list[dict[str, Any]] | None = None,
        *,
        timeout_s: float | None = None,
    ) -> dict[str, Any]:
        """Run a transaction in the API's JSON format: `{"key": "a", "revision": 7}`, `{"put": {"key": "a", "value": "b"}}`."""
        body = {"if": conditions, "then": then, "else": otherwise or []}
        response: dict[str, Any] = (await self._api.command("POST", "/v1/txn", None, body, timeout_s)).json()
        return response

    def watch(
        self,
        prefix: Octets | None = None,
        *,
        key: Octets | None = None,
        start: Octets | None = None,
        end: Octets | None = None,
        after: int | None = None,
        values: bool = True,
        max_outage_s: float | None = None,
    ) -> Watch:
        """Stream committed changes from now, or `after` a revision: `async for event in sidecar.kv.watch("users/")`.

        With `max_outage_s`, iteration raises Unavailable once the watch has been interrupted for that long. It can be continued afterwards.
        """
        query = {"key": _raw(key)} if key is not None else span(prefix, start, end)
        if not values:
            query["values"] = "false"
        return Watch(self._api, query, after, max_outage_s)


def _path(key: Octets) -> str:
    return f"/v1/kv/{segment(key)}"


def _conditions(if_revision: int | EllipsisType | None, if_version: int | EllipsisType | None, *, if_absent: bool) -> dict[str, str]:
    query = given_conditions(if_revision=if_revision, if_version=if_version, if_absent=if_absent)
    if if_absent:
        query["if_absent"] = "true"
    return query
