"""Decides whether a caller's role and grants cover what a request needs."""

import asyncio
import time
from collections.abc import Callable
from functools import lru_cache
from typing import Final

from agent.consensus.machine.sorted_keys import end_of_prefix
from agent.core.access import RequiredGrant
from agent.core.identity.policy import identity_matches
from agent.fleet.coordinator.access_control import ANONYMOUS, AccessControl, Caller, may
from agent.fleet.coordinator.config import CoordinatorConfig
from agent.framework.access_config import AccessConfig, AccessGrant
from agent.framework.exposure import is_loopback
from agent.runtime.api.errors import NO, ApiError

SERVICE_ACCOUNT: Final = "service account"
MEMBER: Final = "member"
CALLERS_MAX: Final = 1024
"""Whose grants are cached."""


def _covers(grant: AccessGrant, need: RequiredGrant) -> bool:
    if grant.resource != need.resource or grant.allow not in ("write", need.operation):
        return False
    if need.name is None or not grant.prefix:
        return True
    prefix = grant.prefix.encode()
    ends_within_prefix = need.end is None or b"" < need.end <= end_of_prefix(prefix)
    return need.name.startswith(prefix) and ends_within_prefix


def reserved() -> ApiError:
    return ApiError(403, "forbidden", "this key prefix is reserved for Pilotfish itself", NO)


def _is_in_pod(transport: asyncio.BaseTransport) -> bool:
    peer = transport.get_extra_info("peername")
    return transport.get_extra_info("ssl_object") is None and (not isinstance(peer, tuple) or is_loopback(peer[0]))


class Policy:
    def __init__(self, config: AccessConfig, own_identity: Callable[[], str] = str) -> None:
        self._grants = config.grants
        self._own_identity = own_identity
        self._accounts = {name: grants for name, grants in config.grants.items() if name.startswith("/ns/")}
        self._grants_of = lru_cache(CALLERS_MAX)(self._find_grants)
        self._anonymous = Caller(ANONYMOUS.name, config.anonymous)
        self._identities = AccessControl(CoordinatorConfig(tokens=config.tokens, tls=config.tls), time.time)

    def identify(self, authorization: str | None, transport: asyncio.BaseTransport | None) -> Caller:
        """Raises ApiError (401). Failures are not throttled: local callers share an address, so one could lock out the rest."""
        if authorization is not None:
            if (token := self._identities.find_token(authorization)) is None:
                raise ApiError(401, "unauthenticated", "the token is unknown or has expired", NO)
            return Caller(token.name, token.role, "token")
        certificate = transport.get_extra_info("peercert") if transport is not None else None
        if certificate:
            return self._identities.by_certificate(certificate)
        if self._accounts and transport is not None and _is_in_pod(transport) and (identity := self._own_identity()):
            return Caller(identity, self._anonymous.role, SERVICE_ACCOUNT)
        return self._anonymous

    def workload(self, identity: str) -> Caller:
        """Another member, by the SPIFFE ID in its certificate."""
        return Caller(identity, self._anonymous.role, MEMBER)

    def _find_grants(self, name: str, by: str) -> tuple[AccessGrant, ...]:
        if by not in (SERVICE_ACCOUNT, MEMBER):
            return self._grants.get(name, ())
        domain = name.split("/")[2]
        holders = [ANONYMOUS.name, *(pattern for pattern in self._accounts if identity_matches(pattern, name, domain))]
        if by == MEMBER:
            holders.append(name)
        return tuple(grant for holder in holders for grant in self._grants.get(holder, ()))

    def allows(self, caller: Caller, need: RequiredGrant) -> bool:
        """No role covers the system's keys: changing them would bypass the coordinator's audit log."""
        if any(_covers(grant, need) for grant in self._grants_of(caller.name, caller.by)):
            return True
        return need.resource != "system" and may(caller.role, need.role)

    def allows_part(self, caller: Caller, need: RequiredGrant) -> bool:
        """Whether the caller has the grant for some of the names that start with `need.name`."""
        prefixes = (grant.prefix.encode() for grant in self._grants_of(caller.name, caller.by))
        names = [need.name, *(prefix for prefix in prefixes if prefix.startswith(need.name or b""))]
        return any(self.allows(caller, need._replace(name=name)) for name in names)

    def require(self, caller: Caller, need: RequiredGrant) -> None:
        """Raises ApiError (401, 403)."""
        if self.allows(caller, need):
            return
        if need.resource == "system":
            raise reserved()
        if not caller.by:
            hint = "send a bearer token ($PILOTFISH_ACCESS_TOKEN in the SDK and CLI) or a client certificate"
            raise ApiError(401, "unauthenticated", f"this request needs {need}: {hint}", NO)
        raise ApiError(403, "forbidden", f"{caller.name} needs {need}", NO)
