"""Messages between members of different versions are no sign of malice."""

import asyncio
from types import SimpleNamespace

import pytest

from agent import __version__
from agent.consensus.gossip_directory import GossipDirectory
from agent.consensus.messages import Window
from agent.consensus.messaging import Messenger
from agent.consensus.modes.core import messages
from agent.consensus.modes.switcher import ModeSelector
from agent.runtime.peers.wire import REPLICA, Frame

CASES = pytest.mark.parametrize(("version", "counted"), [(__version__, 3), ("99.0.0", 0)])


def directory_with(version):
    return GossipDirectory(SimpleNamespace(peers=SimpleNamespace(live={"b": SimpleNamespace(version=version)})))


@CASES
def test_unreadable_messages_count_only_from_this_version(version, counted):
    async def receive():
        messenger = Messenger("g", SimpleNamespace(flush=None), messages.encode, messages.decode)
        messenger.runs_other_version = directory_with(version).runs_other_version
        messenger.attach(SimpleNamespace(me=1), 7)
        messenger.add_member(2, "b")
        messenger.on_frames("b", [Frame(messenger.wire_group, REPLICA, 2, 1, b"\xc1")] * 3)
        return messenger.wrong

    assert asyncio.run(receive()) == counted


@CASES
def test_reports_of_unreadable_messages_count_only_from_this_version(version, counted):
    host = SimpleNamespace(members=SimpleNamespace(peers=[SimpleNamespace(name="b")]))
    selector = ModeSelector(SimpleNamespace(host=lambda: host, directory=directory_with(version)))
    selector.on_report("b", Window(sent=10, wrong=3))
    assert selector._reports == {"b": Window(sent=10, wrong=counted)}
