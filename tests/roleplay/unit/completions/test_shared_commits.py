"""Which of a reply's writes wait for another's commit."""

import asyncio
from unittest.mock import Mock

import pytest

from agent.roleplay.chat.conversations.stored_message import CHECKPOINT_S
from agent.roleplay.chat.replies.live import CROWD
from tests.harness.chat_clients.simulated_owner import simulated_owner
from tests.harness.chat_clients.virtual_time import in_virtual_time


async def begin_turn(owner, user):
    """Returns the parameters that name its reply."""
    begun = await owner.call("turns.begin", {"user": user, "conversation": f"{user}/inn", "question": "Hello"})
    return {"conversation": f"{user}/inn", "id": begun["reply"]["id"]}


async def deferred_by(owner, work):
    submit = owner.service.worker.submit = Mock(wraps=owner.service.worker.submit)
    await work
    return sum(call.kwargs.get("is_deferred", False) for call in submit.call_args_list)


@pytest.mark.parametrize(("others", "waits"), [(0, False), (CROWD - 2, False), (CROWD - 1, True)])
@in_virtual_time
async def test_ends_and_checkpoints_wait_only_in_a_crowd(tmp_path, others, waits):
    async with simulated_owner(tmp_path) as owner:
        for number in range(others):
            await begin_turn(owner, f"user-{number}")
        reply = await begin_turn(owner, "ann")
        assert bool(await deferred_by(owner, asyncio.sleep(CHECKPOINT_S + 2))) == waits
        end = {"offset": 0, "text": "Welcome", "end": "complete"}
        assert bool(await deferred_by(owner, owner.call("replies.write", end, **reply))) == waits


@in_virtual_time
async def test_openings_stops_and_strong_ends_never_wait(tmp_path):
    async with simulated_owner(tmp_path) as owner:
        first, second, *_ = [await begin_turn(owner, f"user-{number}") for number in range(CROWD + 2)]
        assert not await deferred_by(owner, begin_turn(owner, "ann"))
        assert not await deferred_by(owner, owner.call("replies.stop", **first))
        end = {"offset": 0, "text": "Welcome", "end": "complete"}
        assert not await deferred_by(owner, owner.call("replies.write", end, **second, level="strong"))
        assert owner.service.is_crowded()
