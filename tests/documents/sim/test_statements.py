"""Ordinary writes and their replication need no statement beyond a batch's two."""

from functools import partial

import pytest

from agent.documents.engine.jobs import Job, Phase
from agent.documents.interface import ranked
from agent.documents.replica import Write
from agent.documents.scanner import Reader
from agent.documents.store import Need
from agent.roleplay.chat.conversations import conversation_model, recency
from agent.roleplay.chat.conversations.conversation_model import MESSAGES
from agent.roleplay.chat.personas import ids, model
from tests.documents.sim.world import World

CHAT = ids.spread(ids.conversation_id("mira", "ann/inn"), "ann")


def say(message_id, content, time):
    new = model.NewMessage(conversation="ann/inn", author="ann", content=content)
    return partial(conversation_model.add, persona="mira", message_id=message_id, new=new, keep=0, now=time)


def statements_of(node, monkeypatch):
    """The list grows with each statement about the node's documents or log that is not one of a batch's two."""
    statements = []
    partition = node.replica(CHAT)
    query = partition.server.query

    def note(statement, *parameters):
        statements.append(statement)
        return query(statement, *parameters)

    monkeypatch.setattr(partition.server, "query", note)
    return statements


def time_of_last_message(node):
    (row,) = ranked.page(Reader(node.database, [node.replica(CHAT).number]), CHAT.collection, "ann", (b"", ""), 10)
    return recency.time_of(row.rank)


@pytest.fixture
def world(tmp_path):
    with World(tmp_path) as world:
        eu = world.start("eu/1")
        world.start("us/1")
        eu.write(CHAT, say("first", "Hello", 100.0), subject="ann")
        eu.write(CHAT, say("second", "Anybody", 200.0), subject="ann")
        world.run(2)
        yield world


def test_write_in_a_heartbeat_s_batch_is_sent_from_memory(world, monkeypatch):
    eu = world.nodes["eu/1"]
    statements = statements_of(eu, monkeypatch)
    write = Job(lambda: eu.replica(CHAT).write(CHAT, Write(say("third", "There", 300.0), "ann")), Phase.WRITE, object(), Need(CHAT))
    heartbeat = Job(lambda: eu.replicator.tick({"us/1"}, {"us/1"}), Phase.WRITE, object(), fresh=True)
    outcome = eu.engine.transact([write, heartbeat])
    for peer, message in outcome.messages:
        world.nodes[peer].receive(eu.name, message)
    assert statements == []
    assert len(world.nodes["us/1"].read(CHAT)["messages"]) == 3


def test_another_region_s_edit_needs_no_query(world, monkeypatch):
    us = world.nodes["us/1"]
    statements = statements_of(us, monkeypatch)
    world.nodes["eu/1"].write(CHAT, say("second", "Anybody there?", 300.0), subject="ann")
    world.run(1)
    assert statements == []
    assert us.read(CHAT)["messages"][1]["content"] == "Anybody there?"
    assert time_of_last_message(us) == 200.0


def test_edit_that_restores_a_dropped_message_restores_its_rank(world):
    eu, us = world.nodes.values()
    world.isolate("us/1")
    us.write(CHAT, lambda editor: editor.drop(editor.document.find_event(MESSAGES, "second")))
    assert time_of_last_message(us) == 100.0
    eu.write(CHAT, say("second", "Anybody there?", 300.0), subject="ann")
    world.heal()
    assert time_of_last_message(us) == time_of_last_message(eu) == 200.0
