"""Tells which requests to a model API can use tokens. Token limits ignore the others."""

import re
from typing import Final

from agent.core.http.head import RequestHead

_COUNTING: Final = (b"/count_tokens", b"/input_tokens", b"/tokenize", b"/detokenize", b":countTokens", b":computeTokens")
_MANAGEMENT: Final = re.compile(
    rb"/(?:cancel|files|uploads|uploads/[\w-]+/(?:parts|complete)|api/show)/?\Z|:cancel\Z|\A/grpc\.(?:health|reflection)\."
    rb"|/(?:conversations/[\w-]+/items|threads/[\w-]+/messages|threads|assistants|vector_stores|realtime/client_secrets)/?\Z"
    rb"|/(?:(?:assistants/asst_|threads/thread_|conversations/conv_|chat/completions/chatcmpl-)[\w-]+|realtime/(?:transcription_)?sessions)\Z"
    rb"|/memory_stores(?:/[\w-]+(?:/(?:memories|notes)(?:/[\w-]+)?)?)?\Z"
    # The tokenizers and controls of llama.cpp, KoboldCpp, TabbyAPI and text-generation-webui.
    rb"|/(?:apply-template|api/extra/(?:tokencount|abort|generate/check)|v1/(?:token|internal)/(?:encode|decode|token-count))\Z"
)
_SCORING: Final = re.compile(rb"/(?:rerank|score|classify|moderations|embed)/?\Z")


def only_counts_tokens(path: bytes) -> bool:
    """Whether the call runs the tokenizer but not the model."""
    return path.removesuffix(b"/").endswith(_COUNTING)


def only_scores(path: bytes) -> bool:
    """Whether the call runs a model that generates nothing."""
    return _SCORING.search(path) is not None


def may_use_tokens(head: RequestHead) -> bool:
    """Whether the request could run a model. A POST to an unknown path could, and so could a WebSocket or a tunnel."""
    if head.upgrade or head.method == b"CONNECT":
        return True
    if head.method != b"POST" or not head.has_body:
        return False
    return not only_counts_tokens(head.path) and _MANAGEMENT.search(head.path) is None
