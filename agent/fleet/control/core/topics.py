"""The topics that every agent follows."""

from typing import Final

from msgspec import Struct

WAKING: Final = "waking"
"""Maps each service that is scaled to zero, or starting from there, to its `Waking`."""
DISCOVERED_SHIFTS: Final = "discovered-shifts"
"""Maps discovered Services to their `Shift`. An agent may know more of those than it can follow topics."""
THRESHOLDS: Final = "rollout-thresholds"
"""Maps each service or shard set that a rollout analyzes to its `Thresholds`."""


class Waking(Struct, frozen=True):
    hold_s: float
    """How long callers hold a request."""
    is_starting: bool = False
    """Whether a replica exists. Its sidecar may accept connections before its application does."""
