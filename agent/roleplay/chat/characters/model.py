"""A character as it is requested and stored."""

from hashlib import blake2b
from typing import Annotated, Final

from msgspec import Meta, Struct

from agent.documents.keys import check_name
from agent.roleplay.chat.personas.context_model import StoredCard, WindowTokens
from agent.roleplay.chat.personas.model import PRIVATE_CHARACTERS, SHARED_CHARACTERS
from agent.roleplay.chat.personas.stories import Reach
from agent.roleplay.chat.turns.calls import PersonaCalls
from agent.runtime.api.errors import bad

SHARED: Final = SHARED_CHARACTERS
"""The collection of the characters that any user may have. A document's ID is the persona's name."""
PRIVATE: Final = PRIVATE_CHARACTERS
"""The collection of users' own characters, with the IDs `USER/NAME`."""
NAME_LENGTH_MAX: Final = 200
PROMPT_LENGTH_MAX: Final = 256 * 1024


class NewCharacter(Struct, frozen=True, forbid_unknown_fields=True):
    """Needs `card` or `prompt`. The fields mean the same as in `completions.personas`."""

    card: bytes = b""
    """A character card in Base64: JSON, PNG or CHARX."""
    prompt: Annotated[str, Meta(max_length=PROMPT_LENGTH_MAX)] = ""
    model: Annotated[str, Meta(max_length=200)] = ""
    remember: Reach = "story"
    make_room: bool = False
    window_tokens: WindowTokens = 0
    summarize: bool = False

    def __post_init__(self) -> None:
        if not (self.card or self.prompt):
            raise ValueError("expected `card` or `prompt`")


class StoredCharacter(Struct, frozen=True):
    card: StoredCard | None = None
    prompt: str = ""
    model: str = ""
    remember: Reach = "story"
    make_room: bool = False
    persona: str = ""
    """Holds the character's chats and memories."""
    window_tokens: int = 0
    summarize: bool = False


def check_character_name(persona: str) -> None:
    """Raises ApiError (400) for a name that is not served as a model."""
    if len(check_name("persona", persona)) > NAME_LENGTH_MAX:
        raise bad("persona", persona, f"at most {NAME_LENGTH_MAX} characters")


def persona_of(name: str, user: str) -> str:
    """A user's own character gets a persona of its own. Its bare name may be another user's ID, whose export and erasure would cover it."""
    return f"{name}~{blake2b(user.encode(), digest_size=8).hexdigest()}" if user else name


def name_of(persona: str, user: str) -> str:
    """The name of the character behind a persona, which differs for this user's own."""
    name = persona.rpartition("~")[0]
    return name if persona_of(name, user) == persona else persona


def document_of(persona: str, user: str) -> str:
    """As `COLLECTION/ID`. An empty `user` names the shared character."""
    return f"{PRIVATE}/{user}/{persona}" if user else f"{SHARED}/{persona}"


async def read_character(calls: PersonaCalls, user: str, reader: str = "") -> StoredCharacter | None:
    """The owner of the user `reader` serves a shared character, so that a popular one does not load its own. Raises ApiError."""
    near = {"near": reader} if reader and not user else {}
    return await calls.document(StoredCharacter, document_of(calls.persona, user), **near)
