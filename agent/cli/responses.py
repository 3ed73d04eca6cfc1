"""Decodes JSON responses that may come from another Pilotfish version."""

from collections.abc import Callable
from typing import Any


def objects_of(who: str, wrong: Callable[[str], Exception]) -> type[dict[str, Any]]:
    """For `json.loads` as its object_hook. What is missing in an answer is no fault of the command's: `wrong` is raised, which says so."""

    class Answer(dict[str, Any]):
        def __missing__(self, name: str) -> Any:
            raise wrong(f"{who} did not return {name!r}: it runs a different version, so use the pilotfish command of that version")

    return Answer
