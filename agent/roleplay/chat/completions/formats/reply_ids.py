"""The IDs of responses and their items. Each names its stored reply, so that no table of them is needed."""

from base64 import urlsafe_b64decode, urlsafe_b64encode
from typing import NamedTuple


class ReplyId(NamedTuple):
    chat: str
    """The conversation's name without `USER/`, so that an ID can lead only to the caller's own chats."""
    message: str
    version: str

    def token(self) -> str:
        version = "" if self.version == self.message else self.version
        return urlsafe_b64encode(f"{self.chat}\0{self.message}\0{version}".encode()).decode().rstrip("=")


def read_id(identifier: str) -> ReplyId | None:
    """Read `resp_TOKEN`, or an item's `KIND_NUMBER_TOKEN`. Returns None for another ID, such as that of a reply that was not stored."""
    token = identifier.removeprefix("resp_") if identifier.startswith("resp_") else identifier.split("_", 2)[-1]
    try:
        chat, message, version = urlsafe_b64decode(token + "==").decode().split("\0")
    except ValueError:
        return None
    return ReplyId(chat, message, version or message) if chat and message and f"{chat}{message}".isprintable() else None
