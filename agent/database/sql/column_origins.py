"""Translates the table OID and column number of a result's columns, which differ between shards. Clients know only the home shard's."""

import struct
from typing import Final

import msgspec

ORIGINS_QUERY: Final = b"SELECT pilotfish.column_origins()"
Origins = dict[str, tuple[int, dict[str, int]]]
"""By relation, its OID and the numbers of its columns."""
_FIELD: Final = struct.Struct("!Ih")


def origins_on_home(own: bytes | None, homes: Origins) -> dict[bytes, bytes]:
    """From a shard's origins to the home shard's, as RowDescription has them. `own` is a result of ORIGINS_QUERY."""
    found = {}
    for relation, (oid, numbers) in msgspec.json.decode(own or b"{}", type=Origins).items():
        home_oid, home_numbers = homes.get(relation, (0, {}))
        for column in numbers.keys() & home_numbers.keys():
            found[_FIELD.pack(oid, numbers[column])] = _FIELD.pack(home_oid, home_numbers[column])
    return found
