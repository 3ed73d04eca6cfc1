"""Settings under `coordinator:`. An agent without a coordinator loads only this module and `validate`."""

from typing import Annotated, Literal

from msgspec import Meta, Struct

from agent.core.security import StreamSecurity
from agent.core.units import Address, Duration, Positive
from agent.fleet.control.core.health import PerformanceTargets, ServiceObjective
from agent.fleet.coordinator.failure.config import CoordinatorInsights, RecoveryConfig
from agent.fleet.coordinator.scaling.config import CoordinatorScaling

UNAUTHENTICATED_STORE_TOKEN = "pilotfish-coordinator"
"""Not a secret: it tells an agent without `access` that the caller is a coordinator in another process."""


class CoordinatorStore(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The coordinator's storage backend."""

    kind: Literal["memory", "group", "etcd"] = "memory"
    """``memory``: not persistent, for a single replica. ``group``: a consensus group, this process's own if it has ``consensus``. ``etcd``:
    an existing etcd 3.4 or later."""
    endpoints: tuple[str, ...] = ()
    """For ``group``: the ``api`` addresses of replicas (``host:port`` or ``unix:/path``); empty means this process. For ``etcd``: URLs such
    as ``http://10.0.0.1:2379``. On failure the next endpoint is tried."""
    prefix: str = "pilotfish/"
    """Key prefix. Fleets that share a store need different prefixes: in a consensus group, ``pilotfish/terms/fleets/NAME/``."""
    timeout: Duration = 5.0
    """Timeout for reads and commits."""
    certificate: str = ""
    """PEM file with the client certificate, if etcd requires one."""
    key: str = ""
    """PEM file with the private key."""
    authorities: str = ""
    """PEM file with trusted CA certificates. Defaults to the system trust store."""
    user: str = ""
    """User name for etcd authentication."""
    token_file: str = ""
    """group: a file with the token for `endpoints` that have an `access` section."""
    password_file: str = ""
    """The file with that user's password."""


class CoordinatorTls(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """TLS for the coordinator's API. The files are reloaded when they change."""

    certificate: str
    """PEM file with the server certificate and its chain."""
    key: str
    """PEM file with the private key."""
    authorities: str = ""
    """PEM file with the CAs trusted for client certificates. If unset, clients authenticate only by token."""
    trust_domain: str = ""
    """Trust domain of the clients' SPIFFE IDs."""
    roles: dict[str, Literal["viewer", "operator", "admin", "agent"]] = {}
    """Maps SPIFFE ID paths or path prefixes to roles, such as ``/ns/mesh/sa/agent: agent``. The longest match wins."""


class CoordinatorToken(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """An API token. To rotate it, add the new token first and remove the old one later."""

    name: str
    """The token's owner, as recorded in the audit log."""
    role: Literal["viewer", "operator", "admin", "agent"] = "viewer"
    """What the token's holder may do."""
    sha256: Annotated[str, Meta(pattern="^[0-9a-f]{64}$")]
    """Hexadecimal hash of the token, as printed by ``pilotfish coordinator --new-token``."""
    expires: str = ""
    """Date (``2027-01-31``) from which the token is rejected. If empty, it never expires."""


class CoordinatorAudit(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The log of every change and decision."""

    keep: Positive = 20_000
    """Number of records kept in the store. Older records are archived."""
    archive: str = ""
    """Directory on each replica where the leader archives records. If empty, old records are dropped and only the last one's hash is
    kept."""


class CoordinatorAgents(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The listener that agents connect to (their ``control`` section)."""

    bind: Address = "127.0.0.1:7950"
    """TCP listen address for agents."""
    advertise: str = ""
    """Address advertised to agents and other replicas: ``host`` or ``host:port``. Defaults to ``bind``, or this host's routable address."""
    heartbeat: Annotated[float, Meta(ge=0.1, le=15, extra={"unit": "duration"})] = 1.0
    """Agent heartbeat interval. An agent is suspect after 2.5 missed intervals, loses its lease after 3.5, and is dead after 4."""
    security: StreamSecurity = StreamSecurity()


class CoordinatorModels(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Models trained on the fleet's own data. Training needs the `ml` extra; without it the rules decide."""

    mode: Literal["auto", "shadow", "disabled"] = "auto"
    """``auto`` uses a model while it beats the best rule, ``shadow`` only scores it, and ``disabled`` trains nothing."""
    train_interval: Duration = 600.0
    """The minimum time between training runs of one model."""


class CoordinatorConfig(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Runs a coordinator replica in this process. Without services, the process has no egress listener. Changes require a restart, except
    to ``tokens``."""

    listen: Address = "127.0.0.1:15040"
    """Listen address of the API and console."""
    advertise: str = ""
    """``host:port`` at which other replicas reach the API. Defaults to the bound ``listen`` address."""
    store: CoordinatorStore = CoordinatorStore()
    tls: CoordinatorTls | None = None
    """If unset, the API uses plain HTTP."""
    identity_listen: str = ""
    """``host:port`` of a second listener for the API, which uses HTTPS with the certificate of ``identity``. Callers send tokens."""
    tokens: tuple[CoordinatorToken, ...] = ()
    anonymous: Literal["", "viewer", "operator", "admin"] = ""
    """Role of unauthenticated callers; empty denies access. Roles above viewer are allowed only on loopback."""
    hosts: tuple[str, ...] = ()
    """Allowed Host names on loopback, in addition to localhost and IP addresses."""
    audit: CoordinatorAudit = CoordinatorAudit()
    agents: CoordinatorAgents = CoordinatorAgents()
    scaling: CoordinatorScaling = CoordinatorScaling()
    models: CoordinatorModels = CoordinatorModels()
    insights: CoordinatorInsights = CoordinatorInsights()
    recovery: RecoveryConfig = RecoveryConfig()
    performance_targets: PerformanceTargets = PerformanceTargets()
    objectives: dict[str, ServiceObjective] = {}
    """By service. The Helm chart copies its ``monitoring.objectives`` here."""
