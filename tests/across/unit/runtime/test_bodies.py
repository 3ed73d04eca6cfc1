"""Every server refuses a request body that is nested too deeply."""

import asyncio
import json
from collections.abc import Callable
from unittest.mock import AsyncMock, Mock

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec import Raw, Struct
from msgspec.json import Decoder

from agent.core.json_depth import is_deeper
from agent.fleet.coordinator.api.body import read_body
from agent.roleplay.chat.completions.request import parse_request
from agent.runtime.api.call import BufferedCall
from agent.runtime.api.errors import ApiError
from agent.runtime.bodies import read_json

TEXTS = st.text('[]{}"\\né')
VALUES = st.recursive(TEXTS, lambda children: st.lists(children) | st.dictionaries(TEXTS, children))


class Empty(Struct):
    pass


def depth_of(value: object) -> int:
    if isinstance(value, dict):
        value = list(value.values())
    return 1 + max(map(depth_of, value), default=0) if isinstance(value, list) else 0


@given(VALUES, st.sampled_from([0, 300]))
def test_depth_counts_only_brackets_outside_strings(value: object, siblings: int) -> None:
    document = [*[{}] * siblings, value]
    text, depth = json.dumps(document).encode(), depth_of(document)
    assert (is_deeper(text, depth - 1), is_deeper(text, depth)) == (True, False)


def application(body: bytes) -> object:
    call = BufferedCall(Mock())
    call.body = body
    return call.read_body(Decoder(dict[str, Raw]))


def admin(body: bytes) -> object:
    return asyncio.run(read_json(Mock(text=AsyncMock(return_value=body.decode()))))


def coordinator(body: bytes) -> object:
    return asyncio.run(read_body(Mock(read=AsyncMock(return_value=body)), Empty))


def nested(levels: int) -> bytes:
    return b'{"model":"m","messages":[{"role":"user"}],"data":%b}' % (b"[" * (levels - 1) + b"]" * (levels - 1))


@pytest.mark.parametrize("read", [application, parse_request, admin, coordinator])
def test_a_body_has_at_most_900_levels(read: Callable[[bytes], object]) -> None:
    read(nested(900))
    for body in (nested(901), nested(5000), b"[" * 60_000):
        with pytest.raises((ApiError, ValueError), match="nested more than 900 levels deep"):
            read(body)
