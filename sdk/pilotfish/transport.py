"""HTTP transport to one agent, with safe retries, deadlines and typed errors."""

import asyncio
import errno
import json
import random
import re
import ssl
import time
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import lru_cache, partial
from itertools import count
from typing import Any, Final
from urllib.parse import quote

import aiohttp
from yarl import URL

from pilotfish.address import Address
from pilotfish.connections import AsyncConnections, BlockingConnections, NotSent, Queued
from pilotfish.credentials import Credentials, RenewedTls
from pilotfish.errors import AgentUnreachable, Full, InvalidRequest, NotFound, OutcomeUnknown, SidecarError, Unavailable, error_of
from pilotfish.http_wire import Answer, ResponseReader, encode_request
from pilotfish.live import LiveConnection
from pilotfish.pacing import EncodingPacer
from pilotfish.portal import INLINE_CALLER, on_loop, sleep
from pilotfish.process import detect_fork, leave_to_parent, reset_after_fork
from pilotfish.recent_reads import RecentReads
from pilotfish.session import Command, OpenSession, Sessions
from pilotfish.token_batches import TokenBatches
from pilotfish.types import Item, Octets, Scope, octets

TIMEOUT_S: Final = 10.0
BACKOFF_S: Final = 0.02
"""The maximum delay before the first retry. It doubles with each retry."""
BACKOFF_S_MAX: Final = 1.0
"""The cap on the retry delay. Delays are jittered so that clients do not retry in step."""
ANSWER_S: Final = 1.0
"""Extra time for the agent to report that its own timeout expired."""
ATTEMPT_S_MIN: Final = 0.05
SERVER_TIMEOUT_S_MAX: Final = 60.0
CLOSE_S: Final = 1.0
NOT_MODIFIED: Final = 304
"""The only 3xx status of the agent. A redirect comes from a proxy, and is an error."""
FAST_WINDOW: Final = 1024
"""The smallest deduplication window with which the agent lets a session use the fast path."""

_IS_UNRESERVED: Final = re.compile(r"[\w.~-]+", re.ASCII).fullmatch
_FAIL_FAST: Final = "Pilotfish-Fail-Fast: true\r\n"
_WATCH_IDS: Final = count(1)
_NOT_SENT: Final = (NotSent, aiohttp.ClientConnectorError, aiohttp.ConnectionTimeoutError)
_SENT: Final = (aiohttp.ClientError, OSError)


@dataclass(slots=True)
class Call:
    """A request. Retries reuse its `query` and `headers`."""

    method: str
    path: str
    query: Mapping[str, str]
    headers: Mapping[str, str]
    body: bytes | None
    expect: frozenset[int] = frozenset()
    """Error statuses that are returned to the caller instead of raised."""
    watch: int = 0
    """From `new_watch_id`. A long poll with it goes over the live connection."""
    is_renewal: bool = False
    """It keeps a lease or a session alive, so it does not wait behind other requests."""
    started: float | str | None = None
    """When the work behind a write began: a Unix time, which is sent as an age, or an agent's `Pilotfish-Started`."""


class _NoSession(Exception):
    """The store has reached its limit on leases or sessions."""


class Transport:
    """Connections to one address. `timeout_s` is the default time limit of a call, including retries.

    With None it is `TIMEOUT_S`, and calls without a limit of their own fail at once in a lasting outage.
    """

    def __init__(self, address: Address, timeout_s: float | None, credentials: Credentials | None = None) -> None:
        self.address = address
        self._credentials = credentials or Credentials.from_environment()
        self.timeout_s = TIMEOUT_S if timeout_s is None else timeout_s
        self._fails_fast = timeout_s is None
        self._common_fields = f"Host: {address.authority}\r\nUser-Agent: pilotfish-python\r\n"
        self._has_token = bool(self._credentials.token or self._credentials.token_file)
        self._has_tls = address.base.startswith("https:")
        self._common_query = ""
        """Parameters that every request has."""
        self._closed = False
        self.recent_reads = RecentReads()
        self._start()
        reset_after_fork(self)

    def _start(self) -> None:
        """Create everything that belongs to one process."""
        self._tls = RenewedTls(self._credentials)
        self._connections = AsyncConnections(self.address)
        self._blocking_connections = BlockingConnections(self.address)
        self._streams: aiohttp.ClientSession | None = None
        self._live = LiveConnection(partial(self.websocket, "/v1/live", None, push="1"))
        self.token_batches = TokenBatches(self._post_tokens)
        self.pacer = EncodingPacer()

    def after_fork(self) -> None:
        leave_to_parent(*vars(self).values())
        self._start()

    async def _post_tokens(self, batch: bytes) -> list[bool]:
        call = Call("POST", "/v1/reply-tokens", {}, {"Content-Type": "application/json"}, batch)
        accepted: list[bool] = (await self.ask(call, ANSWER_S, tells_server=False)).json()["accepted"]
        return accepted

    def _ssl(self) -> ssl.SSLContext | bool:
        return self._tls.context() if self._has_tls else True

    def _stream_session(self) -> aiohttp.ClientSession:
        if self._closed:
            raise _closed()
        if self._streams is None:
            path = self.address.socket
            connector = aiohttp.UnixConnector(path, limit=0) if path else aiohttp.TCPConnector(limit=0)
            jar = aiohttp.DummyCookieJar()
            self._streams = aiohttp.ClientSession(connector=connector, cookie_jar=jar, auto_decompress=False, trust_env=False)
        return self._streams

    async def close(self) -> None:
        self._closed = True
        await self._live.close()
        if self._streams is not None:
            await self._streams.close()
        self._blocking_connections.close()
        await self._connections.close()
        await self.token_batches.close()

    def _target(self, path: str, query: Mapping[str, str], server_s: float | None = None) -> str:
        """`path` is already percent-encoded. `server_s` is the agent's time limit."""
        parameters = _trailing_query(server_s, self._common_query)
        if query:
            own = "&".join(f"{name}={quoted(value)}" for name, value in query.items())
            parameters = f"{own}&{parameters}" if parameters else own
        return f"{path}?{parameters}" if parameters else path

    def url(self, path: str, query: Mapping[str, str]) -> URL:
        return URL(self.address.base + self._target(path, query), encoded=True)

    async def once(self, call: Call, attempt_s: float, server_s: float | None, waits: bool = False, fails_fast: bool = False) -> Answer:
        """Make one attempt. Raises OSError, or aiohttp's exceptions on the live connection."""
        detect_fork()
        if self._closed:
            raise _closed()
        target = self._target(call.path, call.query, server_s)
        common_fields = self._common_fields + (_FAIL_FAST if fails_fast else "")
        authorization = self._credentials.headers().get("Authorization", "") if self._has_token else ""
        if authorization:
            common_fields += f"Authorization: {authorization}\r\n"
        if call.watch and waits and (pushed := await self._live.request(call.watch, target, authorization.removeprefix("Bearer "))):
            status, body = pushed
            return Answer(status, {}, body)
        request = encode_request(call.method, target, common_fields, call.headers, call.body)
        reader = ResponseReader(call.method != "HEAD")
        tls = self._tls.context() if self._has_tls else None
        is_inline = INLINE_CALLER.get() is not None
        if is_inline and self._blocking_connections.is_available:
            return self._blocking_connections.exchange(request, reader, tls, attempt_s)
        exchange = self._connections.exchange(
            request, reader, tls, attempt_s, is_exempt=waits or call.is_renewal, is_paced=bool(call.watch)
        )
        answer = await (on_loop(exchange) if is_inline else exchange)
        is_denied_at_start = answer.status in (401, 403) and not waits
        if call.watch and not is_denied_at_start and not _is_from_agent(answer):
            raise ConnectionError(f"a proxy responded in its place, with status {answer.status}")
        return answer

    async def stream(self, path: str, query: Mapping[str, str], headers: Mapping[str, str], silence_s: float) -> aiohttp.ClientResponse:
        """Open a streaming response. Raises aiohttp's exceptions, or SidecarError for an error response."""
        timeout = aiohttp.ClientTimeout(total=None, sock_connect=self.timeout_s, sock_read=silence_s)
        headers = {**headers, **self._credentials.headers()}
        response = await self._stream_session().get(
            self.url(path, query), headers=headers, timeout=timeout, allow_redirects=False, ssl=self._ssl()
        )
        if response.status != 200:
            body = await response.read()
            response.release()
            raise error_of(response.status, _parsed(body), Item.of)
        return response

    async def websocket(self, path: str, heartbeat_s: float | None, **query: str) -> aiohttp.ClientWebSocketResponse:
        """Open a WebSocket. Raises aiohttp's exceptions or TimeoutError."""
        async with asyncio.timeout(self.timeout_s):
            timeout = aiohttp.ClientWSTimeout(ws_close=CLOSE_S)
            return await self._stream_session().ws_connect(
                self.url(path, query),
                timeout=timeout,
                heartbeat=heartbeat_s,
                max_msg_size=0,
                ssl=self._ssl(),
                headers=self._credentials.headers(),
            )

    async def ask(
        self, call: Call, timeout_s: float | None, *, again: bool = True, waits_s: float = 0.0, tells_server: bool = True
    ) -> Answer:
        """Send a request, retrying until the timeout.

        again: the request is idempotent. If False, an attempt with an unknown outcome raises OutcomeUnknown.
        waits_s: additional time for which the agent may hold the request.
        """
        limit_s = self.timeout_s if timeout_s is None else timeout_s
        began = time.monotonic()
        end = began + limit_s
        fails_fast = self._fails_fast and timeout_s is None and not waits_s
        unknown = False
        pause = BACKOFF_S
        left_s = max(limit_s, ATTEMPT_S_MIN)
        while True:
            last: SidecarError
            retry_after_s: float | None = None
            if call.started:
                started = call.started if isinstance(call.started, str) else f"{max(time.time() - call.started, 0.0):.4f}s"
                call = replace(call, headers={**call.headers, "Pilotfish-Started": started})
            try:
                server_s = min(left_s, SERVER_TIMEOUT_S_MAX) if tells_server else None
                answer = await self.once(call, left_s + ANSWER_S + waits_s, server_s, waits_s > 0, fails_fast)
            except Queued as error:
                last = Unavailable(str(error), "busy")
            except _NOT_SENT as error:
                last = _unreachable(self.address, error)
            except _SENT as error:
                unknown = True
                last = OutcomeUnknown(f"no response from the agent at {self.address}: {type(error).__name__} {error}".rstrip(), "no_answer")
            else:
                if answer.status < 300 or answer.status == NOT_MODIFIED or answer.status in call.expect:
                    return answer
                body = _parsed(answer.body)
                last = error_of(answer.status, body, Item.of)
                if not isinstance(last, Unavailable | OutcomeUnknown):
                    if unknown and last.code in ("session_not_found", "request_too_old", "idempotency_mismatch"):
                        raise _unknown(last) from last
                    raise last
                unknown = unknown or (isinstance(body, dict) and body.get("applied") == "unknown") or isinstance(last, OutcomeUnknown)
                if isinstance(body, dict) and (body.get("permanent") or (fails_fast and body.get("lasting"))):
                    raise _unknown(last) if unknown and call.method not in ("GET", "HEAD") else last
                if last.code == "busy":
                    # Other errors ignore Retry-After: an election may finish sooner than the agent estimates.
                    with suppress(ValueError):
                        retry_after_s = float(answer.headers.get("Retry-After", "")) + random.uniform(0.0, pause)
            if unknown and not again:
                raise _unknown(last) from last
            wait = random.uniform(0.25, 1.0) * pause if retry_after_s is None else retry_after_s
            pause = min(pause * 2, BACKOFF_S_MAX)
            if end - time.monotonic() <= wait:
                raise _unknown(last) if unknown and call.method not in ("GET", "HEAD") else _timed_out(last, limit_s)
            await sleep(wait)
            left_s = max(end - time.monotonic(), ATTEMPT_S_MIN)
            if unknown and "Idempotency-Key" in call.headers:  # another replica may not have the key yet
                call = replace(call, headers={**call.headers, "Pilotfish-Retry": f"{time.monotonic() - began:.3f}s"})


class Api(Transport):
    """Transport for the application API, with exactly-once commands. `scope` selects regional or global state."""

    def __init__(
        self,
        address: Address,
        timeout_s: float | None,
        session_ttl_s: float,
        scope: Scope = "local",
        credentials: Credentials | None = None,
    ) -> None:
        super().__init__(address, timeout_s, credentials)
        self._common_query = "" if scope == "local" else f"scope={scope}"
        self._session_ttl_s = session_ttl_s

    def _start(self) -> None:
        super()._start()
        self.sessions = Sessions(self._make_session, self._keep_session, self._end_session)
        self._fast_sessions = Sessions(self._make_fast_session, self._keep_session, self._end_session)
        """Separate, so that only commands that opt in can return without a revision."""
        self.at_close: list[Callable[[], Awaitable[None]]] = []
        """Callbacks that revoke leases before the connections close."""
        self.ending: set[asyncio.Task[None]] = set()
        """Lease revocations in flight."""

    async def read(
        self, path: str, query: Mapping[str, str] | None = None, timeout_s: float | None = None, expect: frozenset[int] = frozenset()
    ) -> Answer:
        """Send a GET, with retries."""
        return await self.ask(Call("GET", path, query or {}, {}, None, expect), timeout_s)

    async def command(
        self,
        method: str,
        path: str,
        query: Mapping[str, str] | None = None,
        body: Any = None,
        timeout_s: float | None = None,
        *,
        fast: bool = False,
    ) -> Answer:
        """Send a command that is applied at most once, and exactly once on success. `body` is bytes or a JSON value."""
        headers, data = _body(body)
        detect_fork()
        sessions = self._fast_sessions if fast else self.sessions
        make = self._make_fast_session if fast else self._make_session
        make_patiently = None if timeout_s is None else partial(make, max(timeout_s, self.timeout_s))
        try:
            return await self._command_in_session(sessions, make_patiently, Call(method, path, query or {}, headers, data), timeout_s)
        except _NoSession:  # a store that has no room for a session must still take the commands that empty it
            return await self.ask(Call(method, path, query or {}, headers, data), timeout_s, again=False)

    async def _command_in_session(self, sessions: Sessions, make: OpenSession | None, bare: Call, timeout_s: float | None) -> Answer:
        while True:
            command = Command()
            try:
                async with sessions.command(make, command) as numbers:
                    return await self.ask(replace(bare, headers={**bare.headers, **numbers}), timeout_s)
            except SidecarError as error:
                if command.numbers is None or error.code not in ("session_not_found", "request_too_old"):
                    raise
                sessions.forget(str(command.numbers.session))
                if isinstance(error, OutcomeUnknown):
                    raise
                # The session expired while idle and the command was not applied. Retry in a new session.
            except BaseException:
                sessions.finish(command)  # a signal handler may have interrupted the context manager itself
                raise

    async def plain(
        self, method: str, path: str, body: Any = None, timeout_s: float | None = None, *, again: bool = True, waits_s: float = 0.0
    ) -> Answer:
        """Send a command without a session. It must be idempotent (`again`), or the caller must handle an unknown outcome."""
        headers, data = _body(body)
        return await self.ask(Call(method, path, {}, headers, data), timeout_s, again=again, waits_s=waits_s)

    async def renew(self, path: str, timeout_s: float) -> None:
        """Keep the lease or session at `path` alive."""
        headers, data = _body({})
        await self.ask(Call("POST", f"{path}/keepalive", {}, headers, data, is_renewal=True), timeout_s)

    async def _make_fast_session(self, timeout_s: float | None = None) -> tuple[int, int, float]:
        return await self._make_session(timeout_s, window=FAST_WINDOW)

    async def _make_session(self, timeout_s: float | None = None, **options: int) -> tuple[int, int, float]:
        try:
            answer = await self.plain("POST", "/v1/sessions", {"ttl": duration(self._session_ttl_s), **options}, timeout_s)
        except Full:
            raise _NoSession from None
        fields = answer.json()
        return int(fields["session"]), int(fields["window"]), float(fields["ttl_s"])

    async def _keep_session(self, session: int) -> bool:
        try:
            await self.renew(f"/v1/sessions/{session}", self._session_ttl_s / 3)
        except NotFound:
            return False
        except SidecarError:
            return True
        return True

    async def _end_session(self, session: int) -> None:
        with suppress(SidecarError):
            await self.plain("DELETE", f"/v1/sessions/{session}", None, CLOSE_S)

    async def close(self) -> None:
        await asyncio.gather(*(call() for call in list(self.at_close)))
        if self.ending:
            await asyncio.wait(self.ending, timeout=CLOSE_S)
        await asyncio.gather(self.sessions.close(), self._fast_sessions.close())
        await super().close()


def json_body(value: Any, *, allow_nan: bool = False) -> bytes:
    """In UTF-8, since escapes take up to three times as much of the agent's limit. A lone surrogate has only its escape."""
    return json.dumps(value, ensure_ascii=False, allow_nan=allow_nan).encode(errors="backslashreplace")


def _body(body: Any) -> tuple[dict[str, str], bytes | None]:
    if body is None:
        return {}, None
    if isinstance(body, bytes):
        return {"Content-Type": "application/octet-stream"}, body
    return {"Content-Type": "application/json"}, json_body(body, allow_nan=True)


def _parsed(body: bytes) -> Any:
    try:
        return json.loads(body)
    except ValueError:
        return {}


def _is_from_agent(answer: Answer) -> bool:
    """Whether the response to a watch is a page or an error of ours. A load balancer without a backend may send anything."""
    body = _parsed(answer.body)
    if not isinstance(body, dict):
        return False
    if answer.status == 200:
        return "cursor" in body or "sequence" in body
    return "error" in body and "detail" in body


def may_pass(error: SidecarError) -> bool:
    """Whether a watch that has worked before should try again."""
    is_from_proxy = error.code in (f"http_{error.status}", "bad_answer")
    return isinstance(error, AgentUnreachable | Unavailable | OutcomeUnknown) or is_from_proxy or error.status == 500


@lru_cache(maxsize=64)
def _trailing_query(server_s: float | None, common: str) -> str:
    """A first attempt nearly always has the same time limit."""
    timeout = "" if server_s is None else f"timeout={duration(server_s)}"
    return "&".join(filter(None, (timeout, common)))


def _closed() -> SidecarError:
    return SidecarError("this Sidecar is closed: create a new one", "closed")


def _unreachable(address: Address, error: Exception) -> AgentUnreachable:
    detail = f"no agent answers at {address} ({address.source}): {error}"
    if address.hint and isinstance(error, OSError) and error.errno == errno.ECONNREFUSED:
        detail += f"; {address.hint}"
    return AgentUnreachable(detail, "unreachable")


def _unknown(last: SidecarError) -> SidecarError:
    if isinstance(last, OutcomeUnknown):
        return last
    return OutcomeUnknown(f"the command may have been carried out: {last.detail}", last.code, last.status)


def _timed_out(last: SidecarError, limit_s: float) -> SidecarError:
    if isinstance(last, OutcomeUnknown):
        return Unavailable(f"{last.detail}; tried for {limit_s:g} s", last.code, last.status)
    return type(last)(f"{last.detail}; tried for {limit_s:g} s", last.code, last.status)


def new_watch_id() -> int:
    """An ID for the successive long polls of one watch."""
    return next(_WATCH_IDS)


def duration(seconds: float) -> str:
    return f"{max(int(seconds * 1000), 1)}ms"


def segment(name: Octets) -> str:
    """Encode a key or name as a path segment. Raises InvalidRequest if empty, which would address the whole collection."""
    if not name:
        raise InvalidRequest("an empty key or name; expected at least one character", "bad_request")
    if isinstance(name, str) and _IS_UNRESERVED(name) and name.strip("."):
        return name
    return quoted(octets(name))


@lru_cache(maxsize=1024)
def _quoted_text(text: str) -> str:
    """A streamed reply sends the same names with every token."""
    return quoted(text.encode("utf-8", "surrogateescape"))


def quoted(value: str | bytes) -> str:
    """Percent-encode a path segment or query value. Strings may carry arbitrary bytes through surrogateescape."""
    if isinstance(value, str):
        return _quoted_text(value)
    # Unescaped, "." and ".." would be resolved as dot segments.
    return quote(value, safe="").replace(".", "%2E") if value in (b".", b"..") else quote(value, safe="")
