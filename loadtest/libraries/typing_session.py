"""A seeded session in which four clients type into one text, move their cursors and delete."""

from pathlib import Path
from random import Random

import msgspec

EDITS = 20_000
CLIENTS = 4
JUMP_SHARE = 0.02
DELETE_SHARE = 0.15


def updates() -> list[bytes]:
    """One Yjs update for each keystroke."""
    from pycrdt import Doc, Text

    random = Random(1)
    documents = [Doc({"text": Text()}, client_id=1000 + number) for number in range(CLIENTS)]
    emitted: list[bytes] = []
    subscriptions = [document.observe(lambda event: emitted.append(event.update)) for document in documents]
    session: list[bytes] = []
    writer, cursor = documents[0], 0
    for _ in range(EDITS):
        if random.random() < JUMP_SHARE:
            writer = random.choice(documents)
            cursor = random.randint(0, len(writer["text"]))
        emitted.clear()
        if cursor and random.random() < DELETE_SHARE:
            cursor -= 1
            del writer["text"][cursor]
        else:
            writer["text"].insert(cursor, random.choice("etaoin shrdlu"))
            cursor += 1
        session.append(emitted[0])
        for document in documents:
            if document is not writer:
                document.apply_update(session[-1])
    for document, subscription in zip(documents, subscriptions, strict=True):
        document.unobserve(subscription)
    return session


def save(folder: Path) -> Path:
    path = folder / "session"
    path.write_bytes(msgspec.msgpack.encode(updates()))
    return path


def load(path: Path) -> list[bytes]:
    return msgspec.msgpack.decode(path.read_bytes(), type=list[bytes])
