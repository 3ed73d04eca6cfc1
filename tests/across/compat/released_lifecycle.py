"""Chats through their whole life. Arguments: the API address, an action and user IDs. Prints JSON."""

import json
import sys

from pilotfish import Sidecar

address, action, *users = sys.argv[1:]


def create(sidecar, user):
    mira = sidecar.persona("mira")

    for chat in (f"{user}/deleted", f"{user}/rewritten"):
        mira.add_message(chat, user, "discarded", id="first")
        mira.set_conversation_metadata(chat, {"title": "discarded"}, user=user)
        mira.delete_conversation(chat)
    if user.isdigit():  # 0.4.0 fails on this write for any other user
        mira.add_message(f"{user}/rewritten", user, "second start", id="again")

    chat = f"{user}/branched"
    mira.add_message(chat, user, "which way", id="question")
    mira.add_message(chat, "mira", "go north", id="fork", user=user)
    mira.add_message(chat, user, "snowfall", id="north")
    mira.add_alternative(chat, "fork", "mira", "go south", branch=True)
    mira.add_message(chat, user, "sandstorm", id="south")
    mira.add_message(chat, user, "discarded", id="typo")
    mira.delete_message(chat, "typo")
    with mira.stream_message(chat, "mira", id="streamed", user=user) as reply:
        reply.write("take cover")

    import_chat(sidecar, user)
    mira.edit_message(f"{user}/imported", "m1", content="corrected")

    mira.remember("likes tea", id=f"{user}/tea", user=user)
    mira.remember("discarded", id=f"{user}/wrong", user=user)
    mira.forget(f"{user}/wrong")


def import_chat(sidecar, user):
    messages = [
        {"id": "m0", "author": user, "time": 1000, "content": "long ago"},
        {"id": "m1", "author": "mira", "time": 1001, "content": "misspelt"},
        {"id": "m2", "author": "mira", "time": 1002, "payload": {"role": "assistant", "content": "farewell"}},
    ]
    return sidecar.persona("mira").import_messages(f"{user}/imported", messages, user=user, metadata={"title": "Archive"})


def erase(sidecar, user):
    return sidecar.documents.erase(user, wait_s=60).complete


def read(sidecar, user):
    mira = sidecar.persona("mira")
    chats = {}
    for name in ("deleted", "rewritten", "branched", "imported"):
        messages = mira.history(f"{user}/{name}", all_branches=True)
        chats[name] = [[one.id, one.author, one.content, one.time, one.status, one.payload, one.selected] for one in messages]
    return {"chats": chats, "memories": [memory.content for memory in mira.recall(user=user)]}


with Sidecar(address, timeout_s=60) as client:
    print(json.dumps({user: globals()[action](client, user) for user in users}))
