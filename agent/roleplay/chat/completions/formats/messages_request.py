"""Reads a request of Anthropic's Messages API. Its cache markers are hints, which a Chat Completions server does not need."""

from typing import Any, Final, Literal

from msgspec import Struct, ValidationError, convert
from msgspec.json import Decoder, encode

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
    *("container", "mcp_servers", "context_management", "compaction", "thread", "resumption", "fallbacks", "fallback_credit_token"),
    *("inference_geo", "billing_policy", "diagnostics", "n"),
)
_WITHOUT_EFFECT: Final = ("cache_control", "service_tier", "speed")
_TOOL_CHOICES: Final = {"auto": "auto", "any": "required", "none": "none"}
_EFFORTS: Final = ((16_384, "high"), (4096, "medium"), (0, "low"))
"""By the smallest `budget_tokens`."""


class _Block(Struct, gc=False):
    type: str
    text: str = ""
    thinking: str = ""
    source: Any = None
    id: str = ""
    name: str = ""
    input: Any = None
    tool_use_id: str = ""
    content: Any = None
    is_error: bool | None = None


class _Message(Struct, gc=False):
    role: Literal["user", "assistant", "system"]
    content: str | list[_Block]


class _Tool(Struct):
    name: str = ""
    type: str | None = None
    description: str | None = None
    input_schema: Document | None = None
    strict: bool | None = None
    defer_loading: bool | None = None


class _ToolChoice(Struct):
    type: Literal["auto", "any", "none", "tool"]
    name: str = ""
    disable_parallel_tool_use: bool | None = None


class _Thinking(Struct):
    type: str = "disabled"
    budget_tokens: int | None = None


class _Format(Struct):
    schema: Document


class _Output(Struct):
    effort: str | None = None
    format: _Format | None = None


class _Metadata(Struct):
    user_id: str | None = None


class _Request(Struct):
    messages: list[_Message]
    system: str | list[_Block] | None = None
    metadata: _Metadata | None = None
    stop_sequences: list[str] | None = None
    thinking: _Thinking | None = None
    output_config: _Output | None = None
    output_format: _Format | None = None
    tools: list[_Tool] | None = None
    tool_choice: _ToolChoice | None = None


_REQUEST: Final = Decoder(_Request)


def _part(block: _Block) -> Document:
    match block.type, block.source:
        case "text", _:
            return {"type": "text", "text": block.text}
        case "image", {"type": "base64", "media_type": str(kind), "data": str(data)}:
            return {"type": "image_url", "image_url": {"url": f"data:{kind};base64,{data}"}}
        case "image", {"type": "url", "url": str(url)}:
            return {"type": "image_url", "image_url": {"url": url}}
        case "document", {"type": "base64", "media_type": str(kind), "data": str(data)}:
            return {"type": "file", "file": {"file_data": f"data:{kind};base64,{data}", "filename": "document.pdf"}}
        case "document", {"type": "text", "data": str(text)}:
            return {"type": "text", "text": text}
        case "image" | "document", {"type": source}:
            raise unsupported(f"messages: the source of a block of type {block.type}", source)
    raise unsupported("messages: content", block.type)


def _joined_text(blocks: list[_Block], separator: str) -> str:
    for block in blocks:
        if block.type != "text":
            raise unsupported("content", block.type)
    return separator.join(block.text for block in blocks)


def _tool_result(block: _Block) -> Document:
    try:
        result: str | list[_Block] = convert(block.content or "", str | list[_Block])
    except ValidationError:
        raise bad("messages: tool_result", block.content, "text or a list of blocks") from None
    parts = [{"type": "text", "text": result}] if isinstance(result, str) else [_part(one) for one in result]
    content = content_of(parts)
    if block.is_error:
        content = f"Error: {content}" if isinstance(content, str) else [{"type": "text", "text": "Error:"}, *content]
    return {"role": "tool", "tool_call_id": block.tool_use_id, "content": content}


def _user_messages(blocks: list[_Block]) -> list[Document]:
    results = [_tool_result(block) for block in blocks if block.type == "tool_result"]
    parts = [_part(block) for block in blocks if block.type != "tool_result"]
    return [*results, {"role": "user", "content": content_of(parts)}] if parts or not results else results


def _reply(blocks: list[_Block]) -> Document:
    text = _joined_text([block for block in blocks if block.type not in ("tool_use", "thinking", "redacted_thinking")], "")
    calls = [tool_call(block.id, block.name, encode(block.input or {}).decode()) for block in blocks if block.type == "tool_use"]
    if not calls:
        return {"role": "assistant", "content": text}
    reasoning = "".join(block.thinking for block in blocks)  # a model needs it back only while it uses tools
    return {"role": "assistant", "content": text or None, "tool_calls": calls} | present(reasoning_content=reasoning or None)


def _messages(request: _Request) -> list[Document]:
    system = _joined_text(request.system, "\n\n") if isinstance(request.system, list) else request.system
    messages: list[Document] = [{"role": "system", "content": system}] if system else []
    for message in request.messages:
        content = message.content
        if isinstance(content, str):
            messages.append({"role": message.role, "content": content})
        elif len(content) == 1 and content[0].type == "text":
            messages.append({"role": message.role, "content": content[0].text})
        elif message.role == "user":
            messages += _user_messages(content)
        elif message.role == "assistant":
            messages.append(_reply(content))
        else:
            messages.append({"role": "system", "content": _joined_text(content, "\n\n")})
    return messages


def _tool(tool: _Tool) -> Document:
    if tool.type not in (None, "custom") or tool.defer_loading:
        raise unsupported("tools", "defer_loading" if tool.defer_loading else tool.type)
    function = present(name=tool.name, description=tool.description, parameters=tool.input_schema, strict=tool.strict)
    return {"type": "function", "function": function}


def _tool_options(request: _Request) -> Document:
    if not request.tools:
        return {}
    options: Document = {"tools": [_tool(tool) for tool in request.tools]}
    if (choice := request.tool_choice) is not None:
        options["tool_choice"] = _TOOL_CHOICES.get(choice.type) or chosen_function(choice.name)
        if choice.disable_parallel_tool_use:
            options["parallel_tool_calls"] = False
    return options


def _effort(output: _Output, thinking: _Thinking) -> str | None:
    if output.effort is not None or thinking.budget_tokens is None:
        return "high" if output.effort in ("xhigh", "max") else output.effort
    return next(effort for least, effort in _EFFORTS if max(thinking.budget_tokens, 0) >= least)


def read_request(body: bytes) -> Translation:
    """Raises ApiError (400)."""
    request, members = decode_request(body, _REQUEST, _REFUSED)
    if not request.messages:
        raise bad("messages", [], "at least one message")
    thinking, output = request.thinking or _Thinking(), request.output_config or _Output()
    options: Document = {name: value for name, value in members.items() if name not in _Request.__struct_fields__ + _WITHOUT_EFFECT}
    options |= _tool_options(request)
    options |= present(
        user=(request.metadata or _Metadata()).user_id,
        stop=request.stop_sequences or None,
        reasoning_effort=_effort(output, thinking),
    )
    if (wanted := output.format or request.output_format) is not None:
        options["response_format"] = {"type": "json_schema", "json_schema": {"name": "output", "schema": wanted.schema}}
    return Translation(_messages(request), options, echoed={"thinking": thinking.type != "disabled"})
