"""`manager.cache_manager`: JSON values in the agent's object cache."""

import warnings
from collections.abc import Sequence
from enum import StrEnum, auto
from typing import Any, Final, cast

from pilotfish import objects
from pilotfish.portal import Portal
from pilotfish.transport import quoted

NAMESPACE: Final = "distributed"
KEY_PREFIX: Final = "entry/"
"""Marks the objects that hold a value together with its user."""
AFFINITY_BYTES_MAX: Final = 255


class DataType(StrEnum):
    """Selects an object's default lifetime."""

    GENERIC = auto()
    USER_PROFILE = auto()
    AI_PERSONA_STATE = auto()
    SESSION = auto()
    STATIC = auto()
    DERIVED = auto()
    CONFIGURATION = auto()


class CacheManager:
    def __init__(self, portal: Portal, client: objects.Objects) -> None:
        self._portal = portal
        self._objects = client.namespace(NAMESPACE)

    async def put(
        self,
        key: str,
        value: object,
        data_type: DataType = DataType.GENERIC,
        user_id: str = "",
        geographic_affinity: Sequence[str] = (),
        ttl_s: float | None = None,
    ) -> objects.Put:
        """Store a value, with `user_id` for that user only. Each affinity region gets a copy; a single one also excludes the others."""
        regions = [geographic_affinity] if isinstance(geographic_affinity, str) else list(geographic_affinity)
        affinity = ",".join(regions) or None
        if affinity is not None and len(regions) > 1 and len(affinity.encode()) > AFFINITY_BYTES_MAX:
            warnings.warn("geographic_affinity names too many regions; each gets a copy only once it reads the key", stacklevel=2)
            affinity = ""
        tags = [_user_tag(user_id)] if user_id else []
        kind = cast(objects.DataType, str(data_type))
        entry = {"user": user_id, "value": value}
        put = self._objects.put(KEY_PREFIX + key, entry, ttl_s=ttl_s, tags=tags, data_type=kind, affinity=affinity)
        return await self._portal.run_async(put)

    async def get(self, key: str, user_id: str = "", region: str = "") -> tuple[Any, objects.Layer | None]:
        """Return the value and the layer that had it, or (None, None).

        A value that was stored with a `user_id` is a miss for any other, and for none. The search starts locally, whatever the `region`.
        """
        found = await self._portal.run_async(self._objects.get(KEY_PREFIX + key))
        if found is None or found.value["user"] not in ("", user_id):
            return None, None
        return found.value["value"], found.layer

    async def delete(self, key: str) -> None:
        await self._portal.run_async(self._objects.delete(KEY_PREFIX + key))

    async def purge_user(self, user_id: str) -> None:
        """Remove every value that was stored with this `user_id`."""
        await self._portal.run_async(self._objects.purge(_user_tag(user_id)))


def _user_tag(user_id: str) -> str:
    return f"user:{quoted(user_id)}"
