"""Authenticates and authorizes callers of the coordinator API."""

import hashlib
import hmac
import ssl
from collections.abc import Callable
from dataclasses import dataclass
from datetime import date
from typing import Any, Final

from aiohttp import web

from agent.core.access import Role
from agent.fleet.coordinator.config import CoordinatorConfig, CoordinatorToken
from agent.runtime.api.errors import ApiError
from agent.runtime.tls.mutual import spiffe_id

ROLES: Final[tuple[Role, ...]] = ("anyone", "viewer", "operator", "admin", "agent")
_RANK: Final = {"viewer": 1, "operator": 2, "admin": 3}


@dataclass(frozen=True, slots=True)
class Caller:
    """An API caller. `role` is empty if it has none. `by` is the authentication method: token, certificate or empty."""

    name: str
    role: str
    by: str = ""


ANONYMOUS: Final = Caller("anonymous", "")


def may(role: str, needed: Role) -> bool:
    """Whether `role` satisfies `needed`. Admin includes every role and operator includes viewer; an agent can only report."""
    if needed == "anyone" or role == "admin":
        return True
    if needed == "agent":
        return role == "agent"
    return _RANK.get(role, 0) >= _RANK[needed]


# aiohttp before 3.14 has only string keys
CALLER: Final[Any] = web.RequestKey("caller", Caller) if hasattr(web, "RequestKey") else "caller"


def caller(request: web.Request) -> Caller:
    """Return the request's caller, which handlers need for the audit log."""
    found: Caller = request[CALLER]
    return found


def _digest(header: str) -> str:
    return hashlib.sha256(header.partition(" ")[2].strip().encode("utf-8", "surrogateescape")).hexdigest()


class AccessControl:
    """`wall` returns Unix time.

    Wrong tokens are not throttled. Clients share addresses, so a limit would let one lock out the others, and generated tokens cannot
    be guessed.
    """

    def __init__(self, config: CoordinatorConfig, wall: Callable[[], float]) -> None:
        self._config = config
        self._wall = wall
        self.refused = {"token": 0, "certificate": 0, "role": 0}

    def reconfigure(self, config: CoordinatorConfig) -> None:
        """Apply the new token list."""
        self._config = config

    def identify(self, request: web.Request) -> Caller:
        """Authenticate the caller. Raises ApiError (401) for unknown credentials."""
        found = request.headers.get("Authorization")
        if found is not None:
            return self._by_token(found)
        peer = request.transport.get_extra_info("peercert") if request.transport is not None else None
        if peer:
            return self.by_certificate(peer)
        return Caller(ANONYMOUS.name, self._config.anonymous)

    def admit(self, principal: Caller, needed: Role) -> None:
        """Authorize the caller. Raises ApiError: 401 if it is anonymous, 403 if its role is insufficient."""
        if may(principal.role, needed):
            return
        self.refused["role"] += 1
        if not principal.by:
            hint = "send a bearer token ($PILOTFISH_TOKEN or --token-file in the CLI) or a client certificate"
            raise ApiError(401, "unauthenticated", f"this needs the role {needed}: {hint}")
        raise ApiError(403, "forbidden", f"{principal.name} has the role {principal.role}, and this needs {needed}")

    # -- tokens

    def _by_token(self, header: str) -> Caller:
        if (match := self.find_token(header)) is not None:
            return Caller(match.name, match.role, "token")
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

    # -- certificates

    def by_certificate(self, certificate: Any) -> Caller:
        """Identify a caller by SPIFFE ID. The longest matching prefix in `tls.roles` gives the role."""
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
