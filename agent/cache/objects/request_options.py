"""Parses and validates object requests: their path, query and headers, and the JSON bodies of batches."""

import re
from functools import lru_cache
from typing import Annotated, Any, Final

import msgspec
from msgspec import UNSET, UnsetType

from agent.cache.objects.core import affinity
from agent.cache.objects.core import version as versions
from agent.cache.objects.core.policy import DATA_TYPES, RESERVED, TTL_S_MAX
from agent.cache.objects.core.record import JSON, MSGPACK, NEGATIVE, TAG_BYTES_MAX, TAGS_MAX
from agent.cache.objects.core.store import Namespace
from agent.cache.objects.core.version import Version, VersionError
from agent.cache.objects.put_request import Expect, PutRequest
from agent.cache.objects.responses import KINDS, Kind
from agent.cache.objects.service import ObjectService
from agent.cache.redis.interfaces import ABSENT, TOKEN_MAX
from agent.core.schema import choice
from agent.runtime.api.bodies import Body, Duration, Text, bytes_field
from agent.runtime.api.call import Call
from agent.runtime.api.errors import ApiError, bad
from agent.runtime.api.plan import CallPlan, duration

KEY_BYTES_MAX: Final = 1_024
NAMESPACE: Final = re.compile(rb"[A-Za-z0-9_.-]{1,64}")
LEASE_S_MAX: Final = 600.0
WAIT_S_MAX: Final = 60.0
_READ_PARAMETERS: Final = frozenset(("fresh", "refresh", "lease"))
MEDIA_TYPES: Final = {
    b"application/json": JSON,
    b"application/msgpack": MSGPACK,
    b"application/vnd.msgpack": MSGPACK,
    b"application/x-msgpack": MSGPACK,
}
BATCH_MAX: Final = 256
BATCH_BYTES_MAX: Final = 8 * 1024 * 1024
"""Maximum total value bytes in a batch response."""
_encoder: Final = msgspec.json.Encoder()


class RequestOptions:
    """A request's namespace, optional key and read options. `plain` means that no option is set."""

    __slots__ = ("fresh", "key", "lease_s", "leases", "namespace", "plain", "refresh", "seen", "unless", "wait_s")

    def __init__(self, namespace: Namespace, key: bytes) -> None:
        self.namespace = namespace
        self.key = key
        self.plain = True
        self.seen: Version | None = None
        self.leases = False
        """Whether the client requests a fill lease on a miss."""
        self.lease_s: float | None = None
        self.wait_s: float | None = None
        self.refresh = False
        self.fresh = False
        """Whether stale objects are rejected."""
        self.unless = b""
        """If-None-Match: the entity tag that the client has."""


def parse_path(service: ObjectService, name: bytes) -> RequestOptions:
    """Parse `<namespace>/<key>`. Raises ApiError or Refused."""
    space, _, key = name.partition(b"/")
    namespace = service.open(_checked_namespace(space))
    return RequestOptions(namespace.qualified or namespace, checked_key(key) if key else b"")


@lru_cache(maxsize=256)
def _checked_namespace(space: bytes) -> str:
    if NAMESPACE.fullmatch(space) is None:
        raise bad("namespace", space.decode("latin-1"), "1 to 64 letters, digits, dots, dashes and underscores")
    if space.startswith(RESERVED.encode("ascii")):
        raise bad(
            "namespace", space.decode("ascii"), f"a name that does not begin with {RESERVED}: the prefix is reserved for cached responses"
        )
    return space.decode("ascii")


def checked_key(key: bytes) -> bytes:
    """Validate a key's length. Raises ApiError."""
    if not 1 <= len(key) <= KEY_BYTES_MAX:
        raise ApiError(
            413 if key else 400, "too_large" if key else "bad_request", f"a key of {len(key)} bytes; expected 1 to {KEY_BYTES_MAX}", "no"
        )
    return key


def parse_get(service: ObjectService, plan: CallPlan) -> RequestOptions:
    """Parse a GET or HEAD. Raises ApiError or Refused."""
    options = parse_path(service, plan.name)
    if not _READ_PARAMETERS.isdisjoint(plan.parameters):
        _parse_read_parameters(plan, options)
    sender = plan.sender
    seen = plan.seen or (sender.head.get(b"pilotfish-seen") if sender.once else None)
    if seen is not None:
        options.seen = _seen_version(seen)
    if sender.conditional:
        options.unless = sender.head.get(b"if-none-match") or b""
    options.plain = not (options.fresh or options.leases or options.unless)
    return options


def _parse_read_parameters(plan: CallPlan, options: RequestOptions) -> None:
    parameters = plan.parameters
    options.fresh = plan.flag("fresh")
    options.refresh = plan.flag("refresh")
    options.leases = "lease" in parameters or options.refresh
    if options.leases:
        if parameters.get("lease"):
            options.lease_s = plan.seconds("lease", 0.0, LEASE_S_MAX) or None
        if "wait" in parameters:
            options.wait_s = plan.seconds("wait", 0.0, WAIT_S_MAX)


@lru_cache(maxsize=4096)
def _seen_version(data: bytes) -> Version:
    """The SDKs send the version back with every read of an object that they have read before."""
    return version_of("Pilotfish-Seen", data)


def version_of(name: str, data: bytes) -> Version:
    """Raises ApiError (400)."""
    try:
        return versions.parse(data.decode("ascii"))
    except VersionError, UnicodeDecodeError:
        raise bad(name, data.decode("latin-1"), "a version from a Pilotfish-Version header") from None


def parse_put(call: Call, value_bytes_max: int) -> PutRequest:
    """Parse a PUT. Raises ApiError."""
    plan = call.plan
    head = plan.sender.head
    kind = (head.get(b"content-type") or b"").partition(b";")[0].strip().lower()
    put_request = PutRequest(checked_value(call.body, value_bytes_max), MEDIA_TYPES.get(kind, 0))
    if plan.parameters:
        if plan.flag("negative"):
            put_request.flags, put_request.payload = NEGATIVE, b""
        if "ttl" in plan.parameters:
            put_request.ttl_s = plan.seconds("ttl", 0.0, TTL_S_MAX)
        if "stale" in plan.parameters:
            put_request.stale_s = plan.seconds("stale", 0.0, TTL_S_MAX)
        if "tags" in plan.parameters:
            put_request.tags = checked_tags([tag for tag in plan.parameters["tags"].split(b",") if tag])
        put_request.data_type = checked_type(plan.text("type"))
        if "affinity" in plan.parameters:
            put_request.affinity = checked_affinity(plan.text("affinity"))
        put_request.cost_ms = round(plan.seconds("cost", 0.0, 86_400.0) * 1000)
    token = head.get(b"pilotfish-fill")
    if token is not None:
        put_request.token = checked_token(token)
    if plan.sender.conditional:
        put_request.expect = _expected(head.get(b"if-match"), head.get(b"if-none-match"))
        if put_request.expect is not None and put_request.token:
            raise bad("Pilotfish-Fill", "If-Match or If-None-Match as well", "one of them")
    return put_request


def checked_value(value: bytes, limit: int) -> bytes:
    if len(value) > limit:
        raise ApiError(413, "too_large", f"a value of {len(value)} bytes; objects.value_bytes_max is {limit}", "no")
    return value


def checked_token(data: bytes) -> int:
    """Raises ApiError (400)."""
    if data.isdigit() and len(data) <= 20 and 0 < int(data) <= TOKEN_MAX:
        return int(data)
    raise bad("Pilotfish-Fill", data.decode("latin-1"), "the number from a Pilotfish-Fill response header")


def checked_tags(tags: list[bytes]) -> tuple[bytes, ...]:
    """Raises ApiError (400)."""
    found = tuple(dict.fromkeys(tags))
    if len(found) > TAGS_MAX or any(not 0 < len(tag) <= TAG_BYTES_MAX or b"," in tag for tag in found):
        raise bad("tags", b",".join(found).decode("latin-1"), f"at most {TAGS_MAX}, of 1 to {TAG_BYTES_MAX} bytes each, without commas")
    return found


def checked_type(text: str) -> str:
    """Raises ApiError (400)."""
    if text and text not in DATA_TYPES:
        raise bad("type", text, ", ".join(sorted(DATA_TYPES)))
    return text


def checked_affinity(text: str) -> str:
    """Raises ApiError (400)."""
    if not affinity.is_valid(text):
        raise bad("affinity", text, affinity.EXPECTED)
    return text


def _expected(match: bytes | None, none_match: bytes | None) -> Expect:
    if none_match is not None:
        if none_match != b"*":
            raise bad("If-None-Match", none_match.decode("latin-1"), "*: there is no such object")
        return ABSENT
    if match is None:
        return None
    if len(match) < 3 or match[:1] != b'"' or match[-1:] != b'"':
        raise bad("If-Match", match.decode("latin-1"), "one entity tag from an ETag header")
    return version_of("If-Match", match[1:-1])


def token_of(plan: CallPlan) -> int:
    """Return the `?fill=` token of a lease to release, or 0. Raises ApiError (400)."""
    found = plan.parameters.get("fill")
    return checked_token(found) if found is not None else 0


# -- batches, whose bytes appear as text or as `<name>_base64`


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
