"""Schema of the `tiers` field of `/status`."""

from typing import Final

from agent.core.schema import response_schemas
from agent.features.tiers.status import TierStatus

STATUS: Final = response_schemas(tiers=list[TierStatus])
