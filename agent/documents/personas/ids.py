"""The IDs of a persona's documents. Clients see only public IDs:

    NAME                      emotions, and in the first layout all relationships
    NAME/conversations/ID     one conversation
    NAME/memories/HASH        one memory
    NAME/memories             the memories that version 0.2 can read
    NAME/relationships/USER   one relationship

Their first segment puts them all into the persona's partition. A *spread* document is stored under its public ID behind a prefix that
selects another partition. The prefix starts with a control character, which no client can use.
"""

from itertools import count
from typing import Final, NamedTuple

from agent.core.replication.partitions import PARTITIONS, partition_of
from agent.core.stored_names import DocumentPrefix
from agent.documents.cache import DocumentKey
from agent.documents.personas.model import COLLECTION

CONVERSATIONS: Final = "conversations"
MEMORIES: Final = "memories"
RELATIONSHIPS: Final = "relationships"
FIRST_PUBLIC: Final = " "
"""Public IDs sort from here, and spread ones before it."""


class Parts(NamedTuple):
    persona: str
    section: str
    name: str


def _prefix_for(partition: int) -> str:
    candidates = (f"{DocumentPrefix.SPREAD}{number}/" for number in count())
    return next(prefix for prefix in candidates if partition_of(prefix) == partition)


PREFIXES: Final = tuple(map(_prefix_for, range(PARTITIONS)))


def is_spread(document_id: str) -> bool:
    return document_id.startswith(DocumentPrefix.SPREAD)


def public(document_id: str) -> str:
    return document_id.partition("/")[2] if is_spread(document_id) else document_id


def spread(public_id: str, home: str) -> DocumentKey:
    """The key of a document in the partition of `home`, which is a user or a conversation."""
    return DocumentKey(COLLECTION, PREFIXES[partition_of(home)] + public_id)


def parse(document_id: str) -> Parts:
    persona, _, rest = public(document_id).partition("/")
    section, _, name = rest.partition("/")
    return Parts(persona, section, name)


def conversation_name(key: DocumentKey) -> str:
    """Empty if the document is no conversation."""
    if key.collection != COLLECTION:
        return ""
    parts = parse(key.id)
    return parts.name if parts.section == CONVERSATIONS else ""


def conversation_id(persona: str, conversation: str) -> str:
    return f"{persona}/{CONVERSATIONS}/{conversation}"


def relationship_key(persona: str, user: str) -> DocumentKey:
    return spread(f"{persona}/{RELATIONSHIPS}/{user}", user)


def range_below(name: str) -> tuple[str, str]:
    """The IDs that start with `name/`, without the upper bound."""
    return f"{name}/", f"{name}0"  # "0" follows "/"
