"""Settings of personas, conversations and memories."""

from msgspec import Struct

from agent.core.units import Count, Duration, Size


class EmbeddingsConfig(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A server with OpenAI's ``/v1/embeddings``. Changes need a restart."""

    upstream: str = ""
    """The server's base URL, as an application would request it through this agent's proxy, such as ``http://embedder/v1``."""
    model: str = ""
    """The model to request there. A change embeds all texts again."""
    wait: Duration = 0.09
    """How long a search waits for its query's embedding before it matches words alone."""


class ChatConfig(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Retention and recall for personas, which are stored in the collection `personas`. Use the same on every owner."""

    memories_max: Count = 0
    """Memories that a persona keeps about each user, or 0 to keep all. Beyond it, the one with the lowest recall score is dropped."""
    messages_max: Count = 0
    """Messages per conversation, or 0 to keep all. Beyond it, the oldest are dropped. `document_bytes_max` does not apply."""
    half_life: Duration = 604_800.0
    """The age at which a memory's recency counts half."""
    time_zone: str = ""
    """The IANA time zone of users whose requests name none, such as `Europe/Berlin`. It decides what "yesterday" means. Empty: UTC."""
    search_cache: Size = 128 * 1024 * 1024
    """Approximate memory for active users' messages and word indexes. With `embeddings` it is doubled, and also holds their vectors.
    The indexes of memories and the copies of other owners' lore take up to half as much in addition."""
    embeddings: EmbeddingsConfig | None = None
    """Lets prompts, recall by text and message search match by meaning as well as by words. Absent: only by words."""
    qdrant: str = ""
    """Moves similarity recall to the Qdrant server with this URL, which needs the `qdrant` extra. `local` means the built-in scan."""
    qdrant_api_key: str = ""
    """The Qdrant server's API key."""

    @property
    def has_qdrant_server(self) -> bool:
        return self.qdrant not in ("", "local")
