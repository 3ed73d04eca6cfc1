"""Decides whether a caller's role and grants cover what a request needs."""

import asyncio
import time
from typing import NamedTuple

from agent.coordinator.access_control import ANONYMOUS, AccessControl, Caller, Role, may
from agent.coordinator.config import CoordinatorConfig
from agent.core.machine.sorted_keys import end_of_prefix
from agent.framework.access_config import AccessConfig, AccessGrant, Operation, Resource
from agent.runtime.api.errors import NO, ApiError


class RequiredGrant(NamedTuple):
    """A grant that a request needs, unless the caller has `role`."""

    resource: Resource | None
    """None: only the role will do."""
    operation: Operation = "read"
    name: bytes | None = None
    """A name, a prefix or the start of a range. None: a grant on any prefix will do."""
    end: bytes | None = None
    """The end of a range; empty if it is unbounded."""
    role: Role = "admin"

    def covered_by(self, grant: AccessGrant) -> bool:
        if grant.resource != self.resource or grant.allow not in ("write", self.operation):
            return False
        if self.name is None or not grant.prefix:
            return True
        prefix = grant.prefix.encode()
        return self.name.startswith(prefix) and (self.end is None or b"" < self.end <= end_of_prefix(prefix))

    def __str__(self) -> str:
        if self.resource is None:
            return f"the role {self.role}"
        name = "" if self.name is None else f" {self.name[:100].decode(errors='replace')!r}"
        grant = f"{self.operation} access to {self.resource}{'' if self.end is None else ' in the whole range from'}{name}"
        return grant if self.role == "admin" else f"the role {self.role} or {grant}"


def reserved() -> ApiError:
    return ApiError(403, "forbidden", "this key prefix is reserved for Pilotfish itself", NO)


class Policy:
    def __init__(self, config: AccessConfig) -> None:
        self._grants = config.grants
        self._anonymous = Caller(ANONYMOUS.name, config.anonymous)
        self._identities = AccessControl(CoordinatorConfig(tokens=config.tokens, tls=config.tls), time.monotonic, time.time)

    def identify(self, authorization: str | None, transport: asyncio.BaseTransport | None) -> Caller:
        """Raises ApiError (401). Failures are not throttled: local callers share an address, so one could lock out the rest."""
        if authorization is not None:
            if (token := self._identities.find_token(authorization)) is None:
                raise ApiError(401, "unauthenticated", "the token is unknown or has expired", NO)
            return Caller(token.name, token.role, "token")
        certificate = transport.get_extra_info("peercert") if transport is not None else None
        return self._identities.by_certificate(certificate) if certificate else self._anonymous

    def allows(self, caller: Caller, need: RequiredGrant) -> bool:
        """No role covers the system's keys: changing them would bypass the coordinator's audit log."""
        if any(need.covered_by(grant) for grant in self._grants.get(caller.name, ())):
            return True
        return need.resource != "system" and may(caller.role, need.role)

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
