"""Where the owner of a partition stores documents. An application that spreads its own provides a subclass. See `keys`."""

from agent.documents.keys import DocumentKey
from agent.documents.replica import Write
from agent.runtime.api.errors import NO, ApiError


class Layout:
    """Stores each document under its public ID."""

    @property
    def is_spread(self) -> bool:
        return False

    async def spread_if_unused(self) -> None:
        """Called before each request that may concern spread documents."""
        return

    async def spread(self, deadline: float) -> None:
        """Begin at an operator's request. Raises ApiError."""
        raise ApiError(409, "conflict", "this store has nothing to spread", NO)

    async def locate(self, key: DocumentKey, deadline: float) -> DocumentKey:
        """Where a document with this public ID is stored."""
        return key

    def stored_prefix(self, collection: str, prefix: str) -> str:
        """What the stored IDs start with when the public ones start with `prefix`. `is_listed` selects among them."""
        return prefix

    def is_listed(self, key: DocumentKey, prefix: str) -> bool:
        return True

    def prepare(self, key: DocumentKey, write: Write) -> Write:
        """Add what a write to this key needs."""
        return write
