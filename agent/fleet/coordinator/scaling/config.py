"""Settings under `coordinator.scaling`, which select the outputs. Policies live in the store."""

from typing import Annotated

from msgspec import Meta, Struct

from agent.core.units import Address


class ScalingTls(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """TLS files in PEM format, reloaded when they change."""

    certificate: str
    """The server's certificate and its chain."""
    key: str
    """The private key."""
    authorities: str = ""
    """CAs trusted for client certificates. If unset, any client is accepted."""
    names: tuple[str, ...] = ()
    """Allowed client common names. If unset, any certificate from a trusted CA is accepted."""


class ExternalMetrics(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Serves ``external.metrics.k8s.io`` to the Kubernetes API server, for HPAs."""

    listen: Address = "0.0.0.0:15443"
    """The HTTPS address that the Kubernetes API server calls for the HPA's metrics."""
    tls: ScalingTls
    """Set ``authorities`` to the API server's ``requestheader-client-ca-file``, and ``names`` to its ``requestheader-allowed-names``."""
    names_file: str = ""
    """A file with ``requestheader-allowed-names``, a JSON list that is read for each request. While readable, it replaces ``tls.names``."""


class KedaScaler(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """KEDA's external scaler over gRPC; needs the extra `keda`."""

    listen: Address = "0.0.0.0:15444"
    """The gRPC address that KEDA calls."""
    tls: ScalingTls | None = None


class KubernetesApi(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The Kubernetes API used to read and set replica counts. The defaults work inside a pod."""

    server: str = ""
    """API server URL. Defaults to the in-cluster address."""
    token_file: str = "/var/run/secrets/kubernetes.io/serviceaccount/token"
    """The ServiceAccount token for the Kubernetes API."""
    authorities: str = "/var/run/secrets/kubernetes.io/serviceaccount/ca.crt"
    """PEM file with the API server's CA."""


class CoordinatorScaling(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """How scaling decisions are published and applied."""

    interval: Annotated[float, Meta(ge=1, le=60, extra={"unit": "duration"})] = 5.0
    """Interval between scaling decisions."""
    kubernetes: KubernetesApi = KubernetesApi()
    external_metrics: ExternalMetrics | None = None
    """Disabled if unset."""
    keda: KedaScaler | None = None
    """Disabled if unset."""
    webhook_secret_file: str = ""
    """File with the secret that signs webhooks. Without it, no webhooks are sent."""
