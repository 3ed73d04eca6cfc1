"""A burst of TLS connections is queued."""

import asyncio

from agent.proxy.routing.config import UpstreamTls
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


class SteppedLoop(asyncio.SelectorEventLoop):
    """Its time passes only when a test says so."""

    now = 0.0

    def time(self):
        return self.now


def test_handshakes_wait_while_the_endpoint_completes_others(monkeypatch):
    finished = []

    async def wait_for_turn(*arguments):
        finished.append(asyncio.Event())
        await finished[-1].wait()

    async def iterate():
        for _ in range(5):
            await asyncio.sleep(0)

    async def burst():
        dialer = Dialer(Connector(), UpstreamTls())
        dials = asyncio.gather(*[dialer.connect(None, "unused", 1, timeout_s=1.0) for _ in range(8)], return_exceptions=True)
        await iterate()
        for event in finished:
            asyncio.get_running_loop().now += 0.9
            await iterate()
            event.set()
            await iterate()
        return await dials

    monkeypatch.setattr(Dialer, "_connect_securely", wait_for_turn)
    with asyncio.Runner(loop_factory=SteppedLoop) as runner:
        assert [result is None for result in runner.run(burst())] == [True] * 6 + [False] * 2
