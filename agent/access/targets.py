"""Describes what a request is about, for its audit record: names, and the user whose data it concerns. Never a stored value."""

from typing import Any, Final
from urllib.parse import unquote_to_bytes

from msgspec import MsgspecError, Struct
from msgspec.json import Decoder
from msgspec.structs import asdict

from agent.runtime.api.call import Call
from agent.runtime.api.declaration import Endpoint
from agent.runtime.api.user_key import key_in, user_in_key

PARAMETERS: Final = ("prefix", "start", "end", "scope", "conversation", "id", "user", "subject", "player")
BYTES_MAX: Final = 512
_TURNS: Final = frozenset({"chat", "responses", "messages"})
_NAMES_IN_BODY: Final = _TURNS | {"personas", "scenes", "memory", "user-tokens", "room-tokens"}
"""The resources whose bodies have the API's own fields. Other bodies are the application's values."""
_NAMED_FOR_USERS: Final = frozenset({"users", "subjects", "api-keys", "rooms", "room-content", "room-versions", "room-participants"})


class _Names(Struct):
    """Any type decodes, so that one odd field cannot hide the others."""

    user: Any = None
    conversation: Any = None
    author: Any = None
    room: Any = None
    subject: Any = None
    player: Any = None
    safety_identifier: Any = None
    """A completion's newer name for `user`."""
    metadata: Any = None
    """Anthropic's format has the user here."""


_decode_names = Decoder(_Names).decode


def _text(value: bytes) -> str:
    return value[:BYTES_MAX].decode(errors="backslashreplace")


def _first_segment(name: str) -> str:
    return name.partition("/")[0]


def _names_in(body: bytes, resource: str) -> dict[str, str]:
    try:
        names = _decode_names(body)
    except MsgspecError, ValueError, RecursionError:
        return {}
    found = {field: value[:BYTES_MAX] for field, value in asdict(names).items() if value and isinstance(value, str)}
    found.pop("metadata", None)
    if user := found.pop("safety_identifier", ""):
        found.setdefault("user", user)
    if resource == "messages" and isinstance(names.metadata, dict) and isinstance(names.metadata.get("user_id"), str):
        found["user"] = names.metadata["user_id"][:BYTES_MAX]
    return found


def _has_names_in_body(endpoint: Endpoint[Any], resource: str) -> bool:
    is_update = resource == "documents" and endpoint.method == "POST"
    return endpoint.body is not None and (is_update or resource in _NAMES_IN_BODY)


def owner_of_document(label: str) -> str:
    """The subject that `COLLECTION/ID` is named for. A persona's documents are `NAME/SECTION/USER/…`."""
    collection, _, name = label.partition("/")
    if collection == "personas":
        section, _, name = name.partition("/")[2].partition("/")
        return "" if section == "memories" else _first_segment(name)
    return _first_segment(name)


def _owner_of(resource: str, target: dict[str, str]) -> str:
    """The user for whom the data is named."""
    name = target.get("name", "")
    if resource == "documents":
        within = "" if "/" in name else "/" + (target.get("id") or target.get("prefix", ""))
        return owner_of_document(name + within)
    if resource in _NAMED_FOR_USERS:
        return _first_segment(name)
    below_user = {
        "personas": target.get("conversation") or target.get("prefix") or target.get("id", ""),
        "room-tokens": target.get("room", ""),
        "scenes": name,
    }.get(resource, "")
    return _first_segment(below_user) if "/" in below_user else ""


def _with_owner(target: dict[str, str], owner: str) -> dict[str, str]:
    return {**target, "owner": owner} if owner else target


def _user_in_headers(call: Call) -> bytes | None:
    head = call.plan.sender.head
    return head.get(b"pilotfish-user") or head.get(b"x-openwebui-user-id") or user_in_key(key_in(head))


def target_of(call: Call) -> dict[str, str]:
    """The name in the path, the parameters and fields that select data, and the `owner` that those names imply."""
    plan = call.plan
    endpoint: Endpoint[Any] | None = plan.route.endpoint
    resource = "" if endpoint is None else _first_segment(endpoint.path)
    target = {"name": _text(plan.name)} if plan.name else {}
    parameters = {name: _text(value) for name, value in plan.parameters.items() if name in PARAMETERS}
    target |= parameters
    if endpoint is not None and _has_names_in_body(endpoint, resource):
        target |= _names_in(call.body, resource)
        target |= {name: value for name, value in parameters.items() if name in endpoint.query_names}  # the handler reads these
    if resource in _TURNS and (user := _user_in_headers(call)):
        target["user"] = _text(unquote_to_bytes(user))
    return _with_owner(target, _owner_of(resource, target))


def target_of_document(label: bytes) -> dict[str, str]:
    name = _text(label)
    return _with_owner({"name": name}, owner_of_document(name)) if name else {}
