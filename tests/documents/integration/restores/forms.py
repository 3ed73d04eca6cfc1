"""How the scenario writes and reads each kind of data besides messages. `place` is a new name that starts with the user's."""

from collections.abc import Callable
from typing import NamedTuple

from pilotfish import NotFound

PERSONA = "mira"
COLLECTION = "saves"


class Form(NamedTuple):
    write: Callable
    """Takes a client, the user, the place and the text."""
    read: Callable
    """Takes the first three, and returns a string that has the text if it is stored."""
    has_user: bool = True


def remember(client, user, place, text):
    client.persona(PERSONA).remember(text, id=place if user else place.replace("/", "-"), user=user or None, lore=not user)


def recall(client, user, place):
    return str(client.persona(PERSONA).recall(1000, user=user or None, lore=not user))


def put_document(client, user, place, text):
    client.documents.document(COLLECTION, place).put({"text": text}, ttl_s=86_400)


def get_document(client, user, place):
    return str(client.documents.document(COLLECTION, place).get())


def edit_room(client, user, place, text):
    with client.rooms.join(place) as room:
        room.append_text("story", text)


def read_room(client, user, place):
    try:
        return str(client.rooms.content(place))
    except NotFound:
        return ""


def save_version(client, user, place, text):
    edit_room(client, user, place, text)
    client.rooms.save_version(place, "draft")


def read_version(client, user, place):
    try:
        return str(client.rooms.content(place, version="draft"))
    except NotFound:
        return ""


def post_to_scene(client, user, place, text):
    client.scene(place).post(user, text)


def read_scene(client, user, place):
    return str(client.documents.export(user, user_only=True, wait_s=0).documents)


FORMS = {
    "memory": Form(remember, recall),
    "lore": Form(remember, recall, has_user=False),
    "document": Form(put_document, get_document),
    "room": Form(edit_room, read_room),
    "version": Form(save_version, read_version),
    "scene": Form(post_to_scene, read_scene),
}
