"""Writes a store of format 1, as the input of the migration's tests."""

from msgspec.msgpack import encode

from agent.documents.crdt.document import Document
from agent.documents.crdt.editor import Editor
from agent.documents.crdt.entries import Change
from agent.documents.keys import DocumentKey
from agent.documents.replication.core.clock import EMPTY
from agent.documents.storage.database import FLAGS_SCHEMA
from pilotfish import Update
from tests.harness.documents.edits import edit_of

REPLICA = "0123456789ab"
SCHEMA = """
CREATE TABLE @replica (format BIGINT, id {text}, lineage {text}, region {text}, location {text}, created FLOAT8, revision BIGINT,
    stamp BIGINT);
CREATE TABLE @replicator (holder {text}, expires FLOAT8, term BIGINT, roster {blob});
CREATE TABLE @retirements (replica {text});
CREATE TABLE @clocks (collection {text} PRIMARY KEY, data {blob});
CREATE TABLE @documents (revision BIGINT PRIMARY KEY, collection {text}, id {text}, version {blob}, conflicts BIGINT,
    UNIQUE (collection, id));
CREATE TABLE @entries (collection {text}, document {text}, origin {text}, sequence BIGINT, item BIGINT, subject {text}, data {blob},
    PRIMARY KEY (collection, document, origin, sequence, item));
CREATE TABLE @changes (revision BIGINT PRIMARY KEY, collection {text}, document {text}, origin {text}, sequence BIGINT, request {text},
    subject {text}, stored FLOAT8, data {blob});
CREATE TABLE @snapshot_chunks (stream BIGINT, number BIGINT, data {blob}, PRIMARY KEY (stream, number))
"""


def save_key(number):
    return DocumentKey("saves", str(number))


def save_update(number):
    return Update().set("n", number).increment("count").append("log", number)


def save_value(number):
    return {"n": number, "count": 1, "log": [number]}


class SingleLog:
    """Without `flags`, the store has no table for them, like the oldest ones."""

    def __init__(self, database, *, saves=0, flags=(), region="eu"):
        self.database = database
        self._documents, self._clocks, self._revision = {}, {}, 0
        history = database.open()
        database.create(SCHEMA)
        database.execute("INSERT INTO @replica VALUES (1, ?, ?, ?, ?, 1, 0, 0)", REPLICA, REPLICA, region, database.locate(history))
        database.execute("INSERT INTO @replicator VALUES ('', 0, 0, ?)", b"")
        if flags:
            database.create(FLAGS_SCHEMA)
        for name in flags:
            database.execute("INSERT INTO @flags VALUES (?, '')", name)
        for number in range(saves):
            self._write(save_key(number), save_update(number), f"request-{number}")
        database.commit()

    def write(self, key, update):
        self.database.begin(write=True)
        self._write(key, update, "")
        self.database.commit()

    def renew_lease(self):
        """As a running agent does at each tick."""
        self.database.query("UPDATE @replicator SET holder = 'old', expires = ?", self.database.now() + 3)

    def _write(self, key, update, request):
        execute = self.database.execute
        document = self._documents.setdefault(key, Document())
        clock = self._clocks.get(key.collection, EMPTY)
        sequence = clock.seen.get(REPLICA, 0) + 1
        self._revision = revision = self._revision + 1
        with Editor(document, REPLICA, sequence, revision, "", owns_document=False) as editor:
            edit_of(update)(editor)
        change = Change(*key, REPLICA, sequence, clock.heads, editor.stamp, 1.0, list(editor.adds.values()), list(editor.removes), request)
        document.apply(change.adds, change.removes)
        clock = self._clocks[key.collection] = clock.advance(change)
        execute("DELETE FROM @entries WHERE collection = ? AND document = ?", *key)
        for entry in document.entries.values():
            execute("INSERT INTO @entries VALUES (?, ?, ?, ?, ?, NULL, ?)", *key, *entry.id, encode(entry))
        execute("DELETE FROM @documents WHERE collection = ? AND id = ?", *key)
        execute("INSERT INTO @documents VALUES (?, ?, ?, ?, 0)", revision, *key, encode(clock.heads))
        row = revision, *key, REPLICA, sequence, request, self.database.now(), encode(change)
        execute("INSERT INTO @changes VALUES (?, ?, ?, ?, ?, ?, NULL, ?, ?)", *row)
        execute("INSERT INTO @clocks VALUES (?, ?) ON CONFLICT (collection) DO UPDATE SET data = excluded.data", key[0], encode(clock))
        execute("UPDATE @replica SET revision = ?", revision)
