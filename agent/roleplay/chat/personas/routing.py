"""Chooses the partition whose owner handles a request about a persona.

Each function is a value of `DocumentEndpoint.partition_by`, and finds the user or conversation that the request is about.
An empty name selects the persona's own partition, whose owner also refuses malformed requests.
"""

import msgspec
from msgspec import Struct

from agent.runtime.api.call import Call


class _Addressed(Struct):
    conversation: str = ""
    user: str | None = None


_decode_addressed = msgspec.json.Decoder(_Addressed).decode


def user_in(name: str) -> str:
    """The `USER` of `USER/...`, or an empty string."""
    user, slash, _ = name.partition("/")
    return user if slash else ""


def conversation_or_user_in_body(call: Call) -> str:
    try:
        addressed = _decode_addressed(call.body)
    except msgspec.MsgspecError, ValueError, RecursionError:
        return ""
    return addressed.conversation or addressed.user or ""


def conversation_in_query(call: Call) -> str:
    return _parameter(call, "conversation")


def user_in_query(call: Call) -> str:
    return _parameter(call, "user")


def user_in_id(call: Call) -> str:
    return user_in(_parameter(call, "id"))


def user_in_prefix(call: Call) -> str:
    return user_in(_parameter(call, "prefix"))


def _parameter(call: Call, name: str) -> str:
    return call.plan.parameters.get(name, b"").decode(errors="replace")
