"""The upgrade to partitions cuts off a replica of 0.2, so it waits until each is upgraded or lost."""

import asyncio
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest

from agent.documents.replication.core.messages import Progress
from agent.documents.replication.core.roster import KnownReplica
from agent.documents.status import LOST_AFTER_POLLS, Status
from agent.documents.upkeep.format_choice import FormatChoice
from agent.runtime.api.errors import ApiError

NOW = 1000.0


def replica(*, known_since, heard_at, holds=None):
    progress = Progress("a" * 12, "eu", "eu", "lineage", 0.0, (1, heard_at), {}, {}, {}, {}, holds=holds)
    return KnownReplica(progress, known_since, heard_at)


def order_upgrade(known, polls):
    """Gossip shows no other agent. Returns the storage worker."""
    service = Mock(replicas=[known], now=lambda: NOW, worker=AsyncMock())
    service.network.agents = {}
    service.state = SimpleNamespace(flags={}, id="b" * 12, replaced=[])

    async def order():
        status = Status(service)
        for _ in range(polls):
            status.watch_silent()
        await FormatChoice(service, status, AsyncMock()).order_upgrade()

    asyncio.run(order())
    return service.worker


@pytest.mark.parametrize(
    ("known", "polls"),
    [
        pytest.param(replica(known_since=NOW, heard_at=NOW), 0, id="has reported once"),
        pytest.param(replica(known_since=0.0, heard_at=NOW), LOST_AFTER_POLLS, id="is reachable"),
        pytest.param(replica(known_since=0.0, heard_at=1.0), LOST_AFTER_POLLS - 1, id="has just fallen silent"),
    ],
)
def test_an_old_replica_that_may_be_running_prevents_the_upgrade(known, polls):
    with pytest.raises(ApiError, match=r"version 0\.2: eu/eu"):
        order_upgrade(known, polls)


@pytest.mark.parametrize(
    ("known", "polls"),
    [
        pytest.param(replica(known_since=0.0, heard_at=1.0), LOST_AFTER_POLLS, id="is lost"),
        pytest.param(replica(known_since=0.0, heard_at=NOW, holds=[]), 0, id="is upgraded"),
    ],
)
def test_any_other_replica_allows_it(known, polls):
    order_upgrade(known, polls).submit.assert_awaited_once()
