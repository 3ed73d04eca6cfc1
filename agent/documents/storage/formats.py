"""The number in `replica.format`, which names the storage format and the oldest release that may open the store.

Every release refuses a number that it does not know. A further database server has the number 0.
"""

from typing import Final

from agent.documents.storage.database import ConfigurationError

FORMAT: Final = 2
_BASE: Final = 100
NUMBER: Final = 6 * _BASE + FORMAT
"""Its hundreds are the minor version of the last release that introduced data which its predecessors would damage."""


def format_of(number: int) -> int:
    """Raises ConfigurationError for a store that only a later release can open."""
    release, format = divmod(number, _BASE)
    if release > NUMBER // _BASE:
        raise ConfigurationError(f"the store holds data that this version would damage; run version 0.{release} or later")
    if format > FORMAT:
        raise ConfigurationError(f"the store has format {format}, but this version supports only formats up to {FORMAT}")
    return format
