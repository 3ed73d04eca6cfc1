"""Schema of the `control` field of `/status`."""

from typing import Final

from agent.core.schema import COUNT as COUNT
from agent.core.schema import FLAG as FLAG
from agent.core.schema import NUMBER as NUMBER
from agent.core.schema import TEXT as TEXT
from agent.core.schema import Schema as Schema
from agent.core.schema import fields as fields
from agent.core.schema import or_null as or_null

STATUS: Final[dict[str, Schema]] = {
    "control": or_null(
        fields(
            connected=FLAG, coordinator=TEXT, lease_s=NUMBER, reports=COUNT, losses=COUNT, last_error=TEXT, documents=COUNT, from_disk=COUNT
        )
    )
}
