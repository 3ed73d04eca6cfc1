"""Schema of the `tiers` field of `/status`."""

from typing import Final

from agent.admin.openapi import BREAKER_STATE
from agent.core.schema import COUNT as COUNT
from agent.core.schema import FLAG as FLAG
from agent.core.schema import TEXT as TEXT
from agent.core.schema import Schema as Schema
from agent.core.schema import array as array
from agent.core.schema import fields as fields
from agent.core.schema import one_of as one_of

STATUS: Final[dict[str, Schema]] = {
    "tiers": array(
        fields(
            name=TEXT,
            mode=one_of("standalone", "sentinel", "cluster"),
            available=FLAG,
            writable=FLAG,
            in_flight=COUNT,
            trouble=TEXT,
            nodes=array(fields(address=TEXT, reads=BREAKER_STATE, writes=BREAKER_STATE, why=TEXT, connections=COUNT)),
        )
    ),
}
