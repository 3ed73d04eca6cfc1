"""Schema of the `control` field of `/status`."""

from typing import Final

from agent.control.status import ControlStatus
from agent.core.schema import response_schemas

STATUS: Final = response_schemas(control=ControlStatus | None)
