"""Geo-replicated documents: `sidecar.documents`."""

import asyncio
import logging
import math
import secrets
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from dataclasses import dataclass, field
from functools import partial
from types import EllipsisType
from typing import Any, Final, Literal

from pilotfish.conditions import given_conditions
from pilotfish.errors import InvalidRequest, NotConfigured, SidecarError, error_of
from pilotfish.transport import Call, Transport, duration, json_body, may_pass, new_watch_id, segment
from pilotfish.update import Update

Level = Literal["eventual", "causal", "bounded", "strong"]
POLL_S: Final = 25.0
RECONNECT_S: Final = 0.5
PAGE: Final = 100
SCAN_PAGE: Final = 1000
_log: Final = logging.getLogger("pilotfish")


@dataclass(frozen=True, slots=True)
class FieldConflict:
    """Concurrent values of one field. Writing the field again resolves it; if the types differ, remove it first."""

    path: list[str]
    values: list[Any]
    reason: str


@dataclass(frozen=True, slots=True)
class Receipt:
    consistency: Level
    """The level that was met."""
    degraded: bool
    """Whether that is a fallback from the requested level."""


@dataclass(frozen=True, slots=True)
class Snapshot(Receipt):
    id: str
    value: dict[str, Any] | None
    """None when a watch reports a deletion."""
    conflicts: list[FieldConflict]
    cursor: str = ""
    """Pass it to `watch` as `after` to resume."""
    etag: str = field(default="", compare=False)
    """Pass it to `update` or `delete` as `if_match`."""
    reset: bool = False
    """A resumed watch has missed deletions, and starts again: drop what it has delivered. Such a snapshot has no `id` and no `value`."""


@dataclass(frozen=True, slots=True)
class Erasure:
    complete: bool
    confirmed: list[str]
    pending: list[str]
    """Replicas that have not confirmed yet. They erase the data as soon as they reconnect."""
    written_again: bool = False
    """The subject has data again, which was written after the erasure. Erase again if that was not intended."""
    not_covered: list[str] = field(default_factory=list, compare=False)
    """What even a complete erasure leaves, such as backups and SQL tables."""
    stale_destinations: list[str] = field(default_factory=list)
    """Destinations that may keep data which a restore has undone. Waiting does not help: an operator must empty and refill them."""
    replaced_stores: list[str] = field(default_factory=list)
    """The directories in which a restore has kept a former store. Erasures do not reach them: an operator must delete them."""
    undecided: list[str] = field(default_factory=list)
    """For each collection whose documents have the user's numeric ID but no owner, the setting that says whose they are."""


def _erasure_of(result: dict[str, Any]) -> Erasure:
    return Erasure(
        result["complete"],
        result["confirmed"],
        result["pending"],
        result.get("written_again", False),
        result.get("not_covered", []),
        result.get("stale_destinations", []),
        result.get("replaced_stores", []),
        result.get("undecided", []),
    )


@dataclass(frozen=True, slots=True)
class Export:
    documents: list[dict[str, Any]]
    complete: bool
    pending: list[str]
    """Replicas whose latest writes may be missing."""
    restricted: dict[str, list[str]]
    """Collections that must be exported in one of their own regions."""
    undecided: list[str] = field(default_factory=list)
    """For each collection whose documents have the user's numeric ID but no owner, the setting that says whose they are."""


def level_options(consistency: Level | None, max_staleness_s: float | None = None, fallback: Level | None = None) -> dict[str, str]:
    options = {"level": consistency, "fallback": fallback, "max_staleness": None if max_staleness_s is None else duration(max_staleness_s)}
    return {name: value for name, value in options.items() if value is not None}


def _snapshot(document: Mapping[str, Any], response: Mapping[str, Any], cursor: str = "") -> Snapshot:
    conflicts = [FieldConflict(item["path"], item["values"], item["reason"]) for item in document["conflicts"]]
    return Snapshot(
        response["consistency"], response["degraded"], document["id"], document["value"], conflicts, cursor, document.get("etag", "")
    )


def _undelivered(page: Mapping[str, Any], delivered: set[str]) -> list[dict[str, Any]]:
    """The page's existing documents that are not in `delivered`, to which it adds them.

    A write can move a document to a later page. A loop that writes each document would meet it again, and never end.
    """
    documents = [document for document in page["documents"] if document["value"] is not None and document["id"] not in delivered]
    delivered.update(document["id"] for document in documents)
    return documents


def _collection_path(collection: str) -> str:
    if "/" in collection:
        raise InvalidRequest(f"collection: found {collection!r}, expected a name without a slash", "bad_request")
    return f"/v1/documents/{segment(collection)}"


class Documents:
    """One causal session: reads include everything that it has written or read before, in any region."""

    def __init__(self, transport: Transport) -> None:
        self._transport = transport
        self._seen: dict[str, dict[str, int]] = {}

    @property
    def session(self) -> str:
        """The session token. Pass it to `resume` or `new_session` in another process or region."""
        return ",".join(filter(None, map(self._token, list(self._seen))))

    def resume(self, token: str) -> None:
        """Add another session's history to this one."""
        for part in filter(None, token.split(",")):
            try:
                collection, origin, text = part.split(":")
                sequence = int(text)
            except ValueError:
                raise InvalidRequest("malformed session token", "bad_request") from None
            seen = self._seen.get(collection, {})
            self._seen[collection] = {**seen, origin: max(seen.get(origin, 0), sequence)}

    def new_session(self, token: str = "") -> "Documents":
        """An independent session on the same connections. Use one per user, so that one user's token cannot delay the others."""
        session = Documents(self._transport)
        session.resume(token)
        return session

    def _token(self, collection: str) -> str:
        return ",".join(f"{collection}:{origin}:{sequence}" for origin, sequence in self._seen.get(collection, {}).items())

    async def request(
        self,
        method: str,
        path: str,
        query: Mapping[str, str],
        body: Any = None,
        *,
        collection: str = "",
        wait_s: float | None = None,
        headers: Mapping[str, str] | None = None,
        watch: int = 0,
        started: float | str | None = None,
    ) -> dict[str, Any]:
        """Send a request within this session. Retries reuse one idempotency key. `watch` and `started` are those of `Call`."""
        sent, query = self._seen.get(collection, {}), dict(query)
        if sent:
            query["session"] = self._token(collection)
        if wait_s is not None:
            query["wait"] = duration(wait_s)
        headers = dict(headers or {})
        if method != "GET":
            headers |= {"Idempotency-Key": secrets.token_urlsafe(12), "Content-Type": "application/json"}
        data = None if body is None else await self._transport.pacer.encode(json_body, body)
        call = Call(method, path, query, headers, data, frozenset({404}), watch, started=started)
        answer = await self._transport.ask(call, None, waits_s=wait_s or 0.0)
        response: dict[str, Any] = answer.json()
        if stamp := answer.headers.get("Pilotfish-Started"):
            response["started"] = stamp
        if answer.status == 404 and response.get("error") != "document_not_found":
            error = error_of(404, response, None)
            if isinstance(error, NotConfigured):
                detail = f"the agent's configuration has no `documents:` section, or its version lacks {path}"
                raise NotConfigured(detail, error.code, 404)
            raise error
        if response.get("writes_lost"):
            _log.warning("writes that this session had seen in collection %s were lost in a failover or restore", collection)
        if cells := response.get("unreachable_cells"):
            _log.warning("the result lacks the group chats in cell %s", ", ".join(cells))
        if token := response.get("session"):
            # The new token implies the one that was sent, so entries that it omits can go.
            self.resume(token)
            self._seen[collection] = {
                origin: sequence
                for origin, sequence in self._seen[collection].items()
                if sequence != sent.get(origin) or f":{origin}:" in token
            }
        return response

    async def offer_tokens(self, tokens: dict[str, Any], **reply: str) -> bool:
        """Send a reply's tokens together with those of the others. False if they need a request of their own."""
        return await self._transport.token_batches.offer(tokens, **reply)

    def document(
        self,
        collection: str,
        id: str,
        *,
        consistency: Level | None = None,
        max_staleness_s: float | None = None,
        fallback: Level | None = None,
        started_at: float | None = None,
    ) -> "Document":
        """A handle whose requests use this level instead of the collection's. A level that cannot be met raises Unavailable.

        Its writes raise Conflict if the document was deleted, or its user erased, after the Unix time `started_at`. By default, that is
        when this handle last read the document.
        """
        return Document(self, collection, id, level_options(consistency, max_staleness_s, fallback), started_at)

    async def _read_page(self, method: str, path: str, query: Mapping[str, str], body: Any, collection: str) -> dict[str, Any]:
        asked_at = time.time()
        page = await self.request(method, path, query, body, collection=collection)
        self._transport.recent_reads.record(collection, (document["id"] for document in page["documents"]), asked_at)
        return page

    async def scan(
        self, collection: str, *, conflicts: bool = False, consistency: Level | None = None, prefix: str = ""
    ) -> AsyncIterator[Snapshot]:
        """All documents, or those with conflicts or an ID prefix. Each appears once, even if it changes during the scan."""
        query = {**level_options(consistency), "conflicts": str(int(conflicts)), "prefix": prefix, "skip_deleted": "1"}
        query["limit"] = str(SCAN_PAGE)
        delivered: set[str] = set()
        while True:
            page = await self._read_page("GET", _collection_path(collection), query, None, collection)
            for document in _undelivered(page, delivered):
                yield _snapshot(document, page)
            if not page["more"]:
                return
            query["after"] = page["cursor"]

    async def query(
        self,
        collection: str,
        where: Mapping[str, Any] | None = None,
        *,
        order_by: str = "",
        descending: bool = False,
        limit: int | None = None,
        consistency: Level | None = None,
    ) -> AsyncIterator[Snapshot]:
        """Documents by the collection's declared indexes: ``{"guild": "red", "score": {"gte": 10}}``. An array matches by any member."""
        body: dict[str, Any] = {"where": dict(where or {}), "order_by": order_by, "descending": descending}
        path = f"/v1/queries/{segment(collection)}"
        delivered: set[str] = set()
        while limit is None or len(delivered) < limit:
            body["limit"] = PAGE if limit is None else min(limit - len(delivered), PAGE)
            page = await self._read_page("POST", path, level_options(consistency), body, collection)
            for document in _undelivered(page, delivered):
                yield _snapshot(document, page)
            if not page["more"]:
                return
            body["after"] = page["cursor"]

    def watch(
        self, collection: str, *, after: str = "", consistency: Level | None = None, prefix: str = "", skip_deleted: bool = False
    ) -> AsyncIterator[Snapshot]:
        """The current state of every document, or of those with an ID prefix, then their changes.

        Survives restarts of the agent. Rapid changes may be coalesced. `skip_deleted` leaves out the deletions from before the watch began.
        """
        options = {**level_options(consistency), "prefix": prefix}
        if skip_deleted:
            options["skip_deleted"] = "1"
        return _watch(self, collection, options, after)

    async def status(self) -> dict[str, Any]:
        """The local replica's lag, backlog and conflicts, and its view of the other replicas."""
        return await self.request("GET", "/v1/documents", {})

    async def export(self, subject: str, *, wait_s: float = 10.0, user_only: bool = True) -> Export:
        """A user's data, after waiting up to `wait_s` to sync with every replica. `user_only=False` adds a persona with that name."""
        return await self._export(subject, {"user_only": "true" if user_only else "false"}, wait_s)

    async def _export(self, subject: str, query: dict[str, str], wait_s: float) -> Export:
        path = f"/v1/subjects/{segment(subject)}"
        page = await self.request("GET", path, query, wait_s=wait_s)
        export = Export(page["documents"], page["complete"], page["pending"], page["restricted"], page.get("undecided", []))
        while page["more"]:
            page = await self.request("GET", path, {**query, "after": page["cursor"]}, wait_s=0)
            export.documents.extend(page["documents"])
        return export

    async def erase(self, subject: str, *, wait_s: float = 10.0, repeat_after_s: float | None = None, user_only: bool = True) -> Erasure:
        """Erase a user's data everywhere, and wait up to `wait_s` for confirmation.

        With `repeat_after_s`, the agents erase once more after that long, which covers documents that running jobs still write.
        A persona with the same name stays, unless `user_only` is false.
        """
        return await self._erase(subject, {"user_only": "true" if user_only else "false"}, wait_s, repeat_after_s)

    async def _erase(self, subject: str, query: dict[str, str], wait_s: float, repeat_after_s: float | None) -> Erasure:
        if repeat_after_s is not None:
            query["repeat_after"] = duration(repeat_after_s)
        result = await self.request("DELETE", f"/v1/subjects/{segment(subject)}", query, wait_s=wait_s)
        return _erasure_of(result)

    async def readmit(self, user: str) -> None:
        """Declare that an erased user is back, so that others may write about them again. The user's own message does the same."""
        await self.request("POST", f"/v1/subjects/{segment(user)}/return", {})

    async def export_persona(self, persona: str, *, wait_s: float = 10.0) -> Export:
        """A persona's data, with every user's chats with it."""
        return await self._export(persona, {"persona": "true"}, wait_s)

    async def erase_persona(self, persona: str, *, wait_s: float = 10.0, repeat_after_s: float | None = None) -> Erasure:
        """Erase a persona, with every user's chats with it. A user with the same name stays."""
        return await self._erase(persona, {"persona": "true"}, wait_s, repeat_after_s)

    async def persona_erasure(self, persona: str, *, wait_s: float = 0.0) -> Erasure:
        """The progress of an earlier `erase_persona`."""
        result = await self.request("GET", f"/v1/subjects/{segment(persona)}/erasure", {"persona": "true"}, wait_s=wait_s)
        return _erasure_of(result)

    async def erasure(self, subject: str, *, wait_s: float = 0.0) -> Erasure:
        """The progress of an earlier `erase`."""
        result = await self.request("GET", f"/v1/subjects/{segment(subject)}/erasure", {}, wait_s=wait_s)
        return _erasure_of(result)

    async def resend(self, webhook: str, *, emptied: bool = False) -> int:
        """Have all stored data sent to a webhook again, and return the number of documents. Needs the admin role.

        `emptied` declares that the destination is new or empty, so that erasures can be complete again after a restore.
        """
        query = {"emptied": "true"} if emptied else {}
        result = await self.request("POST", f"/v1/webhooks/{segment(webhook)}/resend", query)
        return int(result["remaining"])

    async def resend_remaining(self, webhook: str) -> int:
        """The number of documents that an earlier `resend` has yet to examine."""
        result = await self.request("GET", f"/v1/webhooks/{segment(webhook)}/resend", {})
        return int(result["remaining"])

    async def repair(self, document: str = "", *, discard: bool = False) -> int:
        """Have this replica send the entries that others lack, or discard one document's. Returns the number of documents."""
        result = await self.request("POST", "/v1/repairs", {}, {"document": document, "discard": discard})
        return int(result["documents"])

    async def bootstrap(self) -> None:
        """Let this agent's new or restored replica serve, although others that may have documents do not answer."""
        await self.request("POST", "/v1/replicas", {})

    async def retire(self, replica: str) -> None:
        """Stop waiting for a replica that is permanently gone."""
        await self.request("DELETE", f"/v1/replicas/{segment(replica)}", {})


async def poll(documents: Documents, path: str, collection: str, options: Mapping[str, str], after: str) -> AsyncIterator[dict[str, Any]]:
    """Long-poll with a cursor. Once the first page has arrived, this survives restarts of the agent."""
    read = partial(documents.request, "GET", path, collection=collection, watch=new_watch_id())
    page = await read({**options, "after": after}, wait_s=0.0)
    while True:
        yield page
        page = await persist(partial(read, {**options, "after": page["cursor"]}, wait_s=POLL_S))


async def persist[T](read: Callable[[], Awaitable[T]]) -> T:
    """Repeat a read of a running watch for as long as its failures may pass."""
    while True:
        try:
            return await read()
        except SidecarError as error:
            if not may_pass(error):
                raise
        await asyncio.sleep(RECONNECT_S)


async def _watch(documents: Documents, collection: str, options: Mapping[str, str], after: str) -> AsyncIterator[Snapshot]:
    delivered: set[str] = set()
    is_resumed = bool(after)
    async for page in poll(documents, _collection_path(collection), collection, options, after):
        if is_resumed and page.get("reset"):  # only the caller knows which documents it holds
            yield Snapshot(page["consistency"], page["degraded"], "", None, [], after, reset=True)
            async for snapshot in _watch(documents, collection, options, ""):
                yield snapshot
        changed = page["documents"]
        if page.get("restarted"):
            unlisted = delivered.difference(document["id"] for document in changed)
            lost = await _absent(documents, collection, options, unlisted)
            changed = [{"id": name, "value": None, "conflicts": []} for name in sorted(lost)] + changed
        documents._transport.recent_reads.record(collection, (document["id"] for document in changed), time.time())
        for document in changed:
            if document["value"] is None:
                delivered.discard(document["id"])
            else:
                delivered.add(document["id"])
            yield _snapshot(document, page, page["cursor"] if document is changed[-1] else after)
        after = page["cursor"]


async def _absent(documents: Documents, collection: str, options: Mapping[str, str], ids: set[str]) -> set[str]:
    """Those of the IDs that the store does not list. A document that a failover has lost leaves no deletion behind."""
    read = partial(documents.request, "GET", _collection_path(collection), collection=collection, watch=new_watch_id())
    absent = set(ids)
    page: dict[str, Any] = {"cursor": "", "more": True}
    while absent and page["more"]:
        page = await persist(partial(read, {**options, "after": page["cursor"]}))
        absent.difference_update(document["id"] for document in page["documents"])
    return absent


def _conditions(if_match: str | EllipsisType | None, *, if_absent: bool) -> dict[str, str]:
    given = given_conditions(if_match=if_match, if_absent=if_absent)
    headers = {"If-Match": given["if_match"]} if given else {}
    return headers | {"If-None-Match": "*"} if if_absent else headers


class Document:
    def __init__(self, documents: Documents, collection: str, id: str, options: Mapping[str, str], started_at: float | None = None) -> None:
        self.collection = collection
        self.id = id
        self._started_at = started_at
        self._last_read: str | None = None
        """The agent's time of the last `get`, if that found the document. A watch leaves it, since the caller may still hold that copy."""
        self._documents = documents
        self._recent_reads = documents._transport.recent_reads
        self._options = options
        self._path = f"{_collection_path(collection)}/{segment(id)}"

    async def _request(self, method: str, body: Any = None, headers: Mapping[str, str] | None = None, **query: str) -> dict[str, Any]:
        started = None if method == "GET" else self._started_at or self._last_read
        return await self._documents.request(
            method, self._path, {**self._options, **query}, body, collection=self.collection, headers=headers, started=started
        )

    async def get(self) -> Snapshot | None:
        """None if the document has no fields."""
        asked_at = time.time()
        response = await self._request("GET")
        self._last_read = response.get("started")
        self._recent_reads.record(self.collection, [self.id], asked_at)
        return None if "error" in response else _snapshot(response, response)

    async def update(
        self,
        update: Update,
        *,
        subject: str = "",
        ttl_s: float | None = None,
        if_match: str | EllipsisType | None = ...,
        if_absent: bool = False,
    ) -> Receipt:
        """Apply the update once, durably. `subject` marks the new values as one user's, for export and erasure.

        `ttl_s` deletes the document after that long, and `math.inf` cancels that. Raises CompareFailed if `if_match` is not the `etag` of
        the document, if it exists despite `if_absent`, or if a condition from `Update.require` is false. Conditions hold across all
        replicas, unless this handle names a level below `strong`.
        """
        body = {"operations": update.operations, "subject": subject, **({"conditions": update.conditions} if update.conditions else {})}
        return await self._write("POST", body, "", ttl_s, _conditions(if_match, if_absent=if_absent))

    async def put(
        self,
        value: Mapping[str, Any],
        *,
        subject: str = "",
        ttl_s: float | None = None,
        if_match: str | EllipsisType | None = ...,
        if_absent: bool = False,
    ) -> Receipt:
        """Replace the document with a JSON object. The options are those of `update`."""
        return await self._write("PUT", dict(value), subject, ttl_s, _conditions(if_match, if_absent=if_absent))

    async def patch(
        self, changes: Mapping[str, Any], *, subject: str = "", ttl_s: float | None = None, if_match: str | EllipsisType | None = ...
    ) -> Receipt:
        """Apply a JSON merge patch: objects merge, None removes a field, and other values replace it."""
        return await self._write("PATCH", dict(changes), subject, ttl_s, _conditions(if_match, if_absent=False))

    async def _write(self, method: str, body: object, subject: str, ttl_s: float | None, headers: Mapping[str, str]) -> Receipt:
        query = {} if ttl_s is None else {"ttl": "none" if ttl_s == math.inf else duration(ttl_s)}
        if subject:
            query["subject"] = subject
        if method != "POST" and (read_at := self._recent_reads.latest(self.collection, self.id)):
            query["read_ms"] = str(math.ceil(read_at * 1000))
        response = await self._request(method, body, headers, **query)
        return Receipt(response["consistency"], response["degraded"])

    async def delete(self, *, if_match: str | EllipsisType | None = ...) -> Receipt:
        response = await self._request("DELETE", None, _conditions(if_match, if_absent=False))
        self._last_read = None
        return Receipt(response["consistency"], response["degraded"])

    def watch(self, *, after: str = "") -> AsyncIterator[Snapshot]:
        """The current state, if the document was ever written, then its changes. See `Documents.watch`."""
        return _watch(self._documents, self.collection, {**self._options, "id": self.id}, after)
