"""The type of `GET /status`, with the features' fields that commands read."""

from agent.admin.responses import Status
from agent.cluster.network.status import GatewayStatus
from agent.documents.stats import ReplicaStatus
from agent.features.database.status import RouterStatus
from agent.features.discovery.status import DiscoveryStatus
from agent.features.identity.status import IdentityStatus
from agent.features.objects.status import CoherenceStatus, ObjectsStatus
from agent.features.tiers.status import TierStatus
from agent.fleet.control.status import ControlStatus


class AgentStatus(Status):
    """A disabled feature's field is null or empty."""

    coherence: CoherenceStatus | None
    control: ControlStatus | None
    database: RouterStatus | None
    discovery: DiscoveryStatus | None
    documents: ReplicaStatus | None
    identity: IdentityStatus | None
    network: GatewayStatus | None
    objects: ObjectsStatus | None
    tiers: list[TierStatus]
