"""The result of a diagnostic rule."""

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class Finding:
    """A problem (`what`) and its remedy (`do`). `grave` means that something is broken, not just suboptimal."""

    grave: bool
    what: str
    do: str
