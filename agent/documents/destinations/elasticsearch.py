"""Keeps an Elasticsearch or OpenSearch index current.

It uses the REST API that both share, because each one's client library supports only its own server.

A request that has timed out may still take effect at any later time. Every write and deletion is therefore conditional on the entry's
sequence number. To learn that, the sink first makes sure that the entry exists, as a placeholder without users' data if it is new.
"""

import asyncio
from collections.abc import Callable, Iterable, Mapping
from hashlib import blake2b
from http import HTTPStatus
from math import inf
from time import monotonic
from typing import Any, Final, NamedTuple

from msgspec.json import decode, encode

from agent.documents.destinations.config import Destination
from agent.documents.destinations.http import HTTP_ERRORS, HttpClient, failed_attempt
from agent.documents.destinations.index_mappings import FREE_FORM_TYPES, Entry, is_blank, mappings, shortened, simplified
from agent.documents.destinations.interfaces import ACCEPTED, Attempt, IndexUpdate, Message, is_accepted

TERMS_MAX: Final = 50_000
"""Below the default `index.max_terms_count`."""
INDEX_CHECK_S: Final = 5.0
"""How long the index is assumed to exist. A server may refuse to create a lost one on a write."""
NEW_INDEX_OPERATIONS: Final = 10_000
"""Below this sequence number, an index may still lack mappings. It exceeds the placeholders that an agent can have in flight."""
DELETE_BATCH: Final = 1000


class _Operation(NamedTuple):
    """One item of a bulk request."""

    action: str
    target: Entry
    body: Entry | None = None

    def with_body(self, convert: Callable[[Entry], Entry]) -> _Operation:
        return self if self.body is None else self._replace(body=convert(self.body))


class _RefusedError(Exception):
    def __init__(self, status: int, action: str, error: object = None) -> None:
        self.kind = error.get("type", "") if isinstance(error, dict) else ""  # its reason may quote users' data
        self.attempt = Attempt(status, f"status {status} for {action} {self.kind}".rstrip())


def _hash(text: str) -> str:
    """IDs have a size limit. A hash is also one token in a field of any type."""
    return blake2b(text.encode(), digest_size=16).hexdigest()


def _if_unchanged(found: Entry) -> dict[str, Any]:
    """The target of an operation on exactly this version of an entry."""
    return {"_id": found["_id"], "if_seq_no": found["_seq_no"], "if_primary_term": found["_primary_term"]}


def _require_accepted(results: Iterable[Entry], *, also: int = 0) -> None:
    for result in results:
        if not is_accepted(result["status"]) and result["status"] != also:
            raise _RefusedError(result["status"], "an entry", result.get("error"))


class ElasticsearchSink:
    def __init__(self, destination: Destination, warn: Callable[[str], None]) -> None:
        self._url = destination.url.removeprefix("elasticsearch+")
        self._warn = warn
        self._http = HttpClient(destination.ca_file)
        self._index_exists_until = 0.0
        self._write_index = ""
        """The index behind the URL that took the latest write."""
        self._creating = asyncio.Lock()
        self._may_map = True

    async def send(self, message: Message) -> Attempt:
        assert message.index_update is not None
        try:
            await self._create_index()
            await self._apply(_hash(message.key), message.index_update)
        except _RefusedError as refusal:
            return refusal.attempt
        except (*HTTP_ERRORS, LookupError, TypeError) as error:  # the last two: another kind of server has answered
            return failed_attempt(error)
        return ACCEPTED

    async def _create_index(self) -> None:
        """An index that exists keeps its mappings. A user that may not create one must have been given one."""
        async with self._creating:
            if monotonic() < self._index_exists_until:
                return
            try:
                await self._put_mappings("", lambda fixed: {"mappings": fixed})
            except _RefusedError as refusal:
                if refusal.attempt.status == HTTPStatus.FORBIDDEN:
                    self._index_exists_until = inf  # each further attempt would only add a denial to the server's log
                    return
                if refusal.attempt.status != HTTPStatus.BAD_REQUEST:
                    raise
            self._index_exists_until = monotonic() + INDEX_CHECK_S

    async def _map_if_blank(self, index: str) -> None:
        """A rollover, or a write just after the index was deleted, creates one in which users' JSON would decide the mappings."""
        try:
            existing = (await self._request("GET", "/_mapping"))[index]["mappings"]
            if is_blank(existing):
                mapped = existing.get("properties", {})

                def keeping_mapped(fixed: dict[str, Any]) -> Entry:
                    return fixed | {"properties": fixed["properties"] | mapped}

                await self._put_mappings("/_mapping?write_index_only=true", keeping_mapped)
        except _RefusedError as refusal:
            if refusal.attempt.status == HTTPStatus.FORBIDDEN:
                self._may_map = False
                self._warn("the user lacks the privilege `manage`, so the agent cannot check or set a new index's mappings")
            elif refusal.attempt.status != HTTPStatus.BAD_REQUEST:  # another writer has mapped a field meanwhile
                raise

    async def _put_mappings(self, path: str, body_of: Callable[[dict[str, Any]], Entry]) -> None:
        for free_form in FREE_FORM_TYPES:
            try:
                await self._request("PUT", path, encode(body_of(mappings(free_form))))
                return
            except _RefusedError as refusal:
                if refusal.kind != "mapper_parsing_exception":
                    raise

    async def _apply(self, key_hash: str, update: IndexUpdate) -> None:
        entries = {key_hash + _hash(name): entry and {**entry, "key_hash": key_hash} for name, entry in update.entries.items()}
        if update.is_append_only:
            results = await self._bulk([_Operation("create", {"_id": entry_id}, entry) for entry_id, entry in entries.items()])
            _require_accepted(results, also=HTTPStatus.CONFLICT)  # an earlier attempt has created it
            return
        if update.keep_only is not None:
            kept = [key_hash + _hash(name) for name in update.keep_only]
            exceptions = [{"terms": {"_id": kept[start : start + TERMS_MAX]}} for start in range(0, len(kept), TERMS_MAX)]
            await self._refresh()
            await self._delete_matching({"filter": {"match": {"key_hash": key_hash}}, "must_not": exceptions})
        if entries:
            current = await self._reserve(key_hash, list(entries))
            if self._may_map and any(found["_seq_no"] < NEW_INDEX_OPERATIONS for found in current):
                await self._map_if_blank(current[0]["_index"])
            await self._write(entries, current)
            await self._delete_in_former_indexes(list(entries), current[0]["_index"])

    async def _reserve(self, key_hash: str, entry_ids: list[str]) -> list[Entry]:
        """Returns the current version of each entry."""
        placeholder = {"doc": {"key_hash": key_hash}, "doc_as_upsert": True}
        try:
            current = await self._bulk([_Operation("update", {"_id": entry_id}, placeholder) for entry_id in entry_ids])
            _require_accepted(current)
        except _RefusedError as refusal:
            if refusal.kind == "illegal_argument_exception":
                raise _RefusedError(HTTPStatus.METHOD_NOT_ALLOWED, "an update; changes need an index, not a data stream") from None
            raise
        return current

    async def _write(self, entries: Mapping[str, Entry | None], current: list[Entry]) -> None:
        operations = []
        for entry, found in zip(entries.values(), current, strict=True):
            operations.append(_Operation("delete" if entry is None else "index", _if_unchanged(found), entry))
        rejected = await self._rejected(operations, lambda entry: entry)
        if rejected:
            self._warn("a value does not fit the index's mappings, so it is indexed as text in the field `json`")
            rejected = await self._rejected(rejected, shortened)
        if rejected:
            _require_accepted(await self._bulk([operation.with_body(simplified) for operation in rejected]))

    async def _rejected(self, operations: list[_Operation], convert: Callable[[Entry], Entry]) -> list[_Operation]:
        """Run the operations with converted entries, and return those whose entry does not fit the mappings."""
        results = await self._bulk([operation.with_body(convert) for operation in operations])
        rejected = []
        for operation, result in zip(operations, results, strict=True):
            if operation.body is not None and result["status"] == HTTPStatus.BAD_REQUEST:
                rejected.append(operation)
            else:
                _require_accepted([result])
        return rejected

    async def _delete_in_former_indexes(self, entry_ids: list[str], write_index: str) -> None:
        """Through an alias, an operation by ID reaches only the newest index."""
        if self._url.endswith(f"/{write_index}"):
            return
        if write_index != self._write_index:
            await self._refresh()
            self._write_index = write_index
        await self._delete_matching({"filter": {"terms": {"_id": entry_ids}}, "must_not": {"term": {"_index": write_index}}})

    async def _refresh(self) -> None:
        """A search sees only refreshed entries."""
        refreshed = await self._request("POST", "/_refresh?ignore_unavailable=true")
        if refreshed["_shards"]["failed"]:
            raise _RefusedError(HTTPStatus.SERVICE_UNAVAILABLE, "a partial refresh")

    async def _delete_matching(self, conditions: Entry) -> None:
        """In every index behind the URL. Unlike a late `_delete_by_query`, this cannot remove newer entries."""
        search = encode({"query": {"bool": conditions}, "size": DELETE_BATCH, "_source": False, "seq_no_primary_term": True})
        while True:
            found = await self._request("POST", "/_search?ignore_unavailable=true&allow_partial_search_results=false", search)
            hits = found["hits"]["hits"]
            if not hits:
                return
            deletions = [_Operation("delete", {"_index": hit["_index"], **_if_unchanged(hit)}) for hit in hits]
            _require_accepted(await self._bulk(deletions), also=HTTPStatus.CONFLICT)  # the next search finds what has changed
            await self._refresh()

    async def _bulk(self, operations: list[_Operation]) -> list[Entry]:
        lines: list[Entry] = []
        for action, target, body in operations:
            lines.append({action: target})
            if body is not None:
                lines.append(body)
        content = b"".join(encode(line).replace(b"\n", b" ") + b"\n" for line in lines)  # stored JSON may span lines
        response = await self._request("POST", "/_bulk", content, "application/x-ndjson")
        return [item[operation.action] for operation, item in zip(operations, response["items"], strict=True)]

    async def _request(self, method: str, path: str, body: bytes = b"", content_type: str = "application/json") -> Any:
        async with self._http.request(method, self._url + path, body, {"Content-Type": content_type}) as response:
            content = await response.read()
        if not is_accepted(response.status):
            error = decode(content).get("error") if content.startswith(b"{") else None
            raise _RefusedError(response.status, f"{method} {path.partition('?')[0] or 'of the index'}", error)
        return decode(content)

    async def close(self) -> None:
        await self._http.close()
