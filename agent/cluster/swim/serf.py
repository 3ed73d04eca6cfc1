"""Minimal Serf compatibility: tags, leave intents and relaying of Serf broadcasts.

Serf stores tags in member metadata and announces intents in user messages (`Foreign`). A member that leaves without an intent shows
as "failed". Serf sends each announcement to few random members (twice in a cluster of three), so it can be lost unless every member
relays it.
"""

from hashlib import blake2b
from typing import Final

import msgpack

from agent.cluster.swim.errors import WireError
from agent.cluster.swim.io import Broadcast
from agent.cluster.swim.schema import LIMITS, META_BYTES_MAX, UNPACK_ERRORS, pack_body

TAGS: Final = 0xFF
LEAVE: Final = 0
RELAYED_TYPES: Final = frozenset((LEAVE, 1, 3, 4))
"""Serf message types to relay: leave and join intents, user events and queries. Other types are unicast."""
RELAYED_BYTES_MAX: Final = 600
"""Half a packet. Serf limits its own events to 512 bytes."""
DEDUPLICATION_MAX: Final = 1_024
"""Messages remembered for deduplication. Each circulates for a second or two."""


def encode_tags(tags: dict[str, str]) -> bytes:
    """Encode tags as Serf metadata. Raises ValueError if they exceed the metadata limit."""
    meta = bytes((TAGS,)) + pack_body(dict(sorted(tags.items())))
    if len(meta) > META_BYTES_MAX:
        raise ValueError(f"tags take {len(meta)} bytes of at most {META_BYTES_MAX}")
    return meta


def decode_tags(meta: bytes) -> dict[str, str]:
    """Decode tags from metadata. As in Serf, metadata in another format becomes the "role" tag. Raises `WireError`."""
    if not meta:
        return {}
    if meta[0] != TAGS:
        return {"role": meta.decode(errors="replace")}
    try:
        tags = msgpack.unpackb(meta[1:], **{**LIMITS, "max_map_len": META_BYTES_MAX})
    except UNPACK_ERRORS as error:
        raise WireError("malformed", f"tags are not msgpack: {error or type(error).__name__}") from None
    if type(tags) is not dict or not all(type(key) is bytes and type(value) is bytes for key, value in tags.items()):
        raise WireError("out_of_bounds", "tags are not a map of text to text")
    return {key.decode(errors="replace"): value.decode(errors="replace") for key, value in tags.items()}


def leave_intent(node: str, time: int) -> Broadcast:
    """Build Serf's leave intent, to be fed before `Leave`. The Lamport `time` must exceed that of the node's last intent."""
    return Broadcast(bytes((LEAVE,)) + pack_body({"LTime": time, "Node": node, "Prune": False}), "serf-intent", foreign=True)


class Relay:
    """Selects the Serf messages to rebroadcast on first receipt, as Serf agents do."""

    def __init__(self) -> None:
        self._heard: dict[bytes, None] = {}

    def claim(self, payload: bytes) -> bool:
        """Remember the payload, and return whether it is new and should be rebroadcast as `foreign`."""
        if not 0 < len(payload) <= RELAYED_BYTES_MAX or payload[0] not in RELAYED_TYPES:
            return False
        digest = blake2b(payload, digest_size=8).digest()
        if digest in self._heard:
            return False
        self._heard[digest] = None
        if len(self._heard) > DEDUPLICATION_MAX:
            del self._heard[next(iter(self._heard))]
        return True
