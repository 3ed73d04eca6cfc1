"""What the ledger does with charges that storage does not take."""

import asyncio
from collections import Counter

import pytest

from agent.roleplay.chat.usage.ledger import RETRY_S
from agent.runtime.api.errors import NO, UNKNOWN, ApiError
from tests.harness.chat_clients.virtual_time import in_virtual_time
from tests.roleplay.unit.completions.endpoint import Endpoint

REPLY = {"model": "small", "usage": {"prompt_tokens": 50, "completion_tokens": 10}}


def totals(writes):
    found = Counter()
    for write in writes:
        found.update({(write["subject"], one["path"][-1]): one["by"] for one in write["operations"]})
    return found


@in_virtual_time
async def test_charges_during_a_long_outage_take_one_task_per_user_and_are_recorded_once():
    endpoint = Endpoint()
    ledger = endpoint.ledger
    endpoint.results["documents.update"] = ApiError(503, "storage_unavailable", "no owner", NO)
    for _ in range(300):
        await ledger.charge("ann", REPLY, 0.0, 0.1)
        await ledger.charge("bo", REPLY, 0.0, 0.1)
        await asyncio.sleep(1)
    assert len(ledger.tasks) <= 4  # two of them are in the next month, if it has just begun

    endpoint.results["documents.update"] = {}
    endpoint.calls.clear()
    await asyncio.sleep(3 * RETRY_S)
    each = {"calls": 300, "input_tokens": 15_000, "output_tokens": 3000}
    assert totals(endpoint.calls["documents.update"]) == {(user, name): count for user in ("ann", "bo") for name, count in each.items()}
    assert not ledger.tasks


@in_virtual_time
async def test_an_active_users_charges_are_prompt_again_after_an_outage():
    endpoint = Endpoint()
    endpoint.results["documents.update"] = ApiError(503, "storage_unavailable", "no owner", NO)
    await endpoint.ledger.charge("ann", REPLY, 0.0, 0.1)
    endpoint.results["documents.update"] = {}
    endpoint.calls.clear()
    for _ in range(20):
        await asyncio.sleep(RETRY_S / 5)
        await endpoint.ledger.charge("ann", REPLY, 0.0, 0.1)
    assert totals(endpoint.calls["documents.update"])["ann", "calls"] == 21


@pytest.mark.parametrize(
    ("error", "is_logged"),
    [
        (ApiError(504, "timeout", "", UNKNOWN), True),
        (ApiError(403, "forbidden", "", NO), True),
        (ApiError(409, "user_erased", "", NO), False),
    ],
)
@in_virtual_time
async def test_a_charge_that_may_have_applied_or_never_can_is_not_repeated(error, is_logged):
    endpoint = Endpoint()
    endpoint.results["documents.update"] = error
    await endpoint.ledger.charge("ann", REPLY, 0.0, 0.1)
    await asyncio.sleep(3 * RETRY_S)
    assert (len(endpoint.calls["documents.update"]), endpoint.log.warning.called) == (1, is_logged)
