"""Restores a cluster after a test has killed nodes."""

from tests.harness.redis.servers import RedisCluster, RedisServer
from tests.harness.wait import wait_until


def has_slots(node: RedisServer) -> bool:
    """Whether the node itself claims any slots."""
    own = next(line for line in node.cli("CLUSTER", "NODES").splitlines() if "myself" in line)
    return len(own.split()) > 8


def lacking(cluster: RedisCluster) -> tuple[list[RedisServer], list[RedisServer]] | None:
    """Primaries without a replica, and candidate replicas; None while roles are unsettled."""
    primaries = [node for node in cluster.nodes if node.cli("ROLE")[0] == "master"]
    idle = [node for node in primaries if not has_slots(node)]  # Valkey does not follow another shard's primary
    followed = {node.address: cluster.replicas_of(node) for node in primaries if node not in idle}
    bare = [cluster.node_of(address) for address, replicas in followed.items() if not replicas]
    spare = [*(replica for replicas in followed.values() for replica in replicas[1:]), *idle]
    return (bare, spare) if len(bare) <= len(spare) else None


def all_back(cluster: RedisCluster) -> None:
    """Restart all nodes and give every primary a replica.

    A restarted node may follow the node that took its last slot instead of its replacement.
    """
    for node in cluster.nodes:
        if node.process.poll() is not None:
            node.restart()
    cluster.wait_ok()
    for node, spare in zip(*wait_until(lambda: lacking(cluster), "as many to spare as primaries lack a replica"), strict=False):
        spare.cli("CLUSTER", "REPLICATE", cluster.id_of(node))
    cluster.wait_ok()
