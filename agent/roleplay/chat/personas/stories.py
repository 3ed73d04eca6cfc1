"""A story is a group of a user's chats with a persona that remember only each other. Its conversations are named `USER/story:NAME/…`."""

import re
from collections.abc import Awaitable, Callable
from typing import Annotated, Final, Literal

from msgspec import Meta

NAME_LENGTH_MAX: Final = 40
MEMORY_KEY: Final = "only_in_story"
"""A memory with a story's name under this key of its metadata is quoted only there."""
_MARK: Final = "story:"
_NAME_PATTERN: Final = r"^[^/\x00-\x1f\x7f]*$(?!\n)"
"""No conversation's name can have a control character. Python's `$` alone would allow a final newline."""

StoryName = Annotated[str, Meta(max_length=NAME_LENGTH_MAX, pattern=_NAME_PATTERN)]
Reach = Literal["story", "all", "chat"]
"""Which of a user's chats a prompt may quote. The chats outside any story form one too."""
ReachOf = Callable[[str, str], Awaitable[Reach]]
"""Takes a persona and a user, and returns the setting `remember` of the character."""


async def default_reach(persona: str, user: str) -> Reach:
    return "story"


def is_name(story: str) -> bool:
    return len(story) <= NAME_LENGTH_MAX and re.match(_NAME_PATTERN, story) is not None


def prefix(user: str, story: str) -> str:
    """Return the name prefix of a story's conversations, or of all the user's if `story` is empty."""
    return f"{user}/{_MARK}{story}/" if story else f"{user}/"


def story_of(conversation: str) -> str:
    """Empty for a conversation outside any story."""
    segments = conversation.split("/", 2)
    return segments[1].removeprefix(_MARK) if len(segments) == 3 and segments[1].startswith(_MARK) else ""
