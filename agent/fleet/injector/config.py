"""The `injector:` configuration section, including the defaults that pod annotations override."""

from typing import Annotated, Final, Literal

from msgspec import Meta, Struct

from agent.core.identity.config import TrustDomain
from agent.core.units import Address, Count, Duration, Size

Quantity = Annotated[str, Meta(pattern=r"^$|^[0-9]{1,12}(\.[0-9]{1,9})?([mkMGTPE]|[KMGTPE]i)?$")]
"""A Kubernetes resource quantity: ``100m``, ``0.5``, ``128Mi``."""
Ports = Annotated[str, Meta(pattern=r"^[0-9]{1,5}(-[0-9]{1,5})?$")]
"""A port or an inclusive port range."""
Name = Annotated[str, Meta(pattern=r"^$|^[a-z0-9]([a-z0-9.-]{0,251}[a-z0-9])?$")]
"""A Kubernetes object name."""

METRICS_TARGET: Final = "[0-9]{1,5}/[!-~]{0,200}"

MEMORY_OVERHEAD: Final = 160 * 1024 * 1024
"""Memory allowance in addition to the cache, including connections. Measurements are in docs/benchmarks/performance.md#memory."""


class SidecarConfig(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Sidecar settings. Each field is also an annotation of a pod or Namespace: ``cache_size`` is ``pilotfish.io/cache-size``. Lists in
    annotations are comma-separated."""

    mode: Literal["proxy", "transparent", "none"] = "proxy"
    """How traffic reaches the agent. ``proxy`` sets ``HTTP_PROXY`` and needs no privileges. ``transparent`` redirects connections, by
    the means in `redirect`. With ``none``, the application addresses the agent directly."""
    redirect: Literal["init", "node", "none"] = "init"
    """What redirects connections for transparent mode, `inbound_port` and mTLS: an init container with NET_ADMIN, or the node plugin. With
    ``none``, a pod with mTLS keeps its `mode` and gets an identity, but only port 15006 is protected."""
    config: Name = ""
    """ConfigMap in the pod's namespace whose ``pilotfish.yaml`` key is merged over the injector's agent configuration. Changes are
    reloaded live."""
    image: Annotated[str, Meta(pattern=r"^[0-9A-Za-z._:/@-]{0,512}$")] = ""
    """The agent's image, for a plugin that needs a third-party package. It must be among the injector's `allowed_images`."""
    secret: Name = ""
    """Secret in the pod's namespace, mounted at ``/etc/pilotfish-secret``, for the agent's keys and certificates. Its keys also
    supply ``${NAME}`` in the agent's configuration."""
    data_volume: Name = ""
    """A volume of the pod, such as a StatefulSet's claim, to mount at ``/var/lib/pilotfish`` for replicated state and documents. The agent
    must be able to write to it, so set the pod's ``fsGroup``. Defaults to a 256 MiB `emptyDir`."""
    outbound_ports: tuple[Ports, ...] = ("80",)
    """Transparent: connections to these ports are redirected. Protocols other than HTTP are relayed."""
    exclude_outbound_ports: tuple[Ports, ...] = ()
    """Transparent mode: outbound ports that are not redirected."""
    exclude_outbound_networks: tuple[str, ...] = ("169.254.0.0/16",)
    """Transparent mode: networks that are not redirected. The default covers cloud metadata services."""
    inbound_port: Annotated[int, Meta(ge=0, le=65535)] = 0
    """Application port whose inbound requests pass through the agent on port 15006. They are redirected there, except probes. With
    ``redirect: none``, the Service must target 15006 instead. 0 disables this."""
    passthrough_policy: tuple[str, ...] = ()
    """Overrides fields of `egress.passthrough`, such as ``timeouts.request=30s``."""
    ingress_policy: tuple[str, ...] = ()
    """Overrides the same fields of `application`. Applies only with `inbound_port`."""
    forwarded_headers: Literal["", "x-forwarded", "forwarded", "both", "off"] = ""
    """Overrides `headers.forwarded`. ``off`` leaves all forwarding headers as they arrive."""
    cache_size: Size | None = None
    """Overrides the agent's ``cache.size``, so that the container's memory can be sized to match. Defaults to 8 MiB, and to 64 MiB with a
    `config` or `secret`."""
    cpu_request: Quantity = ""
    """The agent container's CPU request, as a Kubernetes quantity. Defaults to ``50m``."""
    cpu_limit: Quantity = ""
    """Defaults to ``1``, because an agent uses one core at most."""
    memory_request: Quantity = ""
    """Defaults to the cache size plus 56 MiB, and to at least 128 MiB with a `config` or `secret`, as in a fleet."""
    memory_limit: Quantity = ""
    """Defaults to 1.5 times the cache size plus 160 MiB, and at least 256 MiB."""
    admin: Literal["pod", "agent"] = "pod"
    """Access to the admin API, which can change fleet-wide state (keys, members, purges). ``pod`` serves it at 127.0.0.1:15020. ``agent``
    restricts it to the agent's container and ``kubectl exec``, which keeps out a compromised application, but also denies it ``POST
    /load``, ``/cache/purge`` and ``/drain``."""
    log_level: Literal["debug", "info", "warning", "error"] = "info"
    """The agent's `log.level`."""
    stop_delay: Duration = 5.0
    """Delay in whole seconds before a terminating pod's application is signalled, so that callers can stop sending to it. Applies to
    containers without a preStop hook, except in Jobs."""
    sidecar: Literal["auto", "native", "classic"] = "auto"
    """``native`` uses a restartable init container (Kubernetes 1.29 or later). ``classic`` uses an ordinary container."""
    service: Annotated[str, Meta(pattern=r"^[0-9A-Za-z_.-]{0,64}$")] = ""
    """Sets `control.service`: the name under which the coordinator counts and scales the pod."""
    mtls: Literal["disabled", "permissive", "strict"] = "disabled"
    """mTLS between sidecars; ``permissive`` also accepts plaintext. Unless `redirect` is ``none``, it implies transparent mode for every
    port, in both directions."""
    exclude_inbound_ports: tuple[Ports, ...] = ()
    """With `mtls`: ports that bypass the agent, and so have neither mTLS nor authorization."""
    allow_callers: tuple[str, ...] = ()
    """With `mtls`: the only identities that may connect, such as ``/ns/shop/sa/web`` or ``/ns/shop/*``. Changes reach running pods."""
    metrics: Annotated[str, Meta(pattern=f"^$|^{METRICS_TARGET}$")] = ""
    """With `mtls`: the port and path of the application's metrics, such as ``9090/metrics``. The agent serves them to anyone, at
    ``/.pilotfish/metrics`` on port 15022. Defaults to the pod's ``prometheus.io`` annotations."""


class IssuerConfig(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The issuer of workload certificates."""

    listen: Address = "0.0.0.0:15444"
    """The HTTPS address at which agents request certificates."""
    url: Annotated[str, Meta(pattern="^https://")]
    """How agents reach `listen`."""
    secret: Annotated[str, Meta(pattern=r"^[a-z0-9-]+/[a-z0-9.-]+$")]
    """``NAMESPACE/NAME`` of the Secret that holds the CA. The issuer creates it."""
    ca_secret: Annotated[str, Meta(pattern=r"^$|^[a-z0-9-]+/[a-z0-9.-]+$")] = ""
    """``NAMESPACE/NAME`` of a Secret with your own CA in `tls.crt` and `tls.key`, and the roots in `ca.crt`. Changes are followed."""
    trust_domain: TrustDomain = "cluster.local"
    """The SPIFFE trust domain of the issued certificates."""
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
    """The ServiceAccount token for the Kubernetes API."""
    authorities: str = "/var/run/secrets/kubernetes.io/serviceaccount/ca.crt"
    """PEM file with the API server's CA."""
    config_map: Annotated[str, Meta(pattern=r"^$|^[a-z0-9-]+/[a-z0-9.-]+$")] = ""
    """``NAMESPACE/NAME`` of the ConfigMap that holds this file as `injector.yaml`. Changes to `defaults`, `enforce`, `region`,
    `secret_namespaces` and the agents' configuration then apply at once, so that pods created during an upgrade get them."""
    webhook: Name = ""
    """A MutatingWebhookConfiguration whose `caBundle` the injector restores from the `ca.crt` beside its certificate."""
    openshift: bool = False
    """Give each agent the last UID of its namespace's ``openshift.io/sa.scc.uid-range`` instead of `user`."""


class SecretSource(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """One key of a Secret."""

    secret: Annotated[str, Meta(pattern=r"^[a-z0-9-]+/[a-z0-9.-]+$")]
    """``NAMESPACE/NAME``."""
    key: str
    """The key within the Secret's data."""


class InjectorDiscovery(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The discovery service, which tells agents about the Services that they call."""

    listen: Address = "0.0.0.0:15445"
    """The address from which agents receive services and endpoints."""
    url: str
    """How agents reach `listen`; becomes their `discovery.server`."""


class InjectorConfig(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The sidecar injection webhook (``pilotfish injector``). Changes require a restart; certificate renewal does not."""

    listen: Address = "0.0.0.0:15443"
    """HTTPS listen address, called by the API server."""
    certificate: str = "/etc/pilotfish/tls/tls.crt"
    """PEM file with the server certificate and its chain."""
    key: str = "/etc/pilotfish/tls/tls.key"
    """PEM file with the private key."""
    image: str = "pilotfish"
    """Agent container image."""
    allowed_images: tuple[str, ...] = ()
    """Further images that a pod may name in ``pilotfish.io/image``. ``*`` matches any text."""
    image_pull_policy: Literal["", "Always", "IfNotPresent", "Never"] = ""
    """The pull policy of the injected containers. Empty: Kubernetes' default."""
    kubernetes: Annotated[str, Meta(pattern=r"^v?1\.[0-9]{1,3}([^0-9].*)?$")] = "1.33"
    """Kubernetes version, which determines the pod features used."""
    ip_families: tuple[Literal["ipv4", "ipv6"], ...] = ("ipv4",)
    """IP families of the cluster's pods."""
    region: str = ""
    """Overrides ``agent.region`` in injected agents, if set."""
    agent_config: str = ""
    """The agents' configuration file, relative to this file's directory. It is copied into an annotation, so it
    must not contain secrets. If empty, requests pass through to their original destination."""
    sql_router: str = ""
    """``HOST:PORT`` of a shared SQL router that needs mTLS. Pods with ``redirect: none`` reach it at 127.0.0.1:15432."""
    on_problem: Literal["refuse", "admit"] = "refuse"
    """Whether a pod with invalid annotations is rejected with the reason, or admitted with a warning and no agent. A pod with strict mTLS,
    `allow_callers`, a `config` or an `inbound_port` is always rejected."""
    user: Count = 15001
    """UID and GID of the agents. Their connections are not redirected, so applications must use a different ID."""
    defaults: SidecarConfig = SidecarConfig()
    """Defaults for settings that the annotations of a pod and its Namespace omit."""
    enforce: tuple[Literal["mtls", "allow-callers"], ...] = ()
    """The settings of `defaults` that no Namespace or pod can lower."""
    secret_namespaces: tuple[Name, ...] = ()
    """Namespaces that contain the Secret named in ``defaults``. Agents elsewhere start without it and use ``alone_config``. Empty means all
    namespaces."""
    alone_config: str = ""
    """Replaces ``agent_config`` for agents outside ``secret_namespaces``."""
    secret_files: dict[str, SecretSource] = {}
    """Needs `api`. The injector maintains the Secret named in ``defaults``, with these keys, in ``secret_namespaces``."""
    api: InjectorApi | None = None
    """Absent: the injector reads nothing from the cluster, and so cannot fit sidecars to LimitRanges."""
    discovery: InjectorDiscovery | None = None
    """Needs `api`. Absent: agents pass traffic to ClusterIPs."""
    issuer: IssuerConfig | None = None
    """Needs `api`. Absent: pods cannot use mTLS."""
