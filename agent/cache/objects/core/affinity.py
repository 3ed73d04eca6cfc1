"""An object's affinity: empty, `local`, one home region, or several regions separated by commas."""

from typing import Final

from agent.cache.objects.core.policy import LOCAL

NAME_BYTES_MAX: Final = 64
BYTES_MAX: Final = 255
EXPECTED: Final = f"nothing, `{LOCAL}`, or names of regions separated by commas"


def is_valid(affinity: str) -> bool:
    encoded = affinity.encode(errors="replace")
    return affinity.isprintable() and len(encoded) <= BYTES_MAX and max(map(len, encoded.split(b","))) <= NAME_BYTES_MAX


def named_regions(affinity: str) -> list[str]:
    """Those that get a copy after each write."""
    if affinity == LOCAL:
        return []
    return [name.strip() for name in affinity.split(",") if name.strip()]


def allows_copy(affinity: str, region: str) -> bool:
    """Whether the region's L2 may hold the object. Only a single home region excludes the others."""
    return affinity in ("", region) or "," in affinity
