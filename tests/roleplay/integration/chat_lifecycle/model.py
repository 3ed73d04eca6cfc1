"""What a chat should hold, in plain lists. Every alternative in this model is made with `branch=True`."""

from dataclasses import dataclass, field
from typing import NamedTuple


@dataclass
class Version:
    id: str
    text: str
    status: str = "complete"
    payload: dict | None = None
    parts: list = field(default_factory=list)
    followers: list = field(default_factory=list)
    """The later messages, while another version is selected."""


class Message:
    def __init__(self, author, first):
        self.id = first.id
        self.author = author
        self.versions = [first]
        self.selected = first

    def view(self):
        shown = self.selected
        return self.id, self.author, shown.text, shown.status, shown.payload, shown.parts, [one.text for one in self.versions]


def view_of(message):
    """An SDK's message, in the form of `Message.view`."""
    live = message.version if message.status == "streaming" else None  # its alternative has only the last checkpoint
    texts = [message.content if one.id == live else one.content for one in message.alternatives or [message]]
    return message.id, message.author, message.content, message.status, message.payload, list(message.parts), texts


def with_hidden(messages):
    for message in messages:
        yield message
        for version in message.versions:
            yield from with_hidden(version.followers)


class Character(NamedTuple):
    prompt: str
    remember: str


class Fact(NamedTuple):
    """A memory about a user. Without a story, it is quoted in all."""

    persona: str
    user: str
    story: str
    text: str


@dataclass(eq=False)
class Chat:
    persona: str
    name: str
    user: str
    story: str = ""
    shown: list = field(default_factory=list)
    metadata: dict = field(default_factory=dict)

    @property
    def is_private(self):
        """Whether the user's token owns it. In the others the user is a member."""
        return self.name.startswith(f"{self.user}/")

    @property
    def exists(self):
        return bool(self.shown or self.metadata)

    def stored(self):
        return list(with_hidden(self.shown))

    def view(self):
        return [message.view() for message in self.shown]

    def branch_with(self, message):
        hidden = [version.followers for one in self.stored() for version in one.versions]
        return next(branch for branch in (self.shown, *hidden) if message in branch)

    def append(self, author, version):
        self.shown.append(Message(author, version))
        return self.shown[-1]

    def select(self, message, version):
        end = self.shown.index(message) + 1
        message.selected.followers = self.shown[end:]
        self.shown[end:] = version.followers
        version.followers = []
        message.selected = version

    def add_version(self, message, version):
        message.versions.append(version)
        self.select(message, version)

    def delete_version(self, message, version):
        index = message.versions.index(version)
        message.versions.remove(version)
        if version is message.selected:
            self.select(message, message.versions[max(index - 1, 0)])

    def clear(self):
        self.shown = []
        self.metadata = {}
