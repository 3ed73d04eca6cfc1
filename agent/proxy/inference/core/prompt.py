"""Reads an OpenAI-style, Anthropic-style or Gemini request, and reduces its prompt to hashes of its prefixes."""

import re
from codecs import BOM_UTF8
from collections.abc import Iterator
from contextlib import suppress
from itertools import islice
from typing import Annotated, Any, Final, NamedTuple
from zlib import crc32

import msgspec
from msgspec import Meta, Raw, Struct, field

from agent.proxy.inference.core import gemini
from agent.proxy.inference.core.prefix_hasher import PrefixHasher
from agent.proxy.inference.core.text_size import MEDIA_BYTES, SLICE_BYTES, text_size
from agent.proxy.inference.core.token_use import only_counts_tokens

ITEMS_MAX: Final = 4096
"""Messages and content parts that are hashed. The rest count only by their size."""
BATCH_BYTES_MAX: Final = 1024 * 1024
"""A longer list of prompts is not counted, and stands for `ITEMS_MAX` of them."""
OUTPUT_TOKENS_MAX: Final = 1_000_000_000
PLAIN_BODY_BYTES_MAX: Final = 512 * 1024
"""The messages of a longer body are counted before they are decoded, which bounds their memory."""
OPERATIONS: Final = (
    (b"/chat/completions", "chat", "openai"),
    (b"/completions", "text_completion", "openai"),
    (b"/responses", "chat", "openai"),
    (b"/embeddings", "embeddings", "openai"),
    (b"/v1/messages", "chat", "anthropic"),
    (gemini.INTERACTIONS, gemini.GENERATE, gemini.PROVIDER),
)
"""The end of a path, with OpenTelemetry's `gen_ai.operation.name` and `gen_ai.provider.name`."""
RESPONSE_ACTIONS: Final = (b"/compact", b"/input_tokens")
"""Paths below `/responses` that accept a `previous_response_id`, but store no response."""
_STATELESS: Final = re.compile(rb"/(?:rerank|score|classify|moderations|audio/(?:speech|transcriptions|translations)|images/\w+)/?\Z")
_LONE_SURROGATE: Final = re.compile(rb"\\u[dD](?:[89abAB]\w\w(?!\\u[dD][c-fC-F])|(?<!\\u[dD][89abAB]\w\w\\u[dD])[c-fC-F]\w\w)")
"""JavaScript writes one when it cuts a text inside an emoji. Servers accept it, but msgspec does not."""
_MCP_TOOL: Final = re.compile(rb'"type"\s*:\s*"mcp(?:_toolset|_server)?"|"mcp(?:Servers|_servers)"\s*:')
_BATCH: Final = re.compile(rb'\[\s*["\[]')
_ABSENT: Final = Raw(b"")
_NULL: Final = Raw(b"null")


class _Item(Struct, gc=False):
    """A message or a content part. Fields that change between turns, such as `cache_control`, are left out."""

    role: Raw = _ABSENT
    content: Raw = _ABSENT
    text: Raw = _ABSENT
    tool_calls: Raw = _ABSENT
    input: Raw = _ABSENT
    output: Raw = _ABSENT
    arguments: Raw = _ABSENT
    image_url: Raw = _ABSENT
    source: Raw = _ABSENT
    input_audio: Raw = _ABSENT
    file: Raw = _ABSENT
    file_data: Raw = _ABSENT
    audio_url: Raw = _ABSENT
    video_url: Raw = _ABSENT
    parts: Raw = _ABSENT
    function_call: Raw = field(default=_ABSENT, name="functionCall")
    function_response: Raw = field(default=_ABSENT, name="functionResponse")
    inline_data: Raw = field(default=_ABSENT, name="inlineData")
    data: Raw = _ABSENT
    result: Raw = _ABSENT


class _Body(Struct, gc=False):
    model: str | None = None
    stream: bool | None = None
    prompt_cache_key: str | None = None
    previous_response_id: str | None = None
    previous_interaction_id: str | None = None
    generation_config: Raw = _NULL
    background: Raw = _ABSENT
    mcp_servers: Raw = _ABSENT
    max_tokens: Raw = _ABSENT
    max_completion_tokens: Raw = _ABSENT
    max_output_tokens: Raw = _ABSENT
    n: Raw = _ABSENT
    n_cmpl: Raw = _ABSENT
    best_of: Raw = _ABSENT
    tools: Raw = _ABSENT
    system: Raw = _ABSENT
    instructions: Raw = _ABSENT
    system_instruction: Raw = _ABSENT
    messages: Raw = _ABSENT
    input: Raw = _ABSENT
    prompt: Raw = _ABSENT


class _PlainMessage(Struct, gc=False, forbid_unknown_fields=True):
    role: Raw
    content: Raw


class _PlainBody(_Body, gc=False):
    """A usual chat, which takes one pass to decode instead of two."""

    messages: Annotated[list[_PlainMessage], Meta(min_length=1, max_length=ITEMS_MAX // 2)] = []  # type: ignore[assignment]


_BODY: Final = msgspec.json.Decoder(_Body)
_PLAIN_BODY: Final = msgspec.json.Decoder(_PlainBody)
_ITEMS: Final = msgspec.json.Decoder(list[_Item])
_MEMBERS: Final = msgspec.json.Decoder(dict[str, Raw])
_RAW_ITEMS: Final = msgspec.json.Decoder(list[Raw])


class Prefix(NamedTuple):
    hash: int
    size: int


class Prompt(NamedTuple):
    """Sizes are in bytes of text. It holds none of the text."""

    model: str
    stream: bool
    size: int
    prefixes: tuple[Prefix, ...] = ()
    """By increasing size. Two prompts have equal entries for as long as their text is equal."""
    system_size: int = 0
    """Tools and system messages."""
    history_size: int = 0
    """Up to the end of the last assistant message, which a server has seen before. 0 in a first turn."""
    key: int = -1
    """The hash of the client's own `prompt_cache_key`."""
    output_tokens_max: int = 0
    """For all its choices together. 0 if the request sets no limit."""
    max_output_tokens: int = 0
    """That field alone, which is the only limit that the Responses and Interactions APIs honour."""
    previous_response_id: str = ""
    """Or the previous interaction's."""
    uses_provider_state: bool = False
    """Set only if the call could fall back."""
    background: bool = False
    """Whether the provider keeps working after the client disconnects."""
    uses_mcp: bool = False
    """Whether the provider itself may call the tools of an MCP server."""
    choices: int = 1
    """For all its prompts together."""


def operation_of(path: bytes) -> tuple[str, str] | None:
    """The operation and provider names of a model API's path."""
    for suffix, operation, provider in OPERATIONS:
        if path.removesuffix(b"/").endswith(suffix):
            return operation, provider
    method = gemini.method_of(path)
    return (gemini.OPERATIONS[method], gemini.PROVIDER) if method in gemini.OPERATIONS else None


def response_action_of(path: bytes) -> bytes:
    """The one of `RESPONSE_ACTIONS` that the path names, or nothing."""
    path = path.removesuffix(b"/")
    return next((action for action in RESPONSE_ACTIONS if path.endswith(b"/responses" + action)), b"")


def is_inference(path: bytes) -> bool:
    """Whether the call is known to name a model and to change nothing, unlike one that creates a batch or loads an adapter."""
    if operation_of(path) is not None or response_action_of(path):
        return True
    return only_counts_tokens(path) or _STATELESS.search(path) is not None


def _may_hold_media(raw: Raw) -> bool:
    """Whether the value is a data URL or a structure, such as a tool's output. A model reads any other string as text."""
    return bytes(memoryview(raw)[:6]).startswith((b"[", b"{", b'"data:'))


def _count_objects(raw: Raw) -> int:
    """An upper bound, found without copying all of a large value at once."""
    view = memoryview(raw)
    return sum(bytes(view[at : at + SLICE_BYTES]).count(b"{") for at in range(0, len(view), SLICE_BYTES))


def _count(raw: Raw) -> int:
    """0 unless the value is a whole number."""
    return int(bytes(raw)) if len(raw) < 10 and bytes(raw).isdigit() else 0


def _prompts_in_batch(prompt: Raw) -> int:
    """A text completion may have a list of prompts, each a text or a list of token ids."""
    view = memoryview(prompt)
    if _BATCH.match(bytes(view[:64])) is None:
        return 1
    return len(_RAW_ITEMS.decode(prompt)) if len(view) <= BATCH_BYTES_MAX else ITEMS_MAX


def _choices(request: _Body) -> int:
    return max(_count(request.n), _count(request.n_cmpl), _count(request.best_of), 1) * _prompts_in_batch(request.prompt)


def _max_output_tokens(request: _Body) -> int:
    """An interaction has it in its `generation_config`."""
    if bytes(memoryview(request.generation_config)[:1]) != b"{":
        return _count(request.max_output_tokens)
    return _count(_MEMBERS.decode(request.generation_config).get("max_output_tokens", request.max_output_tokens))


def _output_tokens_max(request: _Body, choices: int) -> int:
    """Servers ignore another API's fields, and differ in which of the two chat fields they prefer."""
    if request.input and not request.messages:
        return _max_output_tokens(request)
    per_choice = max(_count(request.max_completion_tokens), _count(request.max_tokens))
    if per_choice == 0:
        return 0 if request.messages else _count(request.max_output_tokens)
    return min(per_choice * choices, OUTPUT_TOKENS_MAX)


class _Walker:
    """Passes a request's text to the hasher, in order."""

    def __init__(self, hasher: PrefixHasher) -> None:
        self.hasher = hasher
        self.items_left = ITEMS_MAX

    def add_request(self, request: _Body) -> None:
        hasher = self.hasher
        self.add_text(request.tools)
        self.add_content(request.system or request.instructions or request.system_instruction)
        hasher.cut(always=True)
        hasher.system_size = hasher.size
        conversation: Any = request.messages or request.input or request.prompt
        if isinstance(conversation, list):
            self.items_left -= len(conversation)
            hasher.add_plain_messages(conversation, self.add_content)
        elif (messages := self.items(conversation)) is not None:
            hasher.add_messages(messages, self.add_item)
        else:
            self.add_text(conversation)
        hasher.cut(always=True)

    def add_text(self, raw: Raw) -> None:
        if not raw or raw == _NULL:
            return
        if len(raw) > MEDIA_BYTES and _may_hold_media(raw) and (size := text_size(memoryview(raw))) < len(raw):
            self.hasher.add_whole(raw, size)
        else:
            self.hasher.add_text(memoryview(raw)[1:-1])  # without the closing quote, a longer text has this one as a prefix

    def add_content(self, raw: Raw, depth: int = 0) -> None:
        """A string, or a list of parts."""
        parts = self.items(raw) if depth < 2 else None
        if parts is None:
            self.add_text(raw)
        for part in parts or ():
            self.add_item(part, depth + 1)

    def add_item(self, item: _Item, depth: int = 0) -> None:
        is_only_content = item == _Item(item.role, item.content)
        if is_only_content and bytes(memoryview(item.content)[:1]) == b'"':  # most messages
            self.add_text(item.content)
            return
        if item.content or item.parts:
            self.add_content(item.content or item.parts, depth)
        for raw in (
            item.text,
            item.tool_calls,
            item.input,
            item.output,
            item.arguments,
            item.function_call,
            item.function_response,
            item.inline_data,
            item.result,
        ):
            if raw:
                self.add_text(raw)
        for raw in (item.image_url, item.source, item.input_audio, item.file, item.file_data, item.audio_url, item.video_url, item.data):
            if raw:
                self.hasher.add_whole(raw, min(len(raw), MEDIA_BYTES))

    def items(self, raw: Raw) -> Iterator[_Item] | None:
        """None unless `raw` is a list of objects."""
        if bytes(memoryview(raw)[:1]) != b"[":
            return None
        try:
            return self._bounded(_ITEMS.decode(raw), raw) if _count_objects(raw) <= 8 * ITEMS_MAX else None
        except msgspec.ValidationError:
            return None

    def _bounded(self, items: list[_Item], raw: Raw) -> Iterator[_Item]:
        for index, item in enumerate(items):
            if self.items_left <= 0:
                self.hasher.size += text_size(memoryview(raw)) * (len(items) - index) // len(items)
                return
            self.items_left -= 1
            yield item


def read_prompt(body: bytes, gemini_model: str = "", *, with_prefixes: bool = True) -> Prompt | None:
    """None if the body is not a JSON object of these APIs. `gemini_model` is the model that a Gemini request's path names.

    Only the choice among servers needs `prefixes`, `system_size` and `history_size`.
    """
    try:
        try:
            request = _decode(body, gemini_model)
        except msgspec.DecodeError:
            request = _decode(_LONE_SURROGATE.sub(rb"\\ufffd", body.removeprefix(BOM_UTF8), ITEMS_MAX), gemini_model)
        return _read(request, with_prefixes)
    except msgspec.MsgspecError, ValueError, RecursionError:
        return None


def _decode(body: bytes, gemini_model: str) -> _Body:
    if not gemini_model:
        if len(body) <= PLAIN_BODY_BYTES_MAX:
            with suppress(msgspec.ValidationError):
                return _PLAIN_BODY.decode(body)
        return _BODY.decode(body)
    request = _gemini_members(body)
    config = _gemini_members(request.get("generationconfig", _NULL))
    return _Body(
        model=gemini_model,
        max_tokens=config.get("maxoutputtokens", _ABSENT),
        n=config.get("candidatecount", _ABSENT),
        tools=request.get("tools", _ABSENT),
        system=request.get("systeminstruction", _ABSENT),
        messages=request.get("contents") or request.get("requests") or request.get("content", _ABSENT),
    )


def _gemini_members(document: bytes | Raw) -> dict[str, Raw]:
    """Gemini accepts each name in camel case and in snake case, so these have neither capitals nor underscores."""
    members = _MEMBERS.decode(document) if document != _NULL else {}
    return {name.replace("_", "").lower(): value for name, value in islice(members.items(), ITEMS_MAX)}


def _read(request: _Body, with_prefixes: bool) -> Prompt:
    model = request.model or ""
    hasher = PrefixHasher(model, with_prefixes)
    _Walker(hasher).add_request(request)
    key = crc32(request.prompt_cache_key.encode()) if request.prompt_cache_key else -1
    choices = _choices(request)
    return Prompt(
        model=model,
        stream=bool(request.stream),
        size=hasher.size,
        prefixes=tuple(map(Prefix._make, hasher.cuts)),
        system_size=hasher.system_size,
        history_size=hasher.history_size,
        key=key,
        output_tokens_max=_output_tokens_max(request, choices),
        max_output_tokens=_max_output_tokens(request),
        previous_response_id=request.previous_response_id or request.previous_interaction_id or "",
        background=bytes(request.background) == b"true",
        uses_mcp=b"{" in bytes(request.mcp_servers) or _MCP_TOOL.search(memoryview(request.tools)) is not None,
        choices=choices,
    )
