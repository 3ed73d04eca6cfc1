"""A short notation for transcripts and stored chats, such as `u1 g1 u(Yes.)`.

A message starts with its kind: `u` is the user's, `g` a reply that the model has generated, `a` any other of the assistant, `t` a tool's
result and `s` an instruction. A number stands for a sentence of 30 letters that shares no word with any other, and `u1~` for that sentence
with one word corrected. Parentheses hold literal text, in which `{u1}` is such a sentence.
A stored message that starts with `-` is set aside, and one that starts with `!` has been deleted.
"""

import re
import time

from msgspec import to_builtins
from msgspec.structs import replace

from agent.roleplay.chat.conversations.stored_message import Alternative, StoredMessage
from agent.roleplay.chat.transcripts.continuation import Continuation
from agent.roleplay.chat.transcripts.messages import DELETED, GENERATED_BY, NOTES, ClientNotes, KeptMessage, SentMessage
from agent.roleplay.chat.transcripts.wording import line_key

NOW = time.time() + 86_400
"""The chats stay current, however long the tests run."""
ROLES = {"u": "user", "g": "assistant", "a": "assistant", "t": "tool", "s": "system"}
_MESSAGE = re.compile(r"([-!]?)([ugats](?:\d+~?|\((.*?)\)))", re.DOTALL)


def sentence(name):
    stem = name[0] + name[1:].rstrip("~").zfill(4).translate(str.maketrans("0123456789", "bcdfhklmnp"))
    return " ".join(stem + vowel for vowel in ("aeyou" if name.endswith("~") else "aeiou")) + "."


def expand(text):
    return re.sub(r"\{(\w+~?)\}", lambda name: sentence(name[1]), text)


def turns(count, first=1, reply="g"):
    return " ".join(f"u{number} {reply}{number}" for number in range(first, first + count))


def keys(names):
    return [line_key(sentence(name)) for name in names.split()]


def _payload(message):
    _, name, literal = message.groups()
    return {"role": ROLES[name[0]], "content": sentence(name) if literal is None else expand(literal)}


def payloads(script):
    return list(map(_payload, _MESSAGE.finditer(script)))


def sent(script):
    return [SentMessage(one["role"], one["content"]) for one in payloads(script)]


def kept(script, **notes):
    """A message's ID is its notation. Every generated reply has the notes."""
    history = []
    for message in _MESSAGE.finditer(script):
        mark, name, _ = message.groups()
        payload = _payload(message)
        metadata = {GENERATED_BY: "small", NOTES: to_builtins(ClientNotes(**notes))} if name[0] == "g" else {}
        stored = StoredMessage(
            name, "ann" if name[0] == "u" else "mira", "" if mark else payload["content"], time=NOW, metadata=metadata, edited_at=NOW
        )
        if mark == "!":
            payload[DELETED] = payload["content"]
        history.append(KeptMessage(replace(stored, payload=payload) if mark or name[0] == "t" else stored, "ann"))
    return history


def with_versions(message, **texts):
    """Adds unselected versions, by their IDs."""
    versions = [message.message.shown(), *(Alternative(name, expand(text)) for name, text in texts.items())]
    return KeptMessage(replace(message.message, alternatives=versions), "ann")


def ids(history):
    return " ".join(one.message.id for one in history)


def continuation(transcript, chat, *, compared=100, is_whole=True, is_named=False, keeps_history=False, **notes):
    return Continuation(sent(transcript), kept(chat, **notes), compared, is_whole=is_whole, is_named=is_named, keeps_history=keeps_history)
