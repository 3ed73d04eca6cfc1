"""Remembers which endpoint holds a piece of server-side state, such as an MCP session or a stored model response."""

from collections import OrderedDict
from typing import Final

IDS_MAX: Final = 16_384


class StateOwners:
    """Keeps hashes of the most recently used ids, which may be secret. A forgotten id costs a search, not an error."""

    def __init__(self) -> None:
        self._addresses: OrderedDict[int, str] = OrderedDict()

    def address_of(self, state_id: bytes) -> str:
        return self._addresses.get(hash(state_id), "")

    def remember(self, state_id: bytes, address: str) -> None:
        key = hash(state_id)
        self._addresses[key] = address
        self._addresses.move_to_end(key)
        if len(self._addresses) > IDS_MAX:
            self._addresses.popitem(last=False)
