"""The IDs of a persona's documents. Clients see only public IDs:

    NAME                      emotions
    NAME/conversations/ID     one conversation
    NAME/memories/HASH        one memory
    NAME/relationships/USER   one relationship

Emotions and lore lie in the persona's partition. All others are *spread*: stored behind a prefix that selects their user's partition.
"""

from functools import lru_cache
from typing import Final, NamedTuple

from agent.documents.keys import FIRST_PUBLIC as FIRST_PUBLIC
from agent.documents.keys import PREFIXES as PREFIXES
from agent.documents.keys import DocumentKey
from agent.documents.keys import is_spread as is_spread
from agent.documents.keys import public as public
from agent.documents.keys import range_below as range_below
from agent.documents.replication.core.partitions import PARTITIONS, partition_of
from agent.roleplay.chat.personas.model import COLLECTION

CONVERSATIONS: Final = "conversations"
MEMORIES: Final = "memories"
RELATIONSHIPS: Final = "relationships"
ALL_PARTITIONS: Final = range(PARTITIONS)


class Parts(NamedTuple):
    persona: str
    section: str
    name: str


def home_partition(name: str) -> int:
    """The partition that holds the spread documents of a user, or of a conversation `USER/…`."""
    return partition_of(name)


def spread(public_id: str, home: str) -> DocumentKey:
    """The key of a document in the partition of `home`, which is a user or a conversation."""
    return DocumentKey(COLLECTION, PREFIXES[home_partition(home)] + public_id)


@lru_cache(maxsize=256)  # one write asks many times
def parse(document_id: str) -> Parts:
    persona, _, rest = public(document_id).partition("/")
    section, _, name = rest.partition("/")
    return Parts(persona, section, name)


def conversation_name(key: DocumentKey) -> str:
    """The name of the conversation that the key stands for, or an empty string."""
    if key.collection != COLLECTION:
        return ""
    parts = parse(key.id)
    return parts.name if parts.section == CONVERSATIONS else ""


def conversation_id(persona: str, conversation: str) -> str:
    return f"{persona}/{CONVERSATIONS}/{conversation}"


def conversation_key(persona: str, conversation: str) -> DocumentKey:
    return spread(conversation_id(persona, conversation), conversation)


def relationship_key(persona: str, user: str) -> DocumentKey:
    return spread(f"{persona}/{RELATIONSHIPS}/{user}", user)
