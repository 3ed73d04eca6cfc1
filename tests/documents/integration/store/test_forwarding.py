"""How an owner answers an operation for which it has no handler."""

import asyncio
from unittest.mock import Mock

from msgspec.msgpack import Decoder

from agent.documents.forwarding.forwarder import Forwarder, Outcome
from agent.documents.replication.partitioned import NO_OWNERS


def test_starting_owner_redirects_and_a_started_one_refuses():
    async def outcomes():
        forwarder = Forwarder(Mock(is_leaving=False, owners=NO_OWNERS), None, Mock(), Mock())
        early = await forwarder._serve("client", "request", b"")
        forwarder.is_starting = False
        return map(Decoder(Outcome).decode, (early, await forwarder._serve("client", "request", b"")))

    early, late = asyncio.run(outcomes())
    assert early.error is None and early.redirect is not None
    assert late.error[:2] == (501, "not_implemented")
