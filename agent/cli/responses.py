"""Decodes JSON responses that may come from another Pilotfish version."""

from collections.abc import Callable
from typing import Any


def objects_of(who: str, wrong: Callable[[str], Exception]) -> type[dict[str, Any]]:
    """Return an `object_hook` for `json.loads` whose missing keys raise `wrong` with a version mismatch message."""

    class Answer(dict[str, Any]):
        def __missing__(self, name: str) -> Any:
            raise wrong(f"{who} did not return {name!r}: it runs a different version, so use the pilotfish command of that version")

    return Answer
