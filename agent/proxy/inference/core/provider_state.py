"""Recognizes a request that depends on something stored at its provider. Another provider would refuse it, or respond without it."""

import re
from typing import Any, Final

from msgspec import MsgspecError, Struct
from msgspec.json import Decoder

_REFERENCE: Final = re.compile(
    rb'"(?:file_id"\s*:\s*"(?:file[-_]|assistant-)'
    rb'|(?:file_ids|vector_store_ids|file_search_store_names|fileSearchStoreNames)"\s*:\s*\[\s*"'
    rb'|(?:cached_content|cachedContent|continuationToken|container_id|memory_store_id|skill_id)"\s*:\s*"[^"]'
    rb'|(?:fileUri|file_uri|uri)"\s*:\s*"(?:files\\?/|https:\\?/\\?/generativelanguage\.)'
    rb'|(?:type"\s*:\s*"item_reference"|container"\s*:\s*"cntr_))'
)
"""Files, caches and stored items, wherever they are nested. A prompt's text cannot imitate these keys, because its quotes are escaped."""


class _Request(Struct, gc=False):
    conversation: Any = None
    """OpenAI's. Beside `messages`, it is a gateway's own label."""
    thread: Any = None
    container: Any = None
    resumption: Any = None
    fallback_credit_token: Any = None
    """These four are Anthropic's."""
    agent: Any = None
    environment: Any = None
    continuation_token: Any = None
    """These three are Gemini's."""


_MAY_HAVE_MEMBER: Final = re.compile(rb'"(?:%b)"\s*:' % "|".join(_Request.__struct_fields__).encode())
_REQUEST: Final = Decoder(_Request)


def _has(value: Any, key: str) -> bool:
    return isinstance(value, dict) and bool(value.get(key))


def uses_provider_state(body: bytes, path: bytes) -> bool:
    """`previous_response_id` and `previous_interaction_id` do not count, because a fallback can be asked whether it has those."""
    if _REFERENCE.search(body) is not None:
        return True
    if _MAY_HAVE_MEMBER.search(body) is None:
        return False
    try:
        request = _REQUEST.decode(body)
    except MsgspecError, ValueError, RecursionError:
        return True
    if b"/responses" in path:
        return bool(request.conversation)
    if b"/interactions" in path:
        names_environment = isinstance(request.environment, str) or _has(request.environment, "environment_id")
        return bool(request.agent or request.continuation_token) or names_environment
    names_container = (isinstance(request.container, str) and request.container != "") or _has(request.container, "id")
    continues = _has(request.thread, "previous_message_id") or _has(request.resumption, "token")
    return names_container or continues or bool(request.fallback_credit_token or request.continuation_token)
