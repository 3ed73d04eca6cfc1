"""Enforces the mTLS mode and authorization rules on inbound traffic, and passes the caller's identity to the application."""

from typing import Final

from agent.core.http.fields import Field, parse_line
from agent.core.http.head import RequestHead
from agent.core.identity.config import AuthorizationRule, IdentityConfig
from agent.core.identity.policy import ANONYMOUS, allows_everything, allows_request, rules_for
from agent.proxy.http.spellings import Spellings
from agent.proxy.telemetry.inbound import SELF, CallerCounters, InboundCounters, Source
from agent.runtime.log import Logger

IDENTITY_HEADER: Final = b"x-pilotfish-identity"
_IDENTITY_SPELLINGS: Final = Spellings(frozenset({IDENTITY_HEADER}))


def without_identity(fields: list[Field]) -> list[Field]:
    return [field for field in fields if not _IDENTITY_SPELLINGS.includes(field.name)]


class Peer:
    """The caller on one inbound connection. `identity` is its verified SPIFFE ID or empty; `port` is the application's."""

    def __init__(self, identity: str, address: str, port: int, https: bool) -> None:
        self.identity = identity
        self.address = address
        self.port = port
        self.https = https
        self.is_self = False
        """The pod is calling itself, which no rule forbids: it could use loopback instead."""
        self.field: Field | None = parse_line(b"X-Pilotfish-Identity: " + identity.encode()) if identity else None
        self.config: IdentityConfig | None = None
        """The configuration from which `rules` and `unrestricted` were derived."""
        self.rules: list[AuthorizationRule] = []
        self.unrestricted = False
        self._last: RequestHead | None = None
        self._stamped: RequestHead | None = None
        self._counters: CallerCounters | None = None
        self._source: Source | None = None

    def counters_in(self, inbound: InboundCounters, now: float) -> CallerCounters:
        """Call as a request or relayed connection begins."""
        counters = self._counters
        if counters is None:
            counters = inbound.of(SELF if self.is_self else self.identity, self.port)
            self._counters = counters
        if not self.identity:
            source = self._source
            if source is None or not source.is_listed:
                source = counters.source(self.address)
                self._source = source
            source.called_at = now
        return counters

    def stamp(self, head: RequestHead) -> RequestHead:
        """A copy of the head whose only identity header is the verified one. Parsed heads are shared between connections."""
        if head is self._last and self._stamped is not None:
            return self._stamped
        fields = without_identity(head.fields)
        if self.field is not None:
            fields.append(self.field)
        stamped = head.with_fields(fields)
        if self.field is not None:
            stamped.flags |= self.field.flags
        if IDENTITY_HEADER in head.named_by_connection():
            stamped.options = head.connection_options() - {IDENTITY_HEADER}
        self._last = head
        self._stamped = stamped
        return stamped


class Authorizer:
    """Decides, logs and counts. A reload replaces `config`, which then also applies to open connections."""

    def __init__(self, config: IdentityConfig, log: Logger) -> None:
        self.config = config
        self.log = log
        self.denials = {"plaintext": 0, "rule": 0, "dry_run": 0}

    def _resolve(self, peer: Peer) -> None:
        config = peer.config = self.config
        policy = config.authorization
        accepted = bool(peer.identity) or config.mode == "permissive"
        peer.rules = rules_for(policy, config.trust_domain, peer.identity, peer.port) if accepted and policy is not None else []
        peer.unrestricted = accepted and (policy is None or peer.is_self or allows_everything(peer.rules))

    def admits_request(self, peer: Peer, head: RequestHead) -> bool:
        if peer.config is not self.config:
            self._resolve(peer)
        if peer.unrestricted:
            return True
        method, path = head.method.decode("latin-1"), head.path.decode("latin-1")
        return allows_request(peer.rules, method, path) or not self._deny(peer, method, path)

    def admits_tcp(self, peer: Peer) -> bool:
        self._resolve(peer)
        return peer.unrestricted or not self._deny(peer, "", "")

    def would_admit_tcp(self, peer: Peer) -> bool:
        """`admits_tcp` without recording a denial."""
        self._resolve(peer)
        return peer.unrestricted or self._reason(peer) == "dry_run"

    def _reason(self, peer: Peer) -> str:
        if not peer.identity and self.config.mode == "strict":
            return "plaintext"
        policy = self.config.authorization
        return "dry_run" if policy is not None and policy.dry_run else "rule"

    def _deny(self, peer: Peer, method: str, path: str) -> bool:
        """Record a denial, and return whether to enforce it."""
        reason = self._reason(peer)
        self.denials[reason] += 1
        caller = peer.identity or ANONYMOUS
        self.log.warning("access denied", reason=reason, caller=caller, client=peer.address, port=peer.port, method=method, path=path[:256])
        return reason != "dry_run"
