"""Keeps a restarted sequence from repeating the id of a widened primary key: it goes back no further than the highest stored id."""

from collections.abc import Sequence
from string.templatelib import Template
from typing import Final

import msgspec

from agent.database.sql.calls import Call, Procedure
from agent.database.sql.shard_map import Schema

_REVISION: Final = 5
"""The first that has the functions."""
_RESTARTING_WORDS: Final = ("restart", "identity", "nextval")
"""A new identity or default also starts again, with another sequence."""


def skip_stored_ids(words: set[str], schema: Schema, shards: Sequence[str]) -> Procedure[Template | None]:
    """Run this after a statement with these words. Returns what it has changed on every shard, for the schema log."""
    if words.isdisjoint(_RESTARTING_WORDS) or not schema.distributed or schema.revision < _REVISION:
        return None
    floors: dict[str, int] = {}
    for shard in shards:
        document = yield Call(shard, t"SELECT pilotfish.highest_ids()")
        for sequence, highest in msgspec.json.decode(document or b"{}", type=dict[str, int]).items():
            floors[sequence] = max(highest, floors.get(sequence, 0))
    if not floors:
        return None
    restart = t"SELECT pilotfish.restart_after({msgspec.json.encode(floors).decode()})"
    for shard in shards:
        yield Call(shard, restart)
    return restart
