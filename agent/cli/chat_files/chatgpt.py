"""ChatGPT's conversations: a tree of nodes, in which an edited question or a regenerated answer has siblings."""

import json
import re
from collections import defaultdict
from hashlib import blake2b
from typing import Final, NamedTuple

from agent.cli.chat_files.chat import Chat, FormatError, Record, Target, parse_time
from agent.roleplay.chat.conversations.conversation_model import ALTERNATIVES_MAX
from agent.roleplay.chat.conversations.importing import CHATGPT_PREFIX
from agent.roleplay.chat.personas.model import MESSAGE_LENGTH_MAX

_MARKUP: Final = re.compile("\ue200([^\ue200\ue201\n]*)\ue201|[\ue203\ue204\ue206]")
"""ChatGPT marks citations, widgets and linked names with private-use characters."""


class Node(NamedTuple):
    id: str
    message: Record
    time: float


def is_conversation(record: Record) -> bool:
    return "mapping" in record


def read(record: Record, target: Target) -> Chat:
    mapping = record.get("mapping") or {}  # exports also list conversations that have no content
    if not isinstance(mapping, dict) or not all(isinstance(node, dict) for node in mapping.values()):
        raise FormatError("expected an object of nodes in `mapping`")
    children = _children(mapping, parse_time(record.get("create_time"), target.zone) or 0.0, target)
    selected = _ancestors(mapping, record.get("current_node"))
    messages: list[Record] = []
    pending = _siblings(children[None], selected, target)[::-1]
    while pending:  # depth first, so each alternative is followed by its own branch
        message = pending.pop()
        messages.append(message)
        pending += _siblings(children[message["id"]], selected, target)[::-1]
    identity = record.get("conversation_id") or record.get("id")
    name = identity or blake2b(json.dumps([record.get("title"), next(iter(mapping), "")]).encode(), digest_size=8).hexdigest()
    omitted = sum(map(len, children.values())) - len(messages)
    return Chat(f"{CHATGPT_PREFIX}{name}", {"title": record.get("title") or ""}, messages, omitted)


def _ancestors(mapping: Record, node_id: object) -> set[str]:
    found: set[str] = set()
    while isinstance(node_id, str) and node_id in mapping and node_id not in found:
        found.add(node_id)
        node_id = mapping[node_id].get("parent")
    return found


def _children(mapping: Record, created: float, target: Target) -> defaultdict[str | None, list[Node]]:
    """The nodes with content, by their nearest such ancestor. It follows `parent`, since some exports have no `children`."""
    by_parent: dict[str | None, list[str]] = defaultdict(list)
    for node_id, node in mapping.items():
        parent = node.get("parent")
        by_parent[parent if isinstance(parent, str) and parent in mapping else None].append(node_id)
    children: defaultdict[str | None, list[Node]] = defaultdict(list)
    pending: list[tuple[str, str | None, float]] = [(root, None, created) for root in by_parent[None]]
    for node_id, ancestor, time in pending:
        message = mapping[node_id].get("message")
        if isinstance(message, dict) and not _is_placeholder(message):
            time = parse_time(message.get("create_time"), target.zone) or time
            children[ancestor].append(Node(node_id, message, time))
            ancestor = node_id
        pending += [(child, ancestor, time) for child in by_parent[node_id]]
    if len(pending) < len(mapping):
        raise FormatError("the `parent` fields in `mapping` form a cycle")
    return children


def _siblings(nodes: list[Node], selected: set[str], target: Target) -> list[Record]:
    """One message and its alternatives. The selected or else the latest comes last, which selects it."""
    if not nodes:
        return []
    first, *others = ordered = sorted(nodes, key=lambda node: (node.id in selected, node.time))[-ALTERNATIVES_MAX:]
    author = target.user if _role(ordered[-1].message) == "user" else target.persona

    def version(node: Node) -> Record:
        return {"id": node.id, "author": author, "time": node.time, "content": _text(node.message), "payload": node.message}

    return [version(first), *(version(node) | {"alternative_to": first.id, "branch": True} for node in others)]


def _object(record: Record, name: str) -> Record:
    value = record.get(name)
    return value if isinstance(value, dict) else {}


def _role(message: Record) -> object:
    return _object(message, "author").get("role") or message.get("role")


def _is_placeholder(message: Record) -> bool:
    """Most conversations start with empty system messages."""
    return _role(message) == "system" and _object(message, "content").get("parts") in ([], [""])


def _text(message: Record) -> str:
    """What ChatGPT showed as the message. Reasoning, tool calls and their results stay in the payload only."""
    is_hidden = _object(message, "metadata").get("is_visually_hidden_from_conversation")
    if is_hidden or _role(message) not in ("user", "assistant") or message.get("recipient") not in (None, "all"):
        return ""
    parts = _object(message, "content").get("parts") or []
    texts = (part.get("text") if isinstance(part, dict) else part for part in (parts if isinstance(parts, list) else [parts]))
    joined = "\n".join(text for text in texts if text and isinstance(text, str))
    return _MARKUP.sub(_label, joined)[:MESSAGE_LENGTH_MAX]


def _label(markup: re.Match[str]) -> str:
    """The text that stands for a piece of markup. Only linked names and links have one."""
    kind, _, arguments = (markup[1] or "").partition("\ue202")
    if kind in ("url", "link_title"):
        return arguments.partition("\ue202")[0]
    if not kind.endswith("entity"):
        return ""
    try:
        _, name, *_ = json.loads(arguments)
    except ValueError, TypeError:
        return ""
    return str(name)
