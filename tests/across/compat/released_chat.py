"""An application that uses indexes and conversations. Arguments: the agent's API address and an action. Prints the result as JSON."""

import dataclasses
import json
import sys

from pilotfish import Sidecar, Update

address, action = sys.argv[1:]


def create(sidecar):
    for number in range(40):  # enough to reach most partitions
        sidecar.documents.document("players", f"p{number:02}").put({"guild": ["red", "blue"][number % 2], "score": number})

    mira = sidecar.persona("mira")
    mira.set_conversation_metadata("inn", {"title": "The inn"}, user="ann")
    for number in range(150):  # more than one page
        mira.add_message("inn", "ann", f"line {number}", id=f"m{number}", metadata={"n": number})
    mira.add_message("inn", "mira", "first draft", id="reply", reply_to="m149", user="ann")
    mira.add_alternative("inn", "reply", "mira", "second draft", metadata={"model": "b"})
    mira.edit_message("inn", "m1", content="edited")
    mira.delete_message("inn", "m2")
    mira.add_message("cellar", "bob", "deleted with its conversation")
    mira.delete_conversation("cellar")
    mira.add_message("road", "bob", "hello", id="hello")
    mira.remember("likes tea", id="tea", embedding=[1.0, 0.0], user="ann")
    mira.remember("fears wolves", id="wolves", embedding=[0.0, 1.0], user="bob")

    with sidecar.rooms.join("map") as room:
        room.append_text("notes", "north")
        room.flush()
        sidecar.rooms.save_version("map", "opening")
        room.append_text("notes", " and east")

    scene = sidecar.scene("ambush")
    scene.set_turns(["ann", "bob"], turn_s=3600)
    scene.post("narrator", {"text": "A twig snaps.", "roll": 2**53})
    scene.act("ann", "draws")


def change(sidecar):
    sidecar.documents.document("players", "p00").update(Update().increment("score", 100))
    sidecar.documents.document("players", "p38").delete()
    mira = sidecar.persona("mira")
    reply = mira.history("inn", 1)[0]
    mira.edit_message("inn", "reply", selected=reply.alternatives[0].id)
    mira.add_message("inn", "ann", "after the upgrade", reply_to="reply")
    sidecar.scene("ambush").post("bob", "sings")
    sidecar.rooms.restore("map", "opening")
    sidecar.documents.erase("bob", wait_s=0)


def read(sidecar):
    mira, scene = sidecar.persona("mira"), sidecar.scene("ambush")
    best = sidecar.documents.query("players", {"guild": "red", "score": {"gte": 34}}, descending=True)
    return {
        "players": {player.id: player.value for player in sidecar.documents.scan("players")},
        "best": [player.id for player in best],
        "messages": [message_fields(message) for message in mira.history("inn", 1000)],
        "conversations": [[found.id, found.metadata, found.message_count] for found in mira.conversations(user="ann")],
        "with_bob": [found.id for found in mira.conversations(user="bob")],
        "memories": [memory.content for user in ("bob", "ann") for memory in mira.recall(embedding=[0.1, 1.0], user=user)],
        "room": sidecar.rooms.content("map"),
        "room_version": sidecar.rooms.content("map", version="opening"),
        "scene": [[event.kind, event.author, event.data] for event in scene.history()],
    }


def message_fields(message):
    fields = {name: getattr(message, name) for name in ("id", "author", "content", "reply_to", "time", "metadata", "selected")}
    return fields | {"alternatives": [dataclasses.astuple(alternative)[:4] for alternative in message.alternatives]}


with Sidecar(address, timeout_s=60) as client:
    print(json.dumps(globals()[action](client)))
