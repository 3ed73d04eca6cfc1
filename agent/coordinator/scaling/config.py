"""Settings under `coordinator.scaling`, which select the outputs. Policies live in the store."""

from typing import Annotated

from msgspec import Meta, Struct

from agent.core.units import Address


class ScalingTls(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Files in PEM; they are read again when they change."""

    certificate: str
    key: str
    authorities: str = ""
    """Whose clients are believed; others are turned away. Absent: anybody."""
    names: tuple[str, ...] = ()
    """Common names of those clients that are served; absent: any that the authorities know."""


class ExternalMetrics(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """`external.metrics.k8s.io` for Kubernetes' API server, from which HPAs take it."""

    listen: Address = "0.0.0.0:15443"
    tls: ScalingTls
    """`authorities`: the API server's `requestheader-client-ca-file`, and `names` its `requestheader-allowed-names`."""


class KedaScaler(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """KEDA's external scaler over gRPC; needs the extra `keda`."""

    listen: Address = "0.0.0.0:15444"
    tls: ScalingTls | None = None


class KubernetesApi(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Where replicas are read and set. Within a pod the defaults are right."""

    server: str = ""
    """URL; that of the pod's cluster where empty."""
    token_file: str = "/var/run/secrets/kubernetes.io/serviceaccount/token"
    authorities: str = "/var/run/secrets/kubernetes.io/serviceaccount/ca.crt"


class CoordinatorScaling(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """How scaling decisions leave the coordinator."""

    interval: Annotated[float, Meta(ge=1, le=60, extra={"unit": "duration"})] = 5.0
    """Between two decisions."""
    kubernetes: KubernetesApi = KubernetesApi()
    external_metrics: ExternalMetrics | None = None
    """Absent: not served."""
    keda: KedaScaler | None = None
    """Absent: not served."""
    webhook_secret_file: str = ""
    """The secret that webhooks are signed with; without it none is called."""
