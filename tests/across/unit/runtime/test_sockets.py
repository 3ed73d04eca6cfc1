"""Socket options that Python may not name."""

import socket
import sys
from types import SimpleNamespace

import pytest

from agent.runtime.sockets import limit_unsent

LINUX_TCP_NOTSENT_LOWAT = 25


@pytest.mark.skipif(sys.platform != "linux", reason="reads Linux's option")
def test_the_unsent_limit_is_set_although_python_lacks_its_name(monkeypatch):
    monkeypatch.delattr(socket, "TCP_NOTSENT_LOWAT", raising=False)
    with socket.socket() as sock:
        limit_unsent(SimpleNamespace(get_extra_info={"socket": sock}.get), 4096)
        assert sock.getsockopt(socket.IPPROTO_TCP, LINUX_TCP_NOTSENT_LOWAT) == 4096
