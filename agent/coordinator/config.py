"""Settings under `coordinator:`. An agent without a coordinator loads only this module and `validate`."""

from typing import Annotated, Literal

from msgspec import Meta, Struct

from agent.coordinator.scaling.config import CoordinatorScaling
from agent.core.failure.config import CoordinatorInsights, RecoveryConfig
from agent.core.security import StreamSecurity
from agent.core.units import Address, Duration, Positive

UNAUTHENTICATED_STORE_TOKEN = "pilotfish-coordinator"
"""Not a secret: it tells an agent without `access` that the caller is a coordinator in another process."""


class CoordinatorStore(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Where the coordinator keeps what must outlive it."""

    kind: Literal["memory", "group", "etcd"] = "memory"
    """memory: in this process, for one replica that may forget. group: the replicated state of a group of agents, this process's own where
    it has `consensus`. etcd: an etcd (3.4 or later) that is there already."""
    endpoints: tuple[str, ...] = ()
    """group: the `api` addresses of agents that have the state (``host:port`` or ``unix:/path``); none is this process's own. etcd: URLs
    such as ``http://10.0.0.1:2379``. The next one is asked where one does not answer."""
    prefix: str = "pilotfish/"
    """Before every key. Two fleets with one storage need two."""
    timeout: Duration = 5.0
    """A read or a commit that has no answer after so long is given up."""
    certificate: str = ""
    """etcd: PEM file with our certificate, where it wants one."""
    key: str = ""
    """PEM file."""
    authorities: str = ""
    """PEM file: whose certificates we believe; the system's where empty."""
    user: str = ""
    """etcd: a user's name, where it asks for one."""
    token_file: str = ""
    """group: a file with the token for `endpoints` that have an `access` section."""
    password_file: str = ""
    """The file with that user's password."""


class CoordinatorTls(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """TLS for the coordinator's API. The files are read again when they change."""

    certificate: str
    """PEM file: our certificate and the chain behind it."""
    key: str
    """PEM file."""
    authorities: str = ""
    """PEM file: whose clients' certificates we believe. Absent: clients have tokens alone."""
    trust_domain: str = ""
    """Of clients' SPIFFE IDs."""
    roles: dict[str, Literal["viewer", "operator", "admin", "agent"]] = {}
    """Paths of SPIFFE IDs (or what they begin with) to the role that they have, such as ``/ns/mesh/sa/agent: agent``; the longest
    counts."""


class CoordinatorToken(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Who may call the API with which token. To change one, add the new one beside the old one, and take that away later."""

    name: str
    """Whose it is: what the audit log says."""
    role: Literal["viewer", "operator", "admin", "agent"] = "viewer"
    sha256: Annotated[str, Meta(pattern="^[0-9a-f]{64}$")]
    """Of the token, in hexadecimal, as `pilotfish coordinator --new-token` prints it."""
    expires: str = ""
    """A date (``2027-01-31``) from which on it is refused; never where empty."""


class CoordinatorAudit(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The log of every change and decision."""

    keep: Positive = 20_000
    """Records that stay in the store; older ones go to the archive."""
    archive: str = ""
    """A folder, on each replica, to which the one that leads writes them. Where empty they are dropped, and only the hash of the last one
    stays."""


class CoordinatorAgents(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Where agents report (`control` in their files)."""

    bind: Address = "127.0.0.1:7950"
    """TCP, for agents."""
    advertise: str = ""
    """The address, `host` or `host:port`, that agents and other replicas are told; where empty, `bind`'s, or the one that others reach
    this host at."""
    heartbeat: Annotated[float, Meta(ge=0.1, le=15, extra={"unit": "duration"})] = 1.0
    """How often an agent says that it is there. One that is silent for 2.5 of them is suspect, for 4 dead; its lease ends after 3.5."""
    security: StreamSecurity = StreamSecurity()


class CoordinatorModels(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Models trained on the fleet's own data. Training needs the `ml` extra; without it the rules decide."""

    mode: Literal["auto", "shadow", "disabled"] = "auto"
    """``auto`` uses a model while it beats the best rule, ``shadow`` only scores it, and ``disabled`` trains nothing."""
    train_interval: Duration = 600.0
    """The minimum time between training runs of one model."""


class CoordinatorConfig(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A replica of the coordinator, beside this agent, which has no egress listener where it has no services. Changing it needs a restart,
    except for `tokens`."""

    listen: Address = "127.0.0.1:15040"
    """Its API: for people, commands, the console."""
    advertise: str = ""
    """`host:port` at which the other replicas reach that API; where empty, `listen` as it is bound."""
    store: CoordinatorStore = CoordinatorStore()
    tls: CoordinatorTls | None = None
    """Absent: plain HTTP."""
    tokens: tuple[CoordinatorToken, ...] = ()
    anonymous: Literal["", "viewer", "operator", "admin"] = ""
    """The role of those who say nothing of themselves: none where empty. More than viewer is allowed on loopback alone."""
    hosts: tuple[str, ...] = ()
    """Names that a request's Host may have on loopback, beside localhost and addresses."""
    audit: CoordinatorAudit = CoordinatorAudit()
    agents: CoordinatorAgents = CoordinatorAgents()
    scaling: CoordinatorScaling = CoordinatorScaling()
    models: CoordinatorModels = CoordinatorModels()
    insights: CoordinatorInsights = CoordinatorInsights()
    recovery: RecoveryConfig = RecoveryConfig()
    agents_max: Positive = 20_000
    """Agents that this coordinator knows; one more is refused."""
