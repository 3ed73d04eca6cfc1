"""Translates the OIDs of user-defined types, which differ between shards. Clients know only the home shard's."""

from typing import Final

import msgspec

FIRST_USER_OID: Final = 16384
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
        def swap(place: int) -> int:
            old = int.from_bytes(data[place : place + 4], "big")
            data[place : place + 4] = self.oids.get(old, old).to_bytes(4, "big")
            return old

        is_array = self._kind(oid) == "array"
        if not self.embeds_oids(oid) or at + 12 > end or depth > 32:
            return
        inner = swap(at + 8) if is_array else 0
        at += 12 + 8 * int.from_bytes(data[at : at + 4], "big") if is_array else 4
        while at + (4 if is_array else 8) <= end and (not is_array or self.embeds_oids(inner)):
            if not is_array:
                inner, at = swap(at), at + 4
            size = max(int.from_bytes(data[at : at + 4], "big", signed=True), 0)
            self._convert(data, at + 4, min(at + 4 + size, end), inner, depth + 1)
            at += 4 + size
