"""How replicas with a single log appear on the network."""

from typing import Final

from msgspec.msgpack import Decoder

from agent.documents.replication.core.messages import Message
from agent.documents.storage.database import UNPARTITIONED

PROTOCOL: Final = "documents.1"
"""Version 0.2 closes a connection on which it receives any other."""
UNADVERTISED_FORMAT: Final = UNPARTITIONED
"""Of an agent that gossips none, which only version 0.2 does."""
decode_message = Decoder(Message).decode
