"""Pairs each format's reader with its writers."""

from collections.abc import Callable
from typing import Final, NamedTuple

from agent.roleplay.chat.completions.formats import messages_request, responses_request
from agent.roleplay.chat.completions.formats.messages_reply import MessagesEncoder
from agent.roleplay.chat.completions.formats.reply_encoder import ReplyEncoder
from agent.roleplay.chat.completions.formats.responses_reply import ResponsesEncoder
from agent.roleplay.chat.completions.formats.translation import Document, Translation


class Codec(NamedTuple):
    read: Callable[[bytes], Translation]
    encoder: Callable[[str, str, Document, bool], ReplyEncoder]
    """Takes the end of the reply's ID, the model's name, `Translation.echoed`, and whether to stream."""


RESPONSES: Final = Codec(responses_request.read_request, ResponsesEncoder)
MESSAGES: Final = Codec(messages_request.read_request, MessagesEncoder)
