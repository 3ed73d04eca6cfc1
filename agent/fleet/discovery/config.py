"""The agent's `discovery:` section."""

from msgspec import Struct

from agent.core.units import Duration


class ServiceDiscovery(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Looks up passthrough destinations as Kubernetes Services. The injector fills this in. Changing it needs a restart."""

    server: str = ""
    """URL of the injector's discovery service. Empty: disabled."""
    namespace: str = "default"
    """The pod's namespace, in which short names are resolved."""
    node: str = ""
    """The pod's node, whose zone is used if `agent.zone` is empty."""
    timeout: Duration = 3.0
    """How long the first requests to a destination wait for the lookup before they are passed through."""
    fallback_after: Duration = 2.0
    """How long endpoints stay in use without a connection to the server. After that, requests go to the ClusterIP."""
    idle_timeout: Duration = 600.0
    """A destination is dropped after being unused for this long."""
