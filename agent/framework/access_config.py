"""Settings under `access:`, which extend the coordinator's tokens and roles with grants."""

from typing import Literal

from msgspec import Struct

from agent.core.access import Operation, Resource
from agent.core.units import Address
from agent.documents.destinations.config import Destination
from agent.fleet.coordinator.config import CoordinatorTls, CoordinatorToken


class AccessGrant(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A right on the names that start with a prefix."""

    resource: Resource
    """`admin` covers the admin routes of viewers and operators. `system` is for a coordinator that stores its state in this agent."""
    prefix: str = ""
    """Of a key, ``namespace/key``, ``collection/id``, room name or admin path. Empty: all."""
    allow: Operation = "read"
    """`write` includes reading and deleting."""


class AccessTls(CoordinatorTls, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Additional TLS listeners for remote callers. The files are reloaded when they change."""

    admin: Address | None = None
    """Serves the admin API."""
    api: Address | None = None
    """Serves the application API."""


class AccessAudit(Destination, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Sends the audit trail to a webhook, Kafka, RabbitMQ or Elasticsearch, keeps it on disk, or both."""

    url: str = ""
    """The destination, as for a webhook. Empty: records are only kept in `directory`."""
    directory: str = ""
    """Keeps this agent's newest 256 MiB of records, for ``pilotfish audit user`` and for delivery after a restart."""
    requests: Literal["admin", "writes", "all"] = "writes"
    """`admin`: what the log has, including denials. `writes`: also application API requests other than GET and HEAD. `all`: those too."""


class AccessMembers(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Makes the agents that store documents check the other members' certificates and grants. Set it on every agent with `documents`."""

    data_agents: tuple[str, ...] = ()
    """The SPIFFE IDs or paths of the agents that store documents in any region, such as ``/ns/pilotfish/sa/pilotfish-data``."""
    mode: Literal["permissive", "strict"] = "strict"
    """``permissive`` only logs the requests that ``strict`` would refuse, and works with agents that lack this section."""


class AccessConfig(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Authentication and authorization for the admin and application APIs."""

    tokens: tuple[CoordinatorToken, ...] = ()
    """Bearer tokens. Tokens with the same name share their grants."""
    grants: dict[str, tuple[AccessGrant, ...]] = {}
    """Rights in addition to the caller's role, by token name, full SPIFFE ID or ``anonymous``. With `identity`, a ServiceAccount such
    as ``/ns/games/sa/server`` or ``/ns/games/*`` grants rights to the application in a pod that runs under it."""
    anonymous: Literal["", "viewer", "operator", "admin"] = ""
    """The role of callers without credentials."""
    tls: AccessTls | None = None
    """Absent: callers authenticate with tokens only."""
    audit: AccessAudit | None = None
    """Absent: only the log has audit records, and none of ordinary reads and writes."""
    members: AccessMembers | None = None
    """Absent: any agent with the cluster's keys can read and change all documents."""
