"""Authenticates and authorizes callers of the coordinator API."""

import hashlib
import hmac
import ssl
from collections.abc import Callable
from dataclasses import dataclass
from datetime import date
from typing import Any, Final, Literal

from aiohttp import web

from agent.coordinator.config import CoordinatorConfig, CoordinatorToken
from agent.runtime.api.errors import ApiError
from agent.runtime.transport.tls import spiffe_id

Role = Literal["anyone", "viewer", "operator", "admin", "agent"]
ROLES: Final[tuple[Role, ...]] = ("anyone", "viewer", "operator", "admin", "agent")
_RANK: Final = {"viewer": 1, "operator": 2, "admin": 3}

FAILURES_MAX: Final = 10
FAILURES_PER_S: Final = 1 / 6
"""From one address so many wrong tokens at once, and then one in six seconds, until it is heard no more."""
ADDRESSES_MAX: Final = 10_000
"""Addresses whose failures are counted; the one that failed longest ago goes first."""


@dataclass(frozen=True, slots=True)
class Caller:
    """`role` is empty for one who said nothing of themselves and has no role so. `by`: token, certificate or nothing."""

    name: str
    role: str
    by: str = ""


ANYBODY: Final = Caller("anonymous", "")


def may(role: str, needed: Role) -> bool:
    """admin may everything, operator what viewer may; an agent may report, and look at nothing."""
    if needed == "anyone" or role == "admin":
        return True
    if needed == "agent":
        return role == "agent"
    return _RANK.get(role, 0) >= _RANK[needed]


CALLER: Final[Any] = web.RequestKey("caller", Caller) if hasattr(web, "RequestKey") else "caller"  # aiohttp before 3.14 has texts alone


def caller(request: web.Request) -> Caller:
    """Who asks; for handlers, which need it for the audit log."""
    found: Caller = request[CALLER]
    return found


def _digest(header: str) -> str:
    return hashlib.sha256(header.partition(" ")[2].strip().encode("utf-8", "surrogateescape")).hexdigest()


class AccessControl:
    """`now`: monotonic seconds; `wall`: Unix time."""

    def __init__(self, config: CoordinatorConfig, now: Callable[[], float], wall: Callable[[], float]) -> None:
        self._config = config
        self._now = now
        self._wall = wall
        self._failures: dict[str, tuple[float, float]] = {}
        """Address to how many failures count against it, and when that was so."""
        self._welcome: dict[tuple[str, str], None] = {}
        """Address and digest of tokens that were right there; the one that was longest ago goes first."""
        self.refused = {"token": 0, "certificate": 0, "role": 0, "rate": 0}

    def reconfigure(self, config: CoordinatorConfig) -> None:
        """Take its tokens."""
        self._config = config

    def identify(self, request: web.Request) -> Caller:
        """Raises ApiError: 401 for a token or a certificate that is not known, 429 where too many came from there."""
        found = request.headers.get("Authorization")
        if found is not None:
            return self._by_token(found, request.remote or "")
        peer = request.transport.get_extra_info("peercert") if request.transport is not None else None
        if peer:
            return self.by_certificate(peer)
        return Caller(ANYBODY.name, self._config.anonymous)

    def admit(self, who: Caller, needed: Role) -> None:
        """Raises ApiError: 401 for one who said nothing, 403 for one who may not."""
        if may(who.role, needed):
            return
        self.refused["role"] += 1
        if not who.by:
            hint = "send a bearer token ($PILOTFISH_TOKEN or --token-file in the CLI) or a client certificate"
            raise ApiError(401, "unauthenticated", f"this needs the role {needed}: {hint}")
        raise ApiError(403, "forbidden", f"{who.name} has the role {who.role}, and this needs {needed}")

    # -- tokens

    def _by_token(self, header: str, address: str) -> Caller:
        digest = _digest(header)
        wait_s = self._wait_s(address)
        # Behind one address there may be many: one that goes on with an old token must not keep the others out.
        if wait_s > 0 and (address, digest) not in self._welcome:
            self.refused["rate"] += 1
            raise ApiError(429, "too_many_failures", f"too many wrong tokens from {address}: try again in {wait_s:.0f} s")
        if (match := self.find_token(header)) is not None:
            self._welcome.pop((address, digest), None)
            self._welcome[address, digest] = None
            if len(self._welcome) > ADDRESSES_MAX:
                del self._welcome[next(iter(self._welcome))]
            return Caller(match.name, match.role, "token")
        self._welcome.pop((address, digest), None)
        self._failed(address)
        self.refused["token"] += 1
        raise ApiError(401, "unauthenticated", "the token is not known, or has expired")

    def find_token(self, header: str) -> CoordinatorToken | None:
        """The unexpired token that an Authorization header carries."""
        match = None
        if header[:7].lower() == "bearer ":
            digest = _digest(header)
            for known in self._config.tokens:  # no early exit, so timing does not reveal which one matched
                if hmac.compare_digest(known.sha256, digest) and not self._expired(known):
                    match = known
        return match

    def _expired(self, token: CoordinatorToken) -> bool:
        return bool(token.expires) and date.fromtimestamp(self._wall()) >= date.fromisoformat(token.expires)

    def _wait_s(self, address: str) -> float:
        """Until another token may be tried from there."""
        count, at = self._failures.get(address, (0.0, 0.0))
        return (count - (self._now() - at) * FAILURES_PER_S - FAILURES_MAX + 1) / FAILURES_PER_S

    def _failed(self, address: str) -> None:
        now = self._now()
        count, at = self._failures.pop(address, (0.0, now))
        self._failures[address] = (max(count - (now - at) * FAILURES_PER_S, 0.0) + 1, now)
        if len(self._failures) > ADDRESSES_MAX:
            del self._failures[next(iter(self._failures))]

    # -- certificates

    def by_certificate(self, certificate: Any) -> Caller:
        """By the longest path of `tls.roles` that its SPIFFE ID begins with."""
        tls = self._config.tls
        try:
            domain, path = spiffe_id(certificate)
        except ssl.SSLError as error:
            self.refused["certificate"] += 1
            raise ApiError(401, "unauthenticated", str(error.args[0])) from None
        if tls is None or domain != tls.trust_domain:
            self.refused["certificate"] += 1
            raise ApiError(401, "unauthenticated", f"the certificate belongs to the untrusted domain {domain!r}")
        known = [prefix for prefix in tls.roles if path == prefix or path.startswith(prefix.rstrip("/") + "/")]
        role = tls.roles[max(known, key=len)] if known else ""
        return Caller(f"spiffe://{domain}{path}", role, "certificate")
