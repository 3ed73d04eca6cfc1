"""The messages of the y-websocket protocol. Each kind's value is its prefix on the wire."""

from enum import Enum

from agent.documents.yjs.encoding import MalformedError, Reader, prefixed


class Kind(bytes, Enum):
    SYNC_REQUEST = b"\0\0"
    """Sync step 1: a state vector."""
    SYNC_RESPONSE = b"\0\1"
    """Sync step 2: the update that the requester lacks."""
    UPDATE = b"\0\2"
    AWARENESS = b"\1"
    QUERY_AWARENESS = b"\3"
    FLUSH = b"\x66"
    """An extension: the agent echoes it once the client's earlier edits are durable."""
    RELOAD = b"\x67"
    """An extension for the SDK, which identifies itself with FLUSH: a snapshot to restart from after a surrogate pair was split."""


_KINDS: dict[bytes, Kind] = {kind.value: kind for kind in Kind if kind is not Kind.RELOAD}


def encode(kind: Kind, payload: bytes) -> bytes:
    return kind + prefixed(payload)


def decode(message: bytes) -> tuple[Kind, bytes]:
    """Raises MalformedError."""
    kind = _KINDS.get(message[:2]) or _KINDS.get(message[:1])
    if kind is None:
        raise MalformedError("unknown message type")
    reader = Reader(message, len(kind))
    payload = b"" if kind is Kind.QUERY_AWARENESS else reader.prefixed()
    reader.finish()
    return kind, payload
