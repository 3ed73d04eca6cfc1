"""Large requests are accepted as long as they fit the process's budget together."""

import asyncio
from unittest.mock import Mock

import pytest

from agent.roleplay.chat.completions.request import VALUES_MAX, count_values
from agent.runtime.api import server
from agent.runtime.api.connection import PROGRESS_BYTES, ApiConnection
from agent.runtime.byte_budget import MIB, ByteBudget
from tests.harness.chat_clients.virtual_time import in_virtual_time
from tests.roleplay.unit.completions.endpoint import Endpoint, completion


@pytest.fixture
def budget(monkeypatch):
    budget = ByteBudget(6 * MIB)
    monkeypatch.setattr(server, "shared_budget", lambda: budget)
    return budget


def begin_upload(endpoint, size):
    connection = ApiConnection(endpoint.server)
    connection.connection_made(Mock())
    head = f"POST /v1/chat/completions HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json\r\nContent-Length: {size}\r\n\r\n"
    connection.data_received(head.encode())
    return connection


@in_virtual_time
async def test_a_large_request_waits_for_room_and_a_small_one_does_not(budget):
    endpoint = Endpoint()
    endpoint.model.responses.append([3.0, *completion()])
    first = asyncio.create_task(endpoint.send(size=6 * MIB))
    await asyncio.sleep(1)
    refused = await endpoint.send(size=5 * MIB)
    assert (refused.status, refused.headers["retry-after"], refused.json()["error"]["code"]) == (429, "2", "busy")
    assert (await endpoint.send(size=2 * MIB)).status == 200
    assert (await first).status == 200
    assert (await endpoint.send(size=6 * MIB)).status == 200
    assert budget.used_bytes == 0


@in_virtual_time
async def test_a_request_that_could_never_fit_is_too_large(budget):
    assert (await Endpoint().send(size=6 * MIB + 1)).status == 413


@in_virtual_time
async def test_an_abandoned_upload_frees_its_room(budget):
    connection = begin_upload(Endpoint(), 6 * MIB)
    connection.data_received(bytes(5 * MIB))
    assert budget.used_bytes == 5 * MIB
    connection.connection_lost(None)
    assert budget.used_bytes == 0


@pytest.mark.parametrize(("piece_bytes", "times_out"), [(PROGRESS_BYTES, False), (100, True)])
@in_virtual_time
async def test_a_slow_upload_times_out_only_if_it_hardly_moves(budget, piece_bytes, times_out):
    connection = begin_upload(Endpoint(), 6 * MIB)
    for _ in range(8):
        await asyncio.sleep(5)
        connection.data_received(bytes(piece_bytes))
    assert ("408" in str(connection.transport.write.call_args_list)) == times_out


@in_virtual_time
async def test_a_request_with_too_many_values_is_refused_before_it_is_decoded():
    messages = [{"role": "user", "content": "Hi", "extra": [[]] * VALUES_MAX}]
    refused = await Endpoint().send(messages=messages)
    assert (refused.status, refused.json()["error"]["code"]) == (413, "too_large")


@in_virtual_time
async def test_decoded_values_count_in_the_budget(budget):
    endpoint = Endpoint()
    endpoint.model.responses.append([3.0, *completion()])
    messages = [{"role": "user", "content": "Hi", "extra": [[]] * 40_000}]
    first = asyncio.create_task(endpoint.send(messages=messages))
    await asyncio.sleep(1)
    assert (await endpoint.send(messages=messages)).status == 429
    assert (await first).status == 200
    assert budget.used_bytes == 0


def test_brackets_and_commas_in_text_are_not_values():
    assert count_values(b'{"a": "%b", "b": [1, "\\\\", 2]}' % (b'[{,\\"' * VALUES_MAX)) == 5
