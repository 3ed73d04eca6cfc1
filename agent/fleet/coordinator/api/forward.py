"""Forwards API requests from followers to the leader with a signed assertion of the caller's identity.

The assertion is a MAC under a secret in the shared store. It works for tokens and certificates alike, and the leader never trusts a
source address.
"""

import base64
import hashlib
import hmac
import ssl
from collections.abc import Callable
from typing import Final

import aiohttp
import msgspec
from aiohttp import web

from agent.fleet.coordinator.access_control import Caller
from agent.fleet.coordinator.peers import Peer
from agent.runtime.api.errors import NO, UNKNOWN, ApiError
from agent.runtime.http_client import client_session

HEADER: Final = "Pilotfish-Caller"
AGE_S_MAX: Final = 30.0
"""Maximum age of an assertion, in either direction, to allow for clock skew between replicas."""
CONNECT_S: Final = 1.0
SILENCE_S: Final = 45.0
"""Read timeout. Event streams send a keep-alive every 15 s."""
_KEPT: Final = ("Accept", "Content-Type", "Last-Event-ID", "If-Match", "If-None-Match")
_NOT_KEPT: Final = frozenset(("connection", "keep-alive", "transfer-encoding", "date", "server"))


class CallerAssertion(msgspec.Struct, frozen=True):
    """A replica's statement of who made a request, bound to that request. `at` is Unix time."""

    name: str
    role: str
    by: str
    at: float
    method: str
    target: str
    body: str


class Forwarder:
    """`secret` returns the replicas' shared key, `client` the client TLS context or None, and `wall` Unix time."""

    def __init__(self, secret: Callable[[], bytes], client: Callable[[], ssl.SSLContext | None], wall: Callable[[], float]) -> None:
        self._secret = secret
        self._client = client
        self._wall = wall
        self._session: aiohttp.ClientSession | None = None
        self.count = 0

    async def close(self) -> None:
        if self._session is not None:
            await self._session.close()

    # -- on the leader

    async def forwarded_caller(self, request: web.Request) -> Caller | None:
        """Return the caller asserted by another replica, or None if not forwarded. Raises ApiError for an invalid assertion."""
        given = request.headers.get(HEADER)
        if given is None:
            return None
        text, _, mac = given.partition(".")
        if not self._secret() or not hmac.compare_digest(self._mac(text).encode(), _header_bytes(mac)):
            raise ApiError(401, "unauthenticated", f"{HEADER} was not issued by a replica of this coordinator")
        assertion = msgspec.json.decode(base64.urlsafe_b64decode(text), type=CallerAssertion)
        if abs(self._wall() - assertion.at) > AGE_S_MAX:
            raise ApiError(401, "unauthenticated", f"{HEADER} is {self._wall() - assertion.at:.0f} s old: do the replicas' clocks agree?")
        if (assertion.method, assertion.target, assertion.body) != (request.method, request.path_qs, _digest(await request.read())):
            raise ApiError(401, "unauthenticated", f"{HEADER} belongs to another request")
        return Caller(assertion.name, assertion.role, assertion.by)

    def _mac(self, text: str) -> str:
        return hmac.new(self._secret(), _header_bytes(text), hashlib.sha256).hexdigest()

    # -- on a follower

    async def forward(self, request: web.Request, caller: Caller, leader: Peer | None) -> web.StreamResponse:
        """Relay the request to the leader and stream back its response. Raises ApiError if there is no response."""
        if leader is None:
            raise no_leader("no replica leads now")
        self.count += 1
        body = await request.read()
        assertion = CallerAssertion(caller.name, caller.role, caller.by, self._wall(), request.method, request.path_qs, _digest(body))
        text = base64.urlsafe_b64encode(msgspec.json.encode(assertion)).decode()
        headers = {name: request.headers[name] for name in _KEPT if name in request.headers}
        headers[HEADER] = f"{text}.{self._mac(text)}"
        if self._session is None:
            timeout = aiohttp.ClientTimeout(total=None, sock_connect=CONNECT_S, sock_read=SILENCE_S)
            self._session = client_session(timeout, auto_decompress=False)
        context = self._client()
        url = f"{'https' if context is not None else 'http'}://{leader.address}{request.path_qs}"
        response: web.StreamResponse | None = None
        try:
            async with self._session.request(
                request.method, url, headers=headers, data=body or None, ssl=context or True, allow_redirects=False
            ) as upstream:
                kept = {name: value for name, value in upstream.headers.items() if name.lower() not in _NOT_KEPT}
                response = web.StreamResponse(status=upstream.status, headers=kept)
                await response.prepare(request)
                async for chunk in upstream.content.iter_any():
                    await response.write(chunk)
                await response.write_eof()
                return response
        except aiohttp.ClientConnectorError as error:
            raise no_leader(f"the leader {leader.id} does not respond at {leader.address}: {error.strerror}") from None
        except (aiohttp.ClientError, TimeoutError) as error:
            if response is None:
                cause = error if isinstance(error, aiohttp.ClientSSLError) else type(error).__name__
                text = f"the leader {leader.id} did not respond: {cause}"
                raise (no_leader(text) if request.method == "GET" else ApiError(504, "no_answer", text, UNKNOWN)) from None
            if request.transport is not None:
                request.transport.abort()  # so the client cannot mistake a truncated response for a complete one
            return response


def no_leader(text: str) -> ApiError:
    """Build a 503 error: the request was not applied and can be retried soon."""
    return ApiError(503, "no_leader", f"{text}; another replica takes over within 10 s", NO)


def _header_bytes(text: str) -> bytes:
    """Encode a header value, which may contain arbitrary bytes."""
    return text.encode("utf-8", "surrogateescape")


def _digest(body: bytes) -> str:
    return hashlib.sha256(body).hexdigest()
