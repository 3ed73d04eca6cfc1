"""Decodes JSON responses that may come from another Pilotfish version."""

from collections.abc import Callable
from typing import Any


def objects_of(server: str, error_type: Callable[[str], Exception]) -> type[dict[str, Any]]:
    """Return an `object_hook` for `json.loads` whose missing keys raise `error_type` with a version mismatch message."""

    class Answer(dict[str, Any]):
        def __missing__(self, name: str) -> Any:
            raise error_type(f"{server} did not return {name!r}: it runs a different version, so use the pilotfish command of that version")

    return Answer
