"""Tells a user's own message from a character's, for moderation and for an erased user's return."""

from agent.roleplay.chat.personas.model import ImportedMessage, NewMessage


def is_users_own(message: NewMessage | ImportedMessage, persona: str, user: str | None) -> bool:
    """Without a role in its payload, a message is its user's unless the persona is its author, or it answers another.

    With `author_name`, the author is an ID, and so must be the user's.
    """
    if message.payload is not None and "role" in message.payload:
        return bool(message.payload["role"] == "user")
    is_by_another = user is not None and (message.reply_to is not None or message.author_name is not None)
    return message.author == user or not (is_by_another or message.author.casefold() == persona.casefold())
