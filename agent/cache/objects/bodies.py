"""JSON bodies of batch requests. Bytes appear as text or as `<name>_base64`."""

from typing import Annotated, Any, Final

import msgspec
from msgspec import UNSET, UnsetType

from agent.cache.objects.core.policy import DATA_TYPES, TTL_S_MAX
from agent.cache.objects.core.record import JSON, NEGATIVE
from agent.cache.objects.put_request import PutRequest
from agent.cache.objects.request_options import checked_affinity, checked_key, checked_tags, checked_type, checked_value
from agent.cache.objects.responses import KINDS, Kind
from agent.core.schema import choice
from agent.runtime.api.bodies import Body, Duration, Text, bytes_field
from agent.runtime.api.errors import bad
from agent.runtime.api.plan import duration

BATCH_MAX: Final = 256
BATCH_BYTES_MAX: Final = 8 * 1024 * 1024
"""Maximum total value bytes in a batch response."""
_encoder: Final = msgspec.json.Encoder()


class KeyBody(Body):
    key: Text = None
    key_base64: Text = None

    def to_bytes(self) -> bytes:
        return checked_key(bytes_field("key", self.key, self.key_base64))


class PutBody(KeyBody, kw_only=True):
    value: Text = None
    value_base64: Text = None
    json: Any | UnsetType = UNSET
    kind: Kind = "octets"
    negative: bool = False
    ttl: Duration = None
    stale: Duration = None
    tags: tuple[str, ...] = ()
    type: Annotated[str, choice(DATA_TYPES)] = ""
    affinity: str | None = None
    cost: Duration = None

    def put_request(self, value_bytes_max: int) -> PutRequest:
        """Raises ApiError."""
        if self.kind not in KINDS:
            raise bad("kind", self.kind, ", ".join(KINDS))
        flags = KINDS[self.kind]
        if self.negative:
            payload, flags = b"", NEGATIVE
        elif self.json is not UNSET:
            payload, flags = _encoder.encode(self.json), JSON
        else:
            payload = bytes_field("value", self.value, self.value_base64)
        return PutRequest(
            checked_value(payload, value_bytes_max),
            flags,
            ttl_s=None if self.ttl is None else duration("ttl", self.ttl, TTL_S_MAX),
            stale_s=None if self.stale is None else duration("stale", self.stale, TTL_S_MAX),
            tags=checked_tags([tag.encode() for tag in self.tags]) if self.tags else (),
            data_type=checked_type(self.type),
            affinity=None if self.affinity is None else checked_affinity(self.affinity),
            cost_ms=0 if self.cost is None else round(duration("cost", self.cost, 86_400.0) * 1000),
        )


class BatchBody(Body):
    """A batch request. Exactly one field must be set."""

    get: tuple[str | KeyBody, ...] = ()
    put: tuple[PutBody, ...] = ()
    delete: tuple[str | KeyBody, ...] = ()

    def check(self) -> None:
        """Raises ApiError (400)."""
        given = [name for name, items in (("get", self.get), ("put", self.put), ("delete", self.delete)) if items]
        if len(given) != 1:
            raise bad("body", ", ".join(given) or "nothing", "one of get, put, delete, not empty")
        if len(self.get) + len(self.put) + len(self.delete) > BATCH_MAX:
            raise bad(given[0], "more", f"at most {BATCH_MAX} at a time")


def key_of(item: str | KeyBody) -> bytes:
    return checked_key(item.encode()) if isinstance(item, str) else item.to_bytes()
