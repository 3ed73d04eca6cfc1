"""Translates the OIDs of user-defined types, which differ between shards. Clients know only the home shard's."""

from typing import Final, NamedTuple

import msgspec

FIRST_USER_OID: Final = 16384
_DEPTH_MAX: Final = 32
TYPES_QUERY: Final = b"""SELECT coalesce(pg_catalog.json_object_agg(pg_catalog.concat(typnamespace::regnamespace, '.', typname),
        pg_catalog.json_build_array(t.oid::int8, CASE WHEN typcategory = 'A' AND typelem <> 0 THEN 'array' ELSE typtype::text END,
        typbasetype::int8)), '{}')
    FROM pg_catalog.pg_type t WHERE t.oid >= 16384 AND typnamespace::regnamespace::text !~ '^(pilotfish|pg_)'"""


class TypeOids:
    """Converts from one shard's OIDs to another's. Both arguments are results of TYPES_QUERY."""

    def __init__(self, source: bytes, target: bytes) -> None:
        mine, theirs = (msgspec.json.decode(document, type=dict[str, tuple[int, str, int]]) for document in (source, target))
        self.oids = {oid: theirs[name][0] for name, (oid, _, _) in mine.items() if name in theirs}
        self._kinds = {oid: (kind, base) for oid, kind, base in mine.values()}

    def types(self, oids: tuple[int, ...]) -> tuple[int, ...]:
        return tuple(self.oids.get(oid, oid) for oid in oids)

    def _kind(self, oid: int) -> str:
        kind, base = self._kinds.get(oid, ({2249: "c", 2287: "array"}.get(oid, ""), 0))
        return self._kind(base) if base else kind

    def embeds_oids(self, oid: int) -> bool:
        """Whether the type's binary format names other types."""
        return self._kind(oid) in ("array", "c")

    def value(self, data: bytes, oid: int) -> bytes:
        """A binary value of the source's type `oid`. The server reports any malformed value, so this ignores it."""
        if not self.embeds_oids(oid):
            return data
        converted = bytearray(data)
        self._convert(converted, 0, len(data), oid, 0)
        return bytes(converted)

    def _convert(self, data: bytearray, at: int, end: int, oid: int, depth: int) -> None:
        """Translate, in place, the array or composite value between `at` and `end`."""
        if not self.embeds_oids(oid) or at + 12 > end or depth > _DEPTH_MAX:
            return
        if self._kind(oid) == "array":
            dimensions = int.from_bytes(data[at : at + 4], "big")
            element_type = self._swap(data, at + 8)
            at += 12 + 8 * dimensions
            while at + 4 <= end and self.embeds_oids(element_type):
                at = self._convert_item(data, at, end, element_type, depth)
        else:
            at += 4  # the number of fields
            while at + 8 <= end:
                field_type = self._swap(data, at)
                at = self._convert_item(data, at + 4, end, field_type, depth)

    def _convert_item(self, data: bytearray, at: int, end: int, oid: int, depth: int) -> int:
        """Translate a length-prefixed element or field, and return the position after it."""
        size = max(int.from_bytes(data[at : at + 4], "big", signed=True), 0)
        following = at + 4 + size
        self._convert(data, at + 4, min(following, end), oid, depth + 1)
        return following

    def _swap(self, data: bytearray, at: int) -> int:
        """Translate one OID, and return the old one."""
        old = int.from_bytes(data[at : at + 4], "big")
        data[at : at + 4] = self.oids.get(old, old).to_bytes(4, "big")
        return old


class Conversions(NamedTuple):
    """Between the OIDs of one shard and those of the home shard."""

    to_home: TypeOids
    from_home: TypeOids
