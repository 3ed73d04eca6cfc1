"""Shared types for JSON request bodies. Bytes are given as text or as `<name>_base64`."""

from typing import Annotated

from msgspec import Struct

from agent.core.schema import at_least
from agent.runtime.api.errors import bad
from agent.runtime.api.json_bytes import from_base64

Duration = str | float | None
Text = str | None
Unsigned = Annotated[int, at_least(0)]


class Body(Struct, kw_only=True, forbid_unknown_fields=True):
    pass


def bytes_field(name: str, text: str | None, coded: str | None, default: bytes | None = None) -> bytes:
    """Return the bytes of a field given as either text or base64. Raises ApiError (400)."""
    if text is not None and coded is not None:
        raise bad(name, "both", f"either {name} or {name}_base64")
    if text is not None:
        return text.encode("utf-8")
    if coded is not None:
        found = from_base64(coded)
        if found is None:
            raise bad(f"{name}_base64", coded, "base64")
        return found
    if default is None:
        raise bad(name, None, f"{name} or {name}_base64")
    return default
