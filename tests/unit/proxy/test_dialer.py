"""A burst of TLS connections is queued."""

import asyncio

from agent.core.routing.config import UpstreamTls
from agent.proxy.upstream.dialer import HANDSHAKES_MAX, Connector, Dialer


def test_unresponsive_endpoint_fails_the_queue_after_one_batch(monkeypatch):
    started = []

    async def hang(*arguments):
        started.append(arguments)
        await asyncio.Event().wait()

    async def burst():
        dialer = Dialer(Connector(), UpstreamTls())
        dials = [dialer.connect(None, "unused", 1, timeout_s=0.01) for _ in range(3 * HANDSHAKES_MAX)]
        return await asyncio.gather(*dials, return_exceptions=True)

    monkeypatch.setattr(Dialer, "_connect_securely", hang)
    assert {type(result) for result in asyncio.run(burst())} == {TimeoutError}
    assert len(started) == HANDSHAKES_MAX
