"""The `injector:` configuration section, including the defaults that pod annotations override."""

from typing import Annotated, Final, Literal

from msgspec import Meta, Struct

from agent.core.identity.config import TrustDomain
from agent.core.units import Address, Count, Duration, Size

Quantity = Annotated[str, Meta(pattern=r"^$|^[0-9]{1,12}(\.[0-9]{1,9})?([mkMGTPE]|[KMGTPE]i)?$")]
"""As Kubernetes writes resources: ``100m``, ``0.5``, ``128Mi``."""
Ports = Annotated[str, Meta(pattern=r"^[0-9]{1,5}(-[0-9]{1,5})?$")]
"""A port, or the first and the last of a range."""
Name = Annotated[str, Meta(pattern=r"^$|^[a-z0-9]([a-z0-9.-]{0,251}[a-z0-9])?$")]
"""Of an object in Kubernetes."""

MEMORY_BESIDE_CACHE: Final = 160 * 1024 * 1024
"""What an agent may take beside its cache, connections and all (docs/benchmarks/performance.md has what it takes)."""


class SidecarConfig(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """An agent in a pod. Each field is also an annotation of the pod: `cache_size` is ``pilotfish.io/cache-size``. Lists have commas
    there."""

    mode: Literal["proxy", "transparent", "none"] = "proxy"
    """How the application's requests get to the agent: ``proxy`` tells it by `HTTP_PROXY`, which needs no privileges; ``transparent``
    redirects its connections, which needs an init container with NET_ADMIN; with ``none`` it addresses the agent by itself."""
    config: Name = ""
    """A ConfigMap of the pod's namespace whose key `pilotfish.yaml` is the agent's configuration. A change of it is taken while the agent
    runs. Where empty, the injector's own."""
    secret: Name = ""
    """A Secret of the pod's namespace whose files the agent finds in ``/etc/pilotfish-secret``: keys and certificates that its
    configuration names."""
    outbound_ports: tuple[Ports, ...] = ("80",)
    """Transparent: connections to these ports are redirected. Protocols other than HTTP are relayed."""
    exclude_outbound_ports: tuple[Ports, ...] = ()
    """Transparent: of them, those that are left alone."""
    exclude_outbound_networks: tuple[str, ...] = ("169.254.0.0/16",)
    """Transparent: connections to these addresses are left alone; the default is where clouds have their metadata."""
    inbound_port: Annotated[int, Meta(ge=0, le=65535)] = 0
    """The application's port whose requests the agent takes first, on port 15006. Transparent: connections to the port get there by
    themselves, and probes still ask the application; else a Service has to name 15006 as its target. 0: none."""
    passthrough_policy: tuple[str, ...] = ()
    """Overrides fields of `egress.passthrough`, such as ``timeouts.request=30s``."""
    ingress_policy: tuple[str, ...] = ()
    """Overrides the same fields of `application`. Applies only with `inbound_port`."""
    cache_size: Size = 64 * 1024 * 1024
    """Wins over `cache.size` of the agent's configuration, so that the container's memory fits it."""
    cpu_request: Quantity = "50m"
    cpu_limit: Quantity = "1"
    """An agent uses one core at most."""
    memory_request: Quantity = ""
    """Where empty, the cache and 64 MiB."""
    memory_limit: Quantity = ""
    """Where empty, one and a half times the cache and 160 MiB."""
    admin: Literal["pod", "agent"] = "pod"
    """Who can use the agent's admin API, which can also change what the whole fleet has (keys, members, purges): the ``pod``, at
    127.0.0.1:15020, or the ``agent``'s container alone, so that a taken application cannot (`kubectl exec` can). It then has
    no `POST /load`, `/cache/purge` and `/drain` either."""
    log_level: Literal["debug", "info", "warning", "error"] = "info"
    stop_delay: Duration = 5.0
    """Between a pod being told to end and its application hearing of it: meanwhile others learn that it goes, and send nothing more. For
    containers without a preStop hook, in pods that are no Jobs; whole seconds."""
    sidecar: Literal["auto", "native", "classic"] = "auto"
    """``native`` is an init container that goes on, from Kubernetes 1.29 on; ``classic`` is a container beside the others."""
    service: Annotated[str, Meta(pattern=r"^[0-9A-Za-z_.-]{0,64}$")] = ""
    """Sets `control.service`: the name under which the coordinator counts and scales the pod."""
    mtls: Literal["disabled", "permissive", "strict"] = "disabled"
    """mTLS between sidecars; ``permissive`` also accepts plaintext. Implies transparent mode for every port, in both directions."""
    exclude_inbound_ports: tuple[Ports, ...] = ()
    """With `mtls`: ports that bypass the agent, and so have neither mTLS nor authorization."""
    allow_callers: tuple[str, ...] = ()
    """With `mtls`: the only identities that may connect, such as ``/ns/shop/sa/web`` or ``/ns/shop/*``."""


class IssuerConfig(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The issuer of workload certificates."""

    listen: Address = "0.0.0.0:15444"
    url: Annotated[str, Meta(pattern="^https://")]
    """How agents reach `listen`."""
    secret: Annotated[str, Meta(pattern=r"^[a-z0-9-]+/[a-z0-9.-]+$")]
    """``NAMESPACE/NAME`` of the Secret that holds the CA. The issuer creates it."""
    trust_domain: TrustDomain = "cluster.local"
    certificate_lifetime: Duration = 86_400.0
    """Agents renew after a third of it, so traffic survives an issuer outage of two thirds."""
    ca_lifetime: Duration = 365 * 86_400.0
    """The CA is rotated after half of it."""
    ca_generation: Count = 0
    """Raise it to start a CA rotation."""
    trust_bundle: str = ""
    """Only for ``--patch``: the Secret's `ca.crt`."""


class InjectorApi(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The injector's access to the Kubernetes API. The defaults use the pod's service account."""

    server: str = ""
    """URL of the API server. Empty: the cluster that the injector runs in."""
    token_file: str = "/var/run/secrets/kubernetes.io/serviceaccount/token"
    authorities: str = "/var/run/secrets/kubernetes.io/serviceaccount/ca.crt"
    config_map: Annotated[str, Meta(pattern=r"^$|^[a-z0-9-]+/[a-z0-9.-]+$")] = ""
    """``NAMESPACE/NAME`` of the ConfigMap that holds this file as `injector.yaml`. Changes to `defaults`, `region`, `secret_namespaces` and
    the agents' configuration then apply at once, so that pods created during an upgrade get them."""
    webhook: Name = ""
    """A MutatingWebhookConfiguration whose `caBundle` the injector restores from the `ca.crt` beside its certificate."""


class InjectorDiscovery(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The discovery service, which tells agents about the Services that they call."""

    listen: Address = "0.0.0.0:15445"
    url: str
    """How agents reach `listen`; becomes their `discovery.server`."""


class InjectorConfig(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The webhook that puts agents into pods (`pilotfish injector`). Changing it needs a restart; a new certificate does not."""

    listen: Address = "0.0.0.0:15443"
    """HTTPS, for the API server."""
    certificate: str = "/etc/pilotfish/tls/tls.crt"
    """PEM file."""
    key: str = "/etc/pilotfish/tls/tls.key"
    """PEM file."""
    image: str = "pilotfish"
    """Of the agents."""
    image_pull_policy: Literal["", "Always", "IfNotPresent", "Never"] = ""
    kubernetes: Annotated[str, Meta(pattern=r"^v?1\.[0-9]{1,3}([^0-9].*)?$")] = "1.33"
    """The cluster's version: it decides what pods may have."""
    ip_families: tuple[Literal["ipv4", "ipv6"], ...] = ("ipv4",)
    """What pods of this cluster have addresses of."""
    region: str = ""
    """`agent.region` of the agents; where empty, as their configuration says."""
    agent_config: str = ""
    """A file with the configuration of agents whose pods name no ConfigMap; a relative path starts at this file's directory. It goes into
    an annotation, so it must not hold secrets. Where empty, requests go on to where they were going."""
    on_problem: Literal["refuse", "admit"] = "refuse"
    """What becomes of a pod whose annotations are wrong: it is refused, with the reason, or made without an agent, with a warning."""
    user: Count = 15001
    """The agents' user and group. Its connections are not redirected, so no application may have it."""
    defaults: SidecarConfig = SidecarConfig()
    """Where a pod's annotations say nothing."""
    secret_namespaces: tuple[Name, ...] = ()
    """Those that have the Secret of `defaults`. In any other a pod would wait for it in vain, so its agent gets none, and `alone_config`.
    Where empty, all have it."""
    alone_config: str = ""
    """As `agent_config`, for agents that do without that Secret."""
    api: InjectorApi | None = None
    """Absent: the injector reads nothing from the cluster, and so cannot fit sidecars to LimitRanges."""
    discovery: InjectorDiscovery | None = None
    """Needs `api`. Absent: agents pass traffic to ClusterIPs."""
    issuer: IssuerConfig | None = None
    """Needs `api`. Absent: pods cannot use mTLS."""
