"""Every marker and key prefix that the document store and its applications reserve in stored data.

Each class is one namespace, in which no value may start with another. Declare a new marker here, so that a test checks that. Clients
cannot use these names: theirs have no control characters, and their collections do not start with an underscore.
"""

from typing import Final


class SubjectPrefix:
    """Of an entry's subject, and of a logged change's."""

    EXPIRY: Final = "\x01"
    SEVERAL: Final = "\x02"
    CHAT_OWNER: Final = "\x03"
    EPHEMERAL: Final = "\x04"
    DELETING: Final = "\x05"
    MOVING: Final = "\x06"
    UNSENT_NOTE: Final = "\x07"
    CLAIM: Final = "\x0b"
    PERSONA: Final = "\x08"
    """Only in exports and erasures, where it keeps a persona apart from a user with the same name."""


FORMER_EPHEMERAL_PREFIX: Final = SubjectPrefix.CHAT_OWNER
"""Stored entries may also have this prefix in place of `EPHEMERAL`. It means that only on a tombstone and in the key of a time to live."""


class DocumentPrefix:
    """Of a document's ID."""

    INTERNAL: Final = "\x01"
    SPREAD: Final = "\x02"
    RANK: Final = "\x0e"
    GUESTS: Final = "\x0f"
    """These two occur only in the table of index terms."""


class RequestPrefix:
    """Of an idempotency key."""

    UNDO: Final = "\x01"
    REISSUE: Final = "\x02"
    USER_ONLY: Final = "\x03"


REVOKED_API_KEYS: Final = "revoked-api-keys"
"""The agent's own collection. It takes the revocations of erased users too."""
REFUSED_MESSAGES: Final = "refused-messages"
"""The agent's own collection, with the IDs `USER/PERSONA`."""
MODEL_USAGE: Final = "model-usage"
"""The agent's own collection of users' ledgers."""
CACHED_BY_ALL_OWNERS: Final = frozenset({"personas", "persona-characters"})
"""The collections in which any owner may cache the documents that are not spread. All owners of a database must agree on them."""


class InternalCollection:
    CELLS: Final = "_cells"
    ERASURES: Final = "_erasures"
    FENCES: Final = "_fences"
    PERSONA_LAYOUT: Final = "_personas"
    WEBHOOKS: Final = "_webhooks"


class MarkerPath:
    """Of the entries that are invisible and survive deletion."""

    CHAT_OWNER: Final = ("", "user")
    CHAT_BRANCH: Final = ("", "branch")
    CLAIM: Final = ("", "claim")
    DELETING: Final = ("", "deleting")
    CHAT_DELETED_BRANCHES: Final = ("", "deleted branches")
    CHAT_DELETED_MESSAGES: Final = ("", "deleted messages")
    CHAT_SUMMARIZED: Final = ("", "summarized")
    ERASED_FIELDS: Final = ("", "erased fields")
    MOVED_ENTRIES: Final = ("", "moved")
    ROOM_ERASED: Final = ("yjs_erased",)
    ROOM_REMOVED_USER: Final = ("yjs_removed",)


class IndexName:
    """The first part of a name in the table of index terms."""

    ARCHIVED_ERASURES: Final = "archived erasures"
    ERASURES: Final = "erasures"
    FIELDS: Final = "index"
    GUESTS: Final = "guests"
    RANKS: Final = "ranks"
    MEMORIES: Final = "memories"
    MEMORY_EMBEDDINGS: Final = "embedded memories"
    MEMORY_VECTORS: Final = "vectors"
    MEMORY_WORDS: Final = "words"
    MESSAGE_EMBEDDINGS: Final = "embedded messages"
    MESSAGE_MANIFEST: Final = "messages"
    MESSAGE_POSTINGS: Final = "postings"
    SUMMARIES: Final = "summaries"


class FlagPrefix:
    """Of a flag, which one replica keeps for itself."""

    ARCHIVES_ERASURES: Final = "archives erasures"
    """Every new store gets it, with an empty value."""
    AWAITS_ERASURES: Final = "awaits erasures"
    """A restored cell lacks the other cells' erasures. The value lists the partitions that have learned them."""
    COPYING_ARCHIVE: Final = "copying archive"
    COMPARED: Final = "compared "
    DIFFERENCE: Final = "difference "
    EMBEDDED: Final = "embedded "
    ERASURE: Final = "erasure "
    FORMER_IDS: Final = "former ids"
    FROM_BACKUP: Final = "from backup"
    """A restore command sets it, and it ends with `JOINING`."""
    INDEX: Final = "index "
    JOINING: Final = "joining"
    LAST_LOSS: Final = "last loss"
    PERSONAS_MOVED: Final = "personas moved "
    RECOVERING: Final = "recovering"
    RESTORED: Final = "restored"
    SERVER: Final = "server "
    STALE_DESTINATION: Final = "stale destination "
    STARTED: Final = "started "
    UNDECIDED: Final = "undecided"
    UPGRADE: Final = "upgrade"
