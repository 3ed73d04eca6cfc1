"""What a request that has timed out says about its cause."""

import asyncio
from unittest.mock import Mock

import pytest

from agent.documents.engine.health import StorageHealth
from agent.documents.forwarding.forwarder import Forwarder
from agent.documents.forwarding.timeouts import serve_causes, timeout_error


@pytest.mark.parametrize(("waiting_s", "cause"), [(2.0, ": PostgreSQL has not responded for 2.0 s"), (0.01, "")])
def test_timeout_names_the_database_only_if_it_is_slow(monkeypatch, waiting_s, cause):
    monkeypatch.setattr("agent.documents.forwarding.timeouts.DIAGNOSIS_S", 60)

    async def error():
        health = StorageHealth([Mock(engine="postgres", waiting_s=waiting_s)], Mock())
        service = Mock(health=health, storage_error="")
        forwarder = Forwarder(service, None, Mock(), Mock())
        serve_causes(forwarder, service)
        return await timeout_error(forwarder, 0)

    assert asyncio.run(error()).detail == f"document storage did not respond in time{cause}"
