"""What must exist, and what must not. It knows nothing of agents, stores or cells.

A replica, a backup and the list of erasures are each a set of events. Replication and restores form unions.
"""

from typing import NamedTuple


class Event(NamedTuple):
    number: int
    """Its place in time."""
    kind: str
    """`write`, `delete`, `erase`, `revoke` or `key`."""
    user: str
    chat: str = ""
    text: str = ""
    form: str = "message"
    """What a write has stored: one of `forms.FORMS`. Its `chat` is then the name under which it lies."""


def lasting(events):
    """The events that no restore may undo."""
    return {event for event in events if event.kind in ("erase", "revoke")}


def is_followed(event, events, *kinds):
    """Whether the same user has a later event of one of these kinds."""
    return any(other.kind in kinds and other.user == event.user and other > event for other in events)


def messages(events):
    """The writes that a replica with these events shows, oldest first."""
    deleted = {event.text for event in events if event.kind == "delete"}
    writes = (event for event in sorted(events) if event.kind == "write" and event.text not in deleted)
    return [write for write in writes if not is_followed(write, events, "erase")]


class Model:
    def __init__(self, replicas):
        self.history = []
        self.held = {name: set() for name in replicas}
        self.listed = set()

    def record(self, replica, kind, user, chat="", text="", form="message"):
        event = Event(len(self.history), kind, user, chat, text, form)
        self.history.append(event)
        self.held[replica].add(event)

    def all(self, kind):
        return [event for event in self.history if event.kind == kind]

    def replicate(self, names):
        union = set().union(*(self.held[name] for name in names))
        self.held.update((name, set(union)) for name in names)

    def knows_erasures(self, replica, user):
        """Otherwise an erasure is on its way, and also removes what the user writes there now."""
        return all(event in self.held[replica] for event in self.all("erase") if event.user == user)

    def erased_texts(self, replica):
        return {write.text for write in self.all("write") if is_followed(write, self.held[replica], "erase")}

    def accepts(self, replica, key):
        return not is_followed(key, self.held[replica], "erase", "revoke")
