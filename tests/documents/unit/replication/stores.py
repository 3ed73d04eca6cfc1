"""Fills the stores of simulated nodes, and reads what they send."""

import zlib

from msgspec.msgpack import decode, encode

from agent.documents.keys import DocumentKey
from agent.documents.replication.core.messages import Changes, Message
from pilotfish import Update


def partition(node):
    """With the fixture `one_partition`, it holds every document."""
    return node.store.replica(0)


def write(node, document="a", value=1, *, collection="notes", field="value", **options):
    return node.write(DocumentKey(collection, document), Update().set(field, value), **options)


def drop_from_log(node, *positions):
    for position in positions:
        partition(node).execute("DELETE FROM $changes WHERE revision = ?", position)
    node.store.commit()


def staged_chunks(node):
    return partition(node).query("SELECT stream, number FROM $snapshot_chunks ORDER BY stream, number")


def decode_message(data):
    return decode(data, type=Message)


def first_changes(stream, changes):
    """The first message of a stream."""
    return Changes(stream, 1, zlib.compress(encode(changes)))
