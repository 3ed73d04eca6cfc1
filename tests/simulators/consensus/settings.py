"""Machine, network and disk settings of a simulated group."""

from msgspec import Struct

from tests.simulators.disk import DiskConfig
from tests.simulators.network import NetworkConfig


class Settings(Struct, frozen=True):
    voters: int = 3
    spares: int = 0
    """Hosts that start outside the group."""
    zones: int = 3
    network: NetworkConfig = NetworkConfig()
    disk: DiskConfig = DiskConfig()
    snapshot_every: int = 200
    """Entries between two snapshots."""
    snapshot_s: float = 0.01
    """Time to write a snapshot."""
    turn_s: float = 0.0001
    """Length of an event-loop iteration. Proposals within one are batched."""
    in_order: bool = True
    """Whether messages between two hosts arrive in order, as over TCP."""
    priorities: tuple[int, ...] = (1,)
    """Leader priorities, assigned to hosts in turn. Higher is preferred."""
    ticks: bool = False
    """Whether the leader proposes a tick when a lease or session is due to expire, as the agent does."""
