"""An application that uses documents, personas, rooms and scenes.

Arguments: the agent's API address, an action and a name. Prints the result as JSON.
"""

import inspect
import json
import sys
from http.client import HTTPConnection

from pilotfish import Sidecar, SidecarError, Update

address, action, name = sys.argv[1:]
guest = f"{name}-guest"


def add_lore(persona, **memory):
    """Agents after 0.8.0 need the parameter `lore`, which earlier SDKs cannot send."""
    try:
        persona.remember(**memory)
    except SidecarError:
        connection = HTTPConnection(address, timeout=60)
        connection.request("POST", f"/v1/personas/{name}/memories?lore=true", json.dumps(memory), {"Content-Type": "application/json"})
        assert connection.getresponse().status == 200
        connection.close()


def memories(persona):
    """Up to 0.8.0, a recall without a user also returns the guest's. The SDK of 0.2.0 cannot name a user."""
    of_guest = persona.recall(user=guest) if "user" in inspect.signature(persona.recall).parameters else []
    found = {memory.id: memory for memory in of_guest + persona.recall()}
    return [[memory.content, memory.importance] for memory in found.values()]


def relationships(persona):
    """Each release's SDK records its data with this, and they differ in how they ask for all users."""
    parameters = inspect.signature(persona.relationships).parameters
    if "all_users" in parameters:
        return persona.relationships(all_users=True)
    if "user" not in parameters:
        return persona.relationships()
    return {user: scores for user, scores in persona.relationships(user=guest).items() if scores}


def create(sidecar):
    sheet = sidecar.documents.document("sheets", name)
    sheet.update(Update().set("title", {"text": "Ωmega", "rank": 2**53}).set("stats.speed", 3).set("motto", "onward", multi=True))
    sheet.update(Update().increment("gold", 12).increment("health", 130, min=0, max=100).add("skills", "bow").add("skills", "axe"))
    sheet.update(Update().discard("skills", "axe").splice_list("bag", 0, delete=0, insert=["rope", 4]))
    for number in range(80):  # enough to compact the text
        sheet.update(Update().splice_text("diary", number, delete=0, insert="é").append("rolls", number, keep=2))
    dropped = sidecar.documents.document("sheets", f"{name}-dropped")
    dropped.update(Update().set("x", 1))
    dropped.delete()

    persona = sidecar.persona(name)
    persona.remember("likes tea", id="tea", importance=0.75, embedding=[0.5, 0.25, 1.0], user=guest)
    add_lore(persona, content="the bridge is out", id="bridge", importance=0.25)
    persona.feel({"calm": 0.5})
    persona.relate(guest, {"trust": 0.25})
    persona.add_message("camp", guest, "Tea?", id="1")
    persona.add_message("camp", name, "Gladly", id="2", reply_to="1")
    persona.add_message("camp", f"{name}-gone", "erase me")
    sidecar.documents.erase(f"{name}-gone", wait_s=0)

    with sidecar.rooms.join(name) as room:
        for _ in range(5):  # enough for a snapshot and later updates
            room.append_text("lore", "o" * 6000)
            room.flush()
        room.append_text("sign", "Open")
        room.append("guests", guest)
        room.set("props", "lamp", "lit")


def change(sidecar):
    sheet = sidecar.documents.document("sheets", name)
    sheet.update(Update().increment("gold", -2).increment("health", -10, min=0, max=100).discard("skills", "bow").add("skills", "net"))
    sheet.update(Update().set("motto", "home", multi=True).splice_text("diary", 1, delete=78, insert="-").append("rolls", 80, keep=2))
    sheet.update(Update().splice_list("bag", 0, delete=1, insert=[]).set("stats.speed", 4))
    sidecar.persona(name).feel({"calm": 0.25})
    sidecar.documents.erase(guest, wait_s=0)
    with sidecar.rooms.join(name) as room:
        room.splice_text("sign", 0, 4, "Shut")


def read(sidecar):
    persona = sidecar.persona(name)
    with sidecar.rooms.join(name) as room:
        shared = [len(room.text("lore")), room.text("sign"), room.array("guests"), room.map("props")]
    return {
        "sheets": [found.value for found in sidecar.documents.scan("sheets") if found.id.startswith(name)],
        "memories": memories(persona),
        "emotions": persona.emotions(),
        "relationships": list(relationships(persona).values()),
        "messages": [[message.content, message.reply_to] for message in persona.history("camp")],
        "room": shared,
    }


def open_scene(sidecar):
    scene = sidecar.scene(name)
    scene.set_turns(["first", "second"], turn_s=3600)
    scene.act("first", "knock")


def continue_scene(sidecar):
    scene = sidecar.scene(name)
    scene.act("second", "answer")
    return [[event.sequence, event.kind, event.data, event.next_player] for event in scene.history()]


def resume_scene(sidecar):
    scene = sidecar.scene(name)
    scene.act("first", "enter", turn=scene.wait_for_turn("first"))
    return [event.data for event in scene.history(after=2)]


def upgrade_scene(sidecar):
    return sidecar.scene(name).upgrade()


with Sidecar(address, timeout_s=60) as client:
    print(json.dumps(globals()[action](client)))
