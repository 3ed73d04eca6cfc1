"""Schemas of the object cache's `/status` fields."""

from typing import Final

from agent.core.schema import COUNT as COUNT
from agent.core.schema import FLAG as FLAG
from agent.core.schema import TEXT as TEXT
from agent.core.schema import Schema as Schema
from agent.core.schema import fields as fields
from agent.core.schema import mapping as mapping
from agent.core.schema import or_null as or_null

STATUS: Final[dict[str, Schema]] = {
    "objects": or_null(
        fields(
            entries=COUNT,
            used_bytes=COUNT,
            size_bytes=COUNT,
            namespaces=COUNT,
            reads=mapping(COUNT),
            waiting=COUNT,
            queued=COUNT,
            writes_lost=COUNT,
        )
    ),
    "coherence": or_null(
        fields(
            sent=mapping(COUNT),
            received=mapping(COUNT),
            guards=mapping(fields(trusted=COUNT, of=COUNT, refused=TEXT)),
            regions=or_null(fields(trusted=FLAG, reading=FLAG, place=TEXT, gaps=COUNT)),
        )
    ),
}
