"""HTTP transport to one agent, with safe retries, deadlines and typed errors."""

import asyncio
import errno
import json
import random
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
from pilotfish.credentials import Credentials, RenewedTls
from pilotfish.errors import AgentUnreachable, Full, InvalidRequest, NotFound, OutcomeUnknown, SidecarError, Unavailable, error_of
from pilotfish.live import LiveConnection
from pilotfish.session import OpenSession, Sessions
from pilotfish.token_batches import TokenBatches
from pilotfish.types import Item, Octets, Scope, octets

TIMEOUT_S: Final = 10.0
BACKOFF_S: Final = 0.02
"""The maximum delay before the first retry. It doubles with each retry."""
BACKOFF_S_MAX: Final = 1.0
"""The cap on the retry delay. Delays are jittered so that clients do not retry in step."""
ANSWER_S: Final = 1.0
"""Extra time for the agent to report that its own timeout expired."""
SERVER_TIMEOUT_S_MAX: Final = 60.0
CLOSE_S: Final = 1.0
CONNECTIONS_MAX: Final = 256
FAST_WINDOW: Final = 1024
"""The smallest deduplication window with which the agent lets a session use the fast path."""

_WATCH_IDS: Final = count(1)
_NOT_SENT: Final = (aiohttp.ClientConnectorError, aiohttp.ConnectionTimeoutError)
_SENT: Final = (aiohttp.ClientError, TimeoutError, ConnectionError)


@dataclass(frozen=True, slots=True)
class Answer:
    status: int
    headers: Mapping[str, str]
    body: bytes

    def json(self) -> Any:
        """Parse the body. Raises SidecarError if it is not JSON."""
        try:
            return json.loads(self.body) if self.body else {}
        except ValueError as error:
            raise SidecarError(f"the agent's response is not JSON: {error}", "bad_answer", self.status) from error

    @property
    def revision(self) -> int:
        return int(self.headers.get("Pilotfish-Revision", "0"))


@dataclass(frozen=True, slots=True)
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


class _NoSession(Exception):
    """The store has reached its limit on leases or sessions."""


class Transport:
    """Connections to one address. `timeout_s` is the default time limit of a call, including retries.

    With None it is `TIMEOUT_S`, and calls without a limit of their own fail at once in a lasting outage.
    """

    def __init__(self, address: Address, timeout_s: float | None, credentials: Credentials | None = None) -> None:
        self.address = address
        self._credentials = credentials or Credentials.from_environment()
        self._tls = RenewedTls(self._credentials)
        self.timeout_s = TIMEOUT_S if timeout_s is None else timeout_s
        self._fails_fast = timeout_s is None
        self._http: dict[bool, aiohttp.ClientSession] = {}
        self._closed = False
        self._live = LiveConnection(partial(self.websocket, "/v1/live", None, push="1"))
        self.token_batches = TokenBatches(self._post_tokens)

    async def _post_tokens(self, batch: bytes) -> list[bool]:
        call = Call("POST", "/v1/reply-tokens", {}, {"Content-Type": "application/json"}, batch)
        accepted: list[bool] = (await self.ask(call, ANSWER_S, tells_server=False)).json()["accepted"]
        return accepted

    def _ssl(self) -> ssl.SSLContext | bool:
        return self._tls.context() if self.address.base.startswith("https:") else True

    def _session(self, *, waits: bool = False) -> aiohttp.ClientSession:
        """Watches and queued requests (`waits`) use a separate, unlimited pool so that they cannot block lease renewals."""
        if self._closed:
            raise SidecarError("this Sidecar is closed: create a new one", "closed")
        if waits not in self._http:
            connector: aiohttp.BaseConnector
            limit = 0 if waits else CONNECTIONS_MAX
            if self.address.socket:
                connector = aiohttp.UnixConnector(self.address.socket, limit=limit)
            else:
                connector = aiohttp.TCPConnector(limit=limit)
            jar = aiohttp.DummyCookieJar()
            self._http[waits] = aiohttp.ClientSession(connector=connector, cookie_jar=jar, auto_decompress=False, trust_env=False)
        return self._http[waits]

    async def close(self) -> None:
        self._closed = True
        await self._live.close()
        while self._http:
            await self._http.popitem()[1].close()
        await self.token_batches.close()

    def url(self, path: str, query: Mapping[str, str]) -> URL:
        """Build a URL from a path that is already percent-encoded."""
        text = "&".join(f"{name}={quoted(value)}" for name, value in query.items())
        return URL(f"{self.address.base}{path}{'?' + text if text else ''}", encoded=True)

    async def once(self, call: Call, attempt_s: float, server_s: float | None, waits: bool = False) -> Answer:
        """Make one attempt. Raises aiohttp's exceptions or TimeoutError."""
        query = dict(call.query) if server_s is None else {**call.query, "timeout": duration(server_s)}
        timeout = aiohttp.ClientTimeout(total=attempt_s)
        if call.watch:  # a large page may take any time, as long as it keeps arriving
            timeout = aiohttp.ClientTimeout(connect=attempt_s, sock_read=attempt_s)
        url = self.url(call.path, query)
        if call.watch and waits:
            token = self._credentials.headers().get("Authorization", "").removeprefix("Bearer ")
            if (pushed := await self._live.request(call.watch, url.raw_path_qs, token)) is not None:
                status, body = pushed
                return Answer(status, {}, body)
        async with self._session(waits=waits).request(
            call.method,
            url,
            headers={**call.headers, **self._credentials.headers()},
            data=call.body,
            timeout=timeout,
            allow_redirects=False,
            ssl=self._ssl(),
        ) as response:
            answer = Answer(response.status, response.headers, await response.read())
        is_denied_at_start = answer.status in (401, 403) and not waits
        if call.watch and not is_denied_at_start and not _is_from_agent(answer):
            raise ConnectionError(f"a proxy responded in its place, with status {answer.status}")
        return answer

    async def stream(self, path: str, query: Mapping[str, str], headers: Mapping[str, str], silence_s: float) -> aiohttp.ClientResponse:
        """Open a streaming response. Raises aiohttp's exceptions, or SidecarError for an error response."""
        timeout = aiohttp.ClientTimeout(total=None, sock_connect=self.timeout_s, sock_read=silence_s)
        headers = {**headers, **self._credentials.headers()}
        response = await self._session(waits=True).get(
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
            return await self._session(waits=True).ws_connect(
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
        end = time.monotonic() + limit_s
        fails_fast = self._fails_fast and timeout_s is None and not waits_s
        if fails_fast:
            call = replace(call, headers={**call.headers, "Pilotfish-Fail-Fast": "true"})
        unknown = False
        pause = BACKOFF_S
        while True:
            left = end - time.monotonic()
            wait = random.uniform(0.25, 1.0) * pause
            last: SidecarError
            try:
                server_s = min(max(left, 0.05), SERVER_TIMEOUT_S_MAX) if tells_server else None
                answer = await self.once(call, max(left, 0.05) + ANSWER_S + waits_s, server_s, waits_s > 0)
            except _NOT_SENT as error:
                last = _unreachable(self.address, error)
            except _SENT as error:
                unknown = True
                last = OutcomeUnknown(f"no response from the agent at {self.address}: {type(error).__name__} {error}".rstrip(), "no_answer")
            else:
                if answer.status < 400 or answer.status in call.expect:
                    return answer
                body = _parsed(answer.body)
                last = error_of(answer.status, body, Item.of)
                if not isinstance(last, Unavailable | OutcomeUnknown):
                    if unknown and last.code in ("session_not_found", "request_too_old", "idempotency_mismatch"):
                        raise _unknown(last) from last
                    raise last
                unknown = unknown or (isinstance(body, dict) and body.get("applied") == "unknown") or isinstance(last, OutcomeUnknown)
                if fails_fast and isinstance(body, dict) and body.get("lasting"):
                    raise _unknown(last) if unknown and call.method not in ("GET", "HEAD") else last
                if last.code == "busy":
                    # Other errors ignore Retry-After: an election may finish sooner than the agent estimates.
                    with suppress(ValueError):
                        wait = float(answer.headers.get("Retry-After", ""))
            if unknown and not again:
                raise _unknown(last) from last
            pause = min(pause * 2, BACKOFF_S_MAX)
            if end - time.monotonic() <= wait:
                raise _unknown(last) if unknown and call.method not in ("GET", "HEAD") else _timed_out(last, limit_s)
            await asyncio.sleep(wait)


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
        self._scope = {} if scope == "local" else {"scope": scope}
        self._session_ttl_s = session_ttl_s
        self.sessions = Sessions(self._make_session, self._keep_session, self._end_session)
        self._fast_sessions = Sessions(self._make_fast_session, self._keep_session, self._end_session)
        """Separate, so that only commands that opt in can return without a revision."""
        self.at_close: list[Callable[[], Awaitable[None]]] = []
        """Callbacks that revoke leases before the connections close."""
        self.ending: set[asyncio.Task[None]] = set()
        """Lease revocations in flight."""

    def url(self, path: str, query: Mapping[str, str]) -> URL:
        return super().url(path, {**query, **self._scope})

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
        sessions = self._fast_sessions if fast else self.sessions
        make = self._make_fast_session if fast else self._make_session
        make_patiently = None if timeout_s is None else partial(make, max(timeout_s, self.timeout_s))
        try:
            return await self._command_in_session(sessions, make_patiently, Call(method, path, query or {}, headers, data), timeout_s)
        except _NoSession:  # a store that has no room for a session must still take the commands that empty it
            return await self.ask(Call(method, path, query or {}, headers, data), timeout_s, again=False)

    async def _command_in_session(self, sessions: Sessions, make: OpenSession | None, bare: Call, timeout_s: float | None) -> Answer:
        while True:
            async with sessions.command(make) as numbers:
                call = replace(bare, headers={**bare.headers, **numbers})
                try:
                    return await self.ask(call, timeout_s)
                except SidecarError as error:
                    if error.code not in ("session_not_found", "request_too_old"):
                        raise
                    sessions.forget(numbers["Pilotfish-Session"])
                    if isinstance(error, OutcomeUnknown):
                        raise
                    # The session expired while idle and the command was not applied. Retry in a new session.

    async def plain(
        self, method: str, path: str, body: Any = None, timeout_s: float | None = None, *, again: bool = True, waits_s: float = 0.0
    ) -> Answer:
        """Send a command without a session. It must be idempotent (`again`), or the caller must handle an unknown outcome."""
        headers, data = _body(body)
        return await self.ask(Call(method, path, {}, headers, data), timeout_s, again=again, waits_s=waits_s)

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
            await self.plain("POST", f"/v1/sessions/{session}/keepalive", {}, self._session_ttl_s / 3)
        except NotFound:
            return False
        except SidecarError:
            return True
        return True

    async def _end_session(self, session: int) -> None:
        with suppress(SidecarError):
            await self.plain("DELETE", f"/v1/sessions/{session}", None, CLOSE_S)

    async def close(self) -> None:
        if self._http:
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


def _unreachable(address: Address, error: Exception) -> AgentUnreachable:
    detail = f"no agent answers at {address} ({address.source}): {_explained(error)}"
    if address.hint and isinstance(error, OSError) and error.errno == errno.ECONNREFUSED:
        detail += f"; {address.hint}"
    return AgentUnreachable(detail, "unreachable")


def _explained(error: Exception) -> str:
    if "CA cert does not include key usage" in str(error):
        return f"{error}; for Python 3.13+, reissue the CA with `openssl req -x509 -addext keyUsage=critical,keyCertSign,cRLSign`"
    return str(error)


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
