"""Settings of personas, conversations and memories."""

from msgspec import Struct

from agent.core.units import Count, Duration, Positive


class ChatConfig(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Retention and recall for personas, which are stored in the collection `personas`. Use the same on every owner."""

    memories_max: Positive = 1000
    """Memories that a persona keeps about each user. Beyond it, that user's memory with the lowest recall score is dropped."""
    messages_max: Count = 0
    """Messages per conversation, or 0 to keep all. Beyond it, the oldest are dropped. `document_bytes_max` does not apply."""
    erasure_fence: Duration = 0.0
    """For this long after a user's erasure, such as `10m`, replies and memories about them are refused, unless they write again."""
    half_life: Duration = 604_800.0
    """The age at which a memory's recency counts half."""
    qdrant: str = ""
    """Moves similarity recall to Qdrant: a server's URL, or `local` for an in-memory index. Needs the `qdrant` extra."""
    qdrant_api_key: str = ""
    """The Qdrant server's API key."""
