"""The number in `replica.format`: the storage format, and the oldest release that may open the store.

Every release refuses a number that it does not know. 2 is format 2 for any release, and 502 is format 2 with data that releases before
0.5 would damage.
"""

from typing import Final, NamedTuple

RELEASE: Final = 5
"""The minor version of the latest release that has introduced such data."""
_BASE: Final = 100


class FormatNumber(NamedTuple):
    oldest_release: int
    format: int

    @classmethod
    def decode(cls, number: int) -> "FormatNumber":
        return cls(*divmod(number, _BASE))

    def encode(self) -> int:
        return self.oldest_release * _BASE + self.format
