"""HTTP handlers for /v1/objects."""

import asyncio
from collections import OrderedDict, deque
from collections.abc import Callable, Coroutine
from hashlib import sha256
from time import perf_counter
from typing import Any, Final

import msgspec

from agent.cache.objects.core import version as versions
from agent.cache.objects.core.item import Item
from agent.cache.objects.core.record import JSON, MSGPACK, Record
from agent.cache.objects.core.version import Version
from agent.cache.objects.interfaces import L1, ReadResult, Refused, WriteResult
from agent.cache.objects.isolation import Isolation
from agent.cache.objects.request_options import (
    BATCH_BYTES_MAX,
    BatchBody,
    RequestOptions,
    checked_tags,
    key_of,
    parse_get,
    parse_path,
    parse_put,
    token_of,
)
from agent.cache.objects.responses import BatchRead, BatchResult, BatchWritten, FillReleased, HotListing, ObjectsPurged
from agent.cache.objects.results import answer_json, outcome_json
from agent.cache.objects.service import ObjectService
from agent.runtime.api import wire
from agent.runtime.api.call import Call
from agent.runtime.api.errors import NO, UNKNOWN, ApiError, bad
from agent.runtime.api.server import ApiServer
from agent.runtime.task_set import TaskSet

WORKS_MAX: Final = 4_096
"""Maximum requests waiting for a tier or for another caller's load."""
HOT_MAX: Final = 512
KINDS: Final = {0: wire.OCTETS, JSON: wire.JSON, MSGPACK: b"application/msgpack"}
SAMPLE_MASK: Final = 63
"""The latency of one in 64 L1 hits is measured."""
L1_LINE: Final = b"Pilotfish-Cache: l1\r\n"
REFUSALS: Final = {
    "unknown_namespace": (404, NO),
    "full": (507, NO),
    "compare_failed": (412, NO),
    "fill_void": (409, NO),
    "too_large": (413, NO),
    "tier_unavailable": (503, UNKNOWN),
    "consensus_unavailable": (503, UNKNOWN),
}
_BATCH: Final = msgspec.json.Decoder(BatchBody)
REPEATS_MAX: Final = 4_096
"""Maximum idempotency keys retained with their responses."""
TRIED_MAX: Final = 64


class IdempotentRequest:
    """A request's digest and stored response."""

    __slots__ = ("digest", "document", "fields", "tried", "until", "work")

    def __init__(self, digest: bytes, until: float) -> None:
        self.digest = digest
        self.until = until
        self.document: Any = None
        """None while the request is in flight (`work`) or if it failed."""
        self.fields = b""
        self.work: asyncio.Task[None] | None = None
        self.tried: deque[Version] = deque(maxlen=TRIED_MAX)
        """Versions that it attempted to write (see `PutRequest.tried`)."""


class IdempotencyCache:
    """Replays the stored response when a request is retried with the same idempotency key."""

    def __init__(self) -> None:
        self._known: OrderedDict[str, IdempotentRequest] = OrderedDict()

    def of(self, call: Call) -> IdempotentRequest | None:
        """Return the request's record, or None without a key. Raises ApiError (422) if the key was used for a different request."""
        plan = call.plan
        sender = plan.sender
        if not sender.idempotency:
            return None
        now = asyncio.get_running_loop().time()
        # A retry has less time left.
        parameters = repr(sorted(item for item in plan.parameters.items() if item[0] != "timeout")).encode()
        digest = sha256(b"\0".join((plan.method.encode("ascii"), plan.name, parameters, call.body))).digest()
        known = self._known.get(sender.idempotency)
        if known is None or known.until <= now:
            if len(self._known) >= REPEATS_MAX:
                self._known.popitem(last=False)
            known = self._known[sender.idempotency] = IdempotentRequest(digest, now + sender.idempotency_ttl_ms / 1000)
        elif known.digest != digest:
            raise ApiError(422, "idempotency_mismatch", "this idempotency key was already used for another request: use a new one", NO)
        return known


class ObjectsApi:
    """The state that the handlers share. Mount `endpoints.API` with it as the owner."""

    def __init__(self, service: ObjectService, server: ApiServer, isolation: Isolation | None = None) -> None:
        self.service = service
        self.isolation = isolation or Isolation(service)
        self.server = server
        self.loop = asyncio.get_running_loop()
        self.hits = 0
        """Reads served synchronously from L1."""
        self.works = TaskSet()
        """Tasks of requests that could not complete synchronously."""
        self.repeats = IdempotencyCache()
        server.on_stop.append(self._stop)

    # -- asynchronous requests

    def begin(self, call: Call, work: Coroutine[Any, Any, None], waits: bool = False, repeat: IdempotentRequest | None = None) -> None:
        """Handle a call in a task. `work` may raise ApiError or Refused.

        `waits` marks work that waits for another caller and is cancelled if the client disconnects. `repeat` is the request's idempotency
        record, if any.
        """
        if len(self.works) >= WORKS_MAX:
            work.close()
            raise ApiError(429, "busy", f"{WORKS_MAX} requests are already waiting for tiers or loads: try again later", NO)
        task = self.works.start(self._run(call, work))
        if repeat is not None:
            repeat.work = task
        if waits:
            call.on_gone = lambda: _cancel(task)

    async def _run(self, call: Call, work: Coroutine[Any, Any, None]) -> None:
        # No timeout is needed: tiers and leases have their own.
        try:
            await work
        except ApiError as error:
            call.fail(error)
        except Refused as refused:
            call.fail(_error(refused))
        except Exception as error:  # an internal error must not hang this request or those pipelined behind it
            self.loop.call_exception_handler({"message": "a request of objects failed", "exception": error})
            call.fail(ApiError(500, "fault", f"internal error, see the agent's log: {type(error).__name__}", UNKNOWN))

    def _stop(self) -> None:
        self.works.cancel()

    # -- responses

    def answer(self, call: Call, asked: RequestOptions, answer: ReadResult) -> None:
        """Send the response to a read."""
        record = answer.record
        if not answer.found or record is None or (asked.fresh and answer.layer == "stale"):
            self.miss(call, answer)
            return
        extra = b"Pilotfish-Cache: %b\r\n" % answer.layer.encode("ascii")
        self.respond_with(call, record, answer.item, extra + _load_fields(answer), asked.unless)

    def respond_with(self, call: Call, record: Record, item: Item | None, extra: bytes, unless: bytes = b"") -> None:
        if item is not None and item.head:
            head = item.head
        else:
            head = _head(record)
            if item is not None:
                item.head = head
        status, payload = 200, record.payload
        if unless and unless == b'"%b"' % versions.text(record.version).encode("ascii"):
            status, payload, head = 304, b"", b"ETag: %b\r\nCache-Control: no-store\r\n" % unless
        age = int(self.service.wall_s() - record.created_ms / 1000)
        call.write(
            b"%b%b\r\nAge: %d\r\n%b%b%b\r\n%b"
            % (
                wire.status_line(status),
                wire.date(),
                age if age > 0 else 0,
                extra,
                head,
                b"" if call.keep else b"Connection: close\r\n",
                payload if call.plan.method != "HEAD" else b"",
            )
        )

    def miss(self, call: Call, answer: ReadResult) -> None:
        fields = b"Pilotfish-Cache: %b\r\n" % answer.layer.encode("ascii")
        if answer.record is not None and answer.record.negative:
            error = ApiError(404, "known_absent", "there is no such object: a loader's negative result is still cached")
            fields += b"Pilotfish-Version: %b\r\n" % versions.text(answer.record.version).encode("ascii")
        elif answer.token:
            error = ApiError(
                404,
                "not_found",
                "you hold the fill lease: load the object and PUT it with the Pilotfish-Fill header, or DELETE ?fill=… if you cannot",
            )
        elif answer.left_ms:
            error = ApiError(404, "not_found", "another client's load took too long or could not be cached: retry, or load it yourself")
        else:
            error = ApiError(404, "not_found", "there is no such object in any layer")
        call.reply(404, wire.JSON, wire.to_json(error.document()), fields + _load_fields(answer))

    def wrote(self, call: Call, outcome: WriteResult, repeat: IdempotentRequest | None = None) -> None:
        text = versions.text(outcome.version).encode("ascii")
        fields = b'ETag: "%b"\r\nPilotfish-Version: %b\r\n' % (text, text)
        if outcome.degraded:
            fields += b"Pilotfish-Degraded: %b\r\n" % outcome.degraded.encode("ascii")
        document = outcome_json(outcome)
        if repeat is not None:
            repeat.document, repeat.fields = document, fields
        call.answer(document, fields=fields)

    def try_replay(self, call: Call, repeat: IdempotentRequest | None, handler: Callable[[ObjectsApi, Call], None]) -> bool:
        """Return whether this is a retry that gets the original's response, now or when that finishes. A failed original is run again."""
        if repeat is None:
            return False
        if repeat.document is not None:
            call.answer(repeat.document, fields=repeat.fields + b"Pilotfish-Replayed: true\r\n")
            return True
        first = repeat.work
        if first is None or first.done():
            return False

        async def after() -> None:
            await asyncio.wait((first,))
            handler(self, call)

        self.begin(call, after())
        return True


def get(api: ObjectsApi, call: Call) -> None:
    plan = call.plan
    options: RequestOptions | None = plan.memo
    try:
        if options is None:
            options = parse_get(api.service, plan)
            if not options.key:
                raise bad("path", plan.name.decode("latin-1")[:80], "/v1/objects/<namespace>/<key>")
            plan.memo = options
        if options.plain:
            item = api.service.peek(options.namespace, options.key, options.seen)
            if item is None and (plain := options.namespace.plain) is not None:
                item = api.isolation.peek_plain(plain, options.key, options.seen)
            if item is not None and not item.record.absent:
                api.hits += 1
                if api.hits & SAMPLE_MASK:
                    api.respond_with(call, item.record, item, L1_LINE)
                else:
                    began = perf_counter()
                    api.respond_with(call, item.record, item, L1_LINE)
                    api.service.stats.observe_latency(L1, perf_counter() - began)
                return
            if item is not None:
                api.miss(call, ReadResult(L1, item.record, item))
                return
            has_only_l1 = not api.service.tiers(options.namespace) and api.service.version_oracle is None
            if has_only_l1 and (plain is None or options.key not in plain.items):
                api.answer(call, options, api.service.get_here(options.namespace, options.key, options.seen))
                return
    except Refused as refused:
        raise _error(refused) from None
    api.begin(call, _get(api, call, options), options.leases)


async def _get(api: ObjectsApi, call: Call, options: RequestOptions) -> None:
    result = await api.isolation.get(options)
    if result.token and call.connection.disconnected:
        await api.isolation.release(options.namespace, options.key, result.token, has_loaded=False)
        return
    api.answer(call, options, result)


def put(api: ObjectsApi, call: Call) -> None:
    try:
        options = _with_key(api, call)
        repeat = api.repeats.of(call)
        if api.try_replay(call, repeat, put):
            return
        put_request = parse_put(call, api.service.config.value_bytes_max)
        if repeat is not None:
            put_request.tried = repeat.tried
        outcome = api.service.put_now(options.namespace, options.key, put_request)
    except Refused as refused:
        raise _error(refused) from None
    if outcome is not None:
        api.wrote(call, outcome, repeat)
        return

    async def work() -> None:
        api.wrote(call, await api.isolation.put(options.namespace, options.key, put_request), repeat)

    api.begin(call, work(), repeat=repeat)


def delete(api: ObjectsApi, call: Call) -> None:
    """Delete an object, purge a tag or namespace, or release a fill lease."""
    plan = call.plan
    try:
        options = parse_path(api.service, plan.name)
        repeat = api.repeats.of(call)
        if api.try_replay(call, repeat, delete):
            return
    except Refused as refused:
        raise _error(refused) from None
    namespace, key = options.namespace, options.key
    token = token_of(plan)
    if plan.sender.conditional:
        raise bad("If-Match", "it on a DELETE", "it on a PUT: a deletion has no conditions")
    tag = plan.parameters.get("tag", b"")
    if not key and not tag and not plan.flag("all"):
        raise bad("tag", "nothing", "tag=<tag>, all=true (the whole namespace), or a key in the path")
    if tag:
        checked_tags([tag])

    async def work() -> None:
        if token and key:
            call.answer(FillReleased(released=await api.isolation.release(namespace, key, token)))
        elif key:
            api.wrote(call, await api.isolation.delete(namespace, key), repeat)
        else:
            count, degraded = await api.isolation.purge(namespace, tag)
            fields = b"Pilotfish-Degraded: %b\r\n" % degraded.encode("ascii") if degraded else b""
            call.answer(
                ObjectsPurged(purged_here=count, degraded=degraded) if degraded else ObjectsPurged(purged_here=count), fields=fields
            )

    api.begin(call, work(), repeat=repeat)


def batch(api: ObjectsApi, call: Call) -> None:
    body = call.read_body(_BATCH)
    body.check()
    service = api.service
    try:
        options = parse_path(service, call.plan.name)
    except Refused as refused:
        raise _error(refused) from None
    if options.key:
        raise bad("path", call.plan.name.decode("latin-1")[:80], "/v1/objects/<namespace>")
    namespace = options.namespace
    gets = [key_of(item) for item in body.get]
    puts = [(item.to_bytes(), item.put_request(service.config.value_bytes_max)) for item in body.put]
    deletes = [key_of(item) for item in body.delete]

    async def work() -> None:
        if gets:
            found = await api.isolation.get_many(namespace, gets)
            now_ms = round(service.wall_s() * 1000)
            size = sum(len(result.record.payload) for result in found.values() if result.record is not None)
            if size > BATCH_BYTES_MAX:
                raise ApiError(
                    413, "too_large", f"{size} bytes of values; at most {BATCH_BYTES_MAX} per batch: request fewer at a time", NO
                )
            call.answer(BatchRead(objects=[answer_json(key, found[key], now_ms) for key in gets]))
            return
        if puts:
            outcomes = await api.isolation.put_many(namespace, puts)
        else:
            outcomes = await asyncio.gather(*(api.isolation.delete(namespace, key) for key in deletes), return_exceptions=True)
        call.answer(BatchWritten(results=[_result(outcome) for outcome in outcomes]))

    api.begin(call, work())


def _result(outcome: WriteResult | BaseException) -> BatchResult:
    result: BatchResult = {}
    if isinstance(outcome, WriteResult):
        return {**result, **outcome_json(outcome)}
    if not isinstance(outcome, Refused):
        raise outcome
    error = _error(outcome)
    result = {**result, **error.body()}
    if "current" in error.more:
        result["current"] = error.more["current"]
    return result


def hot(api: ObjectsApi, call: Call) -> None:
    """List the most requested objects from local state."""
    limit = call.plan.number("limit", 20, HOT_MAX)
    hottest = api.service.hot
    call.answer(hottest(limit) if hottest is not None else HotListing(rate=0.0, hot=0, objects=[], keys={}))


def status(api: ObjectsApi, call: Call) -> None:
    """Report this agent's cache status from local state."""
    call.answer(api.service.status())


def _with_key(api: ObjectsApi, call: Call) -> RequestOptions:
    options = parse_path(api.service, call.plan.name)
    if not options.key:
        raise bad("path", call.plan.name.decode("latin-1")[:80], "/v1/objects/<namespace>/<key>")
    return options


def _error(refused: Refused) -> ApiError:
    status_, applied = REFUSALS[refused.code]
    if refused.is_permanent:
        return ApiError(status_, refused.code, refused.detail, "no", permanent=True)
    more: dict[str, Any] = {}
    if refused.code == "compare_failed":
        more["current"] = versions.text(refused.current.version) if refused.current is not None and not refused.current.absent else None
    return ApiError(status_, refused.code, refused.detail, applied, **more)


def _load_fields(answer: ReadResult) -> bytes:
    """The headers about a load in progress and the tiers that failed."""
    fields = b""
    if answer.token:
        fields += b"Pilotfish-Fill: %d\r\n" % answer.token
    elif answer.left_ms:
        fields += b"Pilotfish-Loading: %d\r\n" % answer.left_ms
    if answer.degraded:
        fields += b"Pilotfish-Degraded: %b\r\n" % answer.degraded.encode("ascii")
    return fields


def _head(record: Record) -> bytes:
    """Serialize the response headers that are constant for a record."""
    text = versions.text(record.version).encode("ascii")
    kind = KINDS[record.flags & (JSON | MSGPACK)]
    return b'Content-Type: %b\r\nContent-Length: %d\r\nCache-Control: no-store\r\nETag: "%b"\r\nPilotfish-Version: %b\r\n' % (
        kind,
        len(record.payload),
        text,
        text,
    )


def _cancel(task: asyncio.Task[None]) -> None:
    task.cancel()
