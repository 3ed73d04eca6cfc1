"""Released agents ignore the markers with which this version renews a link."""

import asyncio
from random import Random

from agent.runtime.log import Logger
from agent.runtime.peers import transport
from agent.runtime.peers.wire import Frame
from tests.compat.builds import oldest_and_newest_release
from tests.harness.net.addresses import loopback_address
from tests.harness.wait import until

PORT = 17960
PEER = """
import asyncio, random, sys
from agent.runtime.log import Logger
from agent.runtime.peers.transport import PeerTransport

async def main():
    done = asyncio.Event()
    def receive(name, frames):
        for frame in frames:
            done.set() if frame.payload == b"stop" else peer.send(name, frame)
    peer = PeerTransport("blue", "old", receive, lambda name: None, Logger("warning"), random.Random(), lambda: (bytes(32),))
    await peer.start((sys.argv[1], int(sys.argv[2])))
    await asyncio.wait_for(done.wait(), 90)
    print(sum(peer.counters.dropped.values()))
    await peer.stop()

asyncio.run(main())
"""


@oldest_and_newest_release()
def test_a_link_to_a_release_is_renewed(release, monkeypatch):
    monkeypatch.setattr(transport, "AGE_S", 0.1)
    monkeypatch.setattr("agent.runtime.peers.link.HANDOVER_S", 0.1)
    host = loopback_address()

    async def work():
        echoes = set()

        def receive(name, frames):
            echoes.update(frame.payload for frame in frames)

        def send(payload):
            return ours.send("old", Frame("main", 0, 1, 2, payload))

        refusals = asyncio.create_task(asyncio.to_thread(release.run, "-c", PEER, host, str(PORT)))
        ours = transport.PeerTransport("blue", "new", receive, lambda name: None, Logger("error"), Random(), lambda: (bytes(32),))
        ours.want({"old": (host, PORT)})
        await until(lambda: send(b"%d" % ours.counters.opened) and len(echoes) > 3, "echoes on several connections")
        await until(lambda: not send(b"stop") and refusals.done(), "the release to stop")
        await ours.stop()
        assert await refusals == "0\n"

    asyncio.run(work())
