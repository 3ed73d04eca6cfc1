"""Traffic policy written as ``block.field=value`` entries, for pod annotations and environment variables."""

from collections.abc import Iterable
from typing import Any, get_origin

import msgspec

from agent.core.units import with_numbers
from agent.proxy.routing.config import TrafficPolicy


def parse_overrides(entries: Iterable[str], policy: type[TrafficPolicy] = TrafficPolicy) -> dict[str, dict[str, Any]]:
    """The entries as a fragment of a configuration document. Spaces separate the items of a list. Raises ValueError."""
    blocks = {field.name: field.type for field in msgspec.structs.fields(policy)}
    document: dict[str, dict[str, Any]] = {}
    for entry in entries:
        if not entry.strip():
            continue
        path, equals, text = entry.partition("=")
        block, _, name = path.strip().partition(".")
        found = f"found {entry.strip()[:60]!r}"
        if not equals or block not in blocks:
            raise ValueError(f"{found}, expected BLOCK.FIELD=VALUE with a block among {', '.join(blocks)}")
        kinds = {field.name: field.type for field in msgspec.structs.fields(blocks[block])}
        if name not in kinds:
            raise ValueError(f"{found}, expected a field among {', '.join(kinds)}")
        kind = kinds[name]
        value: Any = text.split() if get_origin(kind) is tuple else with_numbers(text.strip(), kind)
        try:
            value = msgspec.convert(value, kind, strict=False)
        except msgspec.ValidationError as error:
            raise ValueError(f"{found}: {error}") from None
        if isinstance(value, int | float) and not 0 <= value < 2**31:
            raise ValueError(f"{found}, expected a number from 0 to {2**31 - 1}")
        if isinstance(value, str) and not value.isascii():
            raise ValueError(f"{found}, expected ASCII text")
        document.setdefault(block, {})[name] = value
    return document
