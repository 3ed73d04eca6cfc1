"""The `tiers:` configuration section."""

from typing import Annotated, Literal

from msgspec import Meta, Struct

from agent.core.units import Address, Count, Duration, Positive, Share


class TierTls(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """TLS to Redis and the Sentinels. New connections use the latest files."""

    authorities: str = ""
    """PEM file: whose certificates we believe; the system's where empty."""
    certificate: str = ""
    """PEM file: our certificate, and the chain behind it, where Redis asks for one."""
    key: str = ""
    """PEM file: of `certificate`."""
    server_name: str = ""
    """The name in the servers' certificates; where empty, the host that was dialled."""


class TierBreaker(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """When a node is no longer asked, and when it is tried again. Reads and writes have a breaker each, so that a full or read-only
    node still answers reads."""

    failures: Positive = 3
    """So many failures in a row open it, of which each call began after the one before had failed; two do once they span 0.65 s. That a
    node cannot be connected to does at once."""
    share: Share = 0.5
    """Or this share of the calls of the last second…"""
    calls_min: Positive = 20
    """…where there were so many."""
    backoff: Annotated[float, Meta(gt=0, extra={"unit": "duration"})] = 0.25
    """Pause before the first probe. Each probe that fails doubles it. Every pause is drawn between half of it and all of it, so that
    agents do not come back all at once."""
    backoff_max: Duration = 5.0
    """It grows no further."""
    trials: Positive = 3
    """After a probe was answered, so many calls at a time, and so many good ones, until all are let through again."""


class TierConfig(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Redis as a tier. Changing it needs a restart."""

    nodes: tuple[Address, ...]
    """The server, some Sentinels or some cluster nodes, as `host:port` or `redis[s]://user:password@host:port/database`."""
    mode: Literal["standalone", "sentinel", "cluster"] = "standalone"
    master: str = ""
    """What the Sentinels call the primary."""
    prefix: str = "pf"
    """Of every key. Agents that share one share what is cached."""
    username: str = ""
    """Of an ACL; Redis's `default` where empty."""
    password: str = ""
    """Used if `password_file` is not set."""
    password_file: str = ""
    """A file with the password; it is read at each connection, so that a new one needs no restart. No password where empty."""
    sentinel_username: str = ""
    """ACL user on the Sentinels; `default` if empty."""
    sentinel_password_file: str = ""
    """A file with the Sentinels' password."""
    tls: TierTls | None = None
    """Absent: plain TCP."""
    database: Count = 0
    """A cluster has 0 alone."""
    timeout: Duration = 0.05
    """From a call to its answer, redirections included; beyond it the call fails and the agent goes on without the tier. Over 400 ms,
    the breaker may take longer than a second to open."""
    connect_timeout: Duration = 0.5
    """To connect, with TLS and the password."""
    connections_max: Positive = 2
    """To a node. Calls share them: each carries any number of calls at a time."""
    in_flight_max: Positive = 1024
    """Calls to the tier at a time; one more fails at once (`busy`)."""
    refresh: Annotated[float, Meta(gt=0, extra={"unit": "duration"})] = 10.0
    """How often the Sentinels or the cluster are asked who is primary, besides at once when something hints that it changed."""
    breaker: TierBreaker = TierBreaker()


class TiersConfig(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Redis behind the agents' own memory. Changing it needs a restart."""

    l2: TierConfig | None = None
    """The region's. Absent: agents have their own memory and each other."""
    l3: TierConfig | None = None
    """The one behind it: global, or another region's."""
