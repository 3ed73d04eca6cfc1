"""Reads a request of OpenAI's Responses API."""

from typing import Any, Final

from msgspec import Struct, ValidationError, convert
from msgspec.json import Decoder

from agent.roleplay.chat.completions.formats.translation import (
    Document,
    Translation,
    chosen_function,
    content_of,
    decode_request,
    present,
    tool_call,
    unsupported,
)
from agent.runtime.api.errors import bad

_REFUSED: Final = (
    *("background", "background_options", "context_management", "prompt", "moderation", "top_logprobs"),
    *("access_programs", "storage_routing", "image", "messages", "n"),
)
_WITHOUT_EFFECT: Final = ("max_tool_calls", "metadata", "stream_options", "truncation")
"""These limit hosted tools, are only repeated, pad events, or concern a history that is trimmed in any case."""
_ECHOED: Final = (
    *("instructions", "max_output_tokens", "metadata", "parallel_tool_calls", "previous_response_id", "reasoning", "store"),
    *("temperature", "text", "tool_choice", "tools", "top_p", "truncation", "user"),
)
_ROLES: Final = {"user": "user", "assistant": "assistant", "system": "system", "developer": "system"}


class _Part(Struct, gc=False):
    type: str
    text: str = ""
    refusal: str = ""
    image_url: str | None = None
    detail: str | None = None
    file_data: str | None = None
    filename: str | None = None
    file_id: str | None = None


class _Item(Struct, gc=False):
    type: str | None = None
    role: str = ""
    content: str | list[_Part] | None = None
    id: str | None = None
    call_id: str = ""
    name: str | None = None
    arguments: str = ""
    output: Any = None
    summary: list[_Part] | None = None


class _Tool(Struct):
    type: str
    name: str = ""
    description: str | None = None
    parameters: Document | None = None
    strict: bool | None = None
    defer_loading: bool | None = None


class _Named(Struct):
    id: str


class _Reasoning(Struct):
    effort: str | None = None


class _Text(Struct):
    format: Document | None = None
    verbosity: str | None = None


class _Request(Struct):
    input: str | list[_Item] = []
    instructions: str | None = None
    conversation: str | _Named | None = None
    previous_response_id: str | None = None
    store: bool | None = None
    include: list[str] | None = None
    max_output_tokens: int | None = None
    reasoning: _Reasoning | None = None
    text: _Text | None = None
    tools: list[_Tool] | None = None
    tool_choice: str | Document | None = None
    parallel_tool_calls: bool | None = None


_REQUEST: Final = Decoder(_Request)


def _part(part: _Part) -> Document:
    if part.type in ("input_text", "output_text", "refusal"):
        return {"type": "text", "text": part.text or part.refusal}
    if part.type == "input_image" and part.image_url:
        detail = None if part.detail == "auto" else part.detail
        return {"type": "image_url", "image_url": present(url=part.image_url, detail=detail)}
    if part.type == "input_file" and part.file_data:
        return {"type": "file", "file": present(file_data=part.file_data, filename=part.filename)}
    if part.type in ("input_image", "input_file"):
        raise unsupported(f"input: {part.type}", "file_id" if part.file_id else "file_url")
    raise unsupported("input: content", part.type)


def _content(content: str | list[_Part] | None) -> str | list[Document]:
    return content_of([_part(part) for part in content]) if isinstance(content, list) else content or ""


class _Transcript:
    """Joins a reply's items, which are its reasoning, its text and each of its calls, into one message."""

    def __init__(self, instructions: str | None) -> None:
        self.messages: list[Document] = [{"role": "system", "content": instructions}] if instructions else []
        self.references: dict[int, str] = {}
        self._reasoning = ""

    def add(self, items: list[_Item]) -> None:
        append = self.messages.append
        for item in items:
            role = _ROLES.get(item.role)
            if role is None:
                self._add_other(item)
                continue
            content = item.content
            append({"role": role, "content": content if type(content) is str else _content(content)})
            if role == "user":
                self._reasoning = ""

    def _add_other(self, item: _Item) -> None:
        if item.type == "function_call":
            self._add_call(item)
        elif item.type == "function_call_output":
            self.messages.append({"role": "tool", "tool_call_id": item.call_id, "content": _content(_output_of(item))})
        elif item.type == "reasoning":
            parts = (item.content if isinstance(item.content, list) else None) or item.summary or []
            self._reasoning = "".join(part.text for part in parts)
        elif item.type in ("item_reference", None) and item.id and not item.role:
            self._add_reference(item.id)
        elif item.type in ("message", None):
            raise bad("input: role", item.role, "user, assistant, system or developer")
        else:
            raise unsupported("input", item.type)

    def _reply(self) -> Document:
        if not self.messages or self.messages[-1]["role"] != "assistant":
            self.messages.append({"role": "assistant", "content": None})
        return self.messages[-1]

    def _add_call(self, item: _Item) -> None:
        reply = self._reply()
        reply.setdefault("tool_calls", []).append(tool_call(item.call_id, item.name or "", item.arguments))
        if self._reasoning:  # a model needs its reasoning back only while it uses tools
            reply["reasoning_content"], self._reasoning = self._reasoning, ""

    def _add_reference(self, item_id: str) -> None:
        """All the items of a reply have one stored message."""
        if not item_id.startswith("rs_"):
            self._reply()
            self.references[len(self.messages) - 1] = item_id


def _output_of(item: _Item) -> str | list[_Part]:
    """Other kinds of item have an `output` of another type, and are refused by name."""
    try:
        output: str | list[_Part] = convert(item.output, str | list[_Part])
    except ValidationError:
        raise bad("input: output", item.output, "text or a list of parts") from None
    return output


def _tool(tool: _Tool) -> Document:
    if tool.type != "function" or tool.defer_loading:
        raise unsupported("tools", "defer_loading" if tool.type == "function" else tool.type)
    function = present(name=tool.name, description=tool.description, parameters=tool.parameters, strict=tool.strict)
    return {"type": "function", "function": function}


def _tool_options(request: _Request) -> Document:
    choice = request.tool_choice
    if isinstance(choice, dict):
        if choice.get("type") != "function":
            raise unsupported("tool_choice", choice.get("type"))
        choice = chosen_function(str(choice.get("name")))
    if not request.tools:
        return {}
    return present(tools=[_tool(tool) for tool in request.tools], tool_choice=choice, parallel_tool_calls=request.parallel_tool_calls)


def _response_format(text: _Text) -> Document | None:
    schema = dict(text.format or {})
    kind = schema.pop("type", "text")
    if kind == "json_schema":
        return {"type": kind, "json_schema": schema}
    return None if kind == "text" else {"type": kind}


def read_request(body: bytes) -> Translation:
    """Raises ApiError (400)."""
    request, members = decode_request(body, _REQUEST, _REFUSED)
    for name in request.include or ():
        if name != "reasoning.encrypted_content":  # reasoning is sent in the clear
            raise unsupported("include", name)
    conversation = request.conversation.id if isinstance(request.conversation, _Named) else request.conversation
    if conversation and request.previous_response_id:
        raise bad("previous_response_id", request.previous_response_id, "either it or `conversation`")
    if not request.input:
        raise bad("input", request.input, "text or a list of items")
    transcript = _Transcript(request.instructions)
    transcript.add([_Item(role="user", content=request.input)] if isinstance(request.input, str) else request.input)
    text = request.text or _Text()
    options: Document = {name: value for name, value in members.items() if name not in _Request.__struct_fields__ + _WITHOUT_EFFECT}
    options |= _tool_options(request)
    options |= present(
        max_tokens=request.max_output_tokens,
        reasoning_effort=(request.reasoning or _Reasoning()).effort,
        response_format=_response_format(text),
        verbosity=text.verbosity,
    )
    echoed: Document = {name: members[name] for name in _ECHOED if name in members}
    return Translation(
        transcript.messages,
        options,
        conversation=conversation or "",
        previous_response_id=request.previous_response_id or "",
        references=transcript.references,
        wants_storage=request.store,
        echoed=echoed | present(conversation={"id": conversation} if conversation else None),
    )
