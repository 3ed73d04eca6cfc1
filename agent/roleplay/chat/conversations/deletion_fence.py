"""Refuses the late reply or title that would bring a deleted conversation back.

The fence ends after `FENCE_S`, or once a user's message or an import has started the conversation again.
"""

import time
from collections.abc import Callable
from typing import Final

from agent.core.clocks.hybrid import physical_ms
from agent.documents.crdt.editor import EditError, Editor
from agent.roleplay.chat.personas.model import NewMessage
from agent.roleplay.chat.personas.routing import user_in

FENCE_S: Final = 600.0
"""Shorter than an erasure's, since it also refuses a greeting under the reused name."""
_DELETED: Final = "the conversation has just been deleted; start it again with a user's message or an import, or use another name"


def is_from_user(new: NewMessage, persona: str) -> bool:
    """Tell a user's message from one by the persona, or by another character for a user. A user may have the persona's name."""
    if new.author in (new.user, user_in(new.conversation)):
        return True
    return new.user is None and new.author != persona


def edit_unless_deleted(edit: Callable[[Editor], object], editor: Editor) -> None:
    deletion = editor.document.deletion
    if deletion is not None and physical_ms(deletion.stamp) / 1000 > time.time() - FENCE_S:
        raise EditError("conversation_deleted", _DELETED)
    edit(editor)
