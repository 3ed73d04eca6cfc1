"""A joining region slows its peer down while it receives changes that it cannot apply yet."""

from base64 import b85encode

from msgspec.msgpack import encode

from agent.documents.keys import DocumentKey
from agent.documents.replica import INBOX_BYTES_WANTED
from agent.documents.replication.core.messages import PartitionMessages
from agent.documents.replication.core.partitions import partition_of
from agent.documents.replication.sender import WINDOW_BYTES
from agent.documents.store import JOINING
from pilotfish import Update
from tests.documents.sim.world import World, decode_message

CAUSE = DocumentKey("saves", "ann/first")
EFFECTS = [DocumentKey("saves", f"bob/{number}") for number in range(200)]
TEXT_BYTES = 20_000


def withhold_partition(patch, node, withheld):
    receive = node.receive

    def receive_others(source, data):
        message = decode_message(data)
        if isinstance(message, PartitionMessages):
            data = encode(PartitionMessages([(number, one) for number, one in message.messages if number != withheld]))
        receive(source, data)

    patch.setattr(node, "receive", receive_others)


def test_a_full_inbox_slows_its_sender_without_stopping_it(tmp_path, monkeypatch):
    with World(tmp_path) as world:
        eu, us = world.start("eu/1"), world.start("us/1", joining=True)
        # Random, because the sender's window counts compressed bytes.
        texts = {key: b85encode(world.random.randbytes(TEXT_BYTES)).decode()[:TEXT_BYTES] for key in (CAUSE, *EFFECTS)}
        for key, text in texts.items():
            eu.write(key, Update().set("text", text))
        withhold_partition(monkeypatch, us, partition_of(CAUSE.id))
        partition = us.replica(EFFECTS[0])

        world.run(3)
        size_at_first = partition.inbox.size
        assert INBOX_BYTES_WANTED < size_at_first < INBOX_BYTES_WANTED + 3 * WINDOW_BYTES
        world.run(6)
        assert size_at_first < partition.inbox.size < len(EFFECTS) * TEXT_BYTES / 2

        monkeypatch.undo()
        world.run(3)
        assert JOINING not in us.store.flags
        assert {key: us.read(key).get("text") for key in texts} == texts
