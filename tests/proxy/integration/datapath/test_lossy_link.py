"""Streams between sidecars on a distant link that loses packets."""

import subprocess
from contextlib import ExitStack
from urllib.request import urlopen

import pytest

from tests.harness.proxy.distant_pair import BLOCK, INGRESS_PORT, distant_pair
from tests.harness.wait import wait_until


def connections():
    listing = subprocess.check_output(["ss", "-Htn", "state", "established", "dport", "=", f":{INGRESS_PORT}"], text=True)
    return len(listing.splitlines())


@pytest.mark.slow
def test_downloads_move_to_their_own_connections_without_losing_a_byte():
    with distant_pair(0.01, 20e6) as pair, ExitStack() as stack:
        tokens = stack.enter_context(urlopen(pair.sidecar_url + "/tokens", timeout=60))
        assert connections() == 1
        pair.wire.loss = 0.02
        with ExitStack() as opened:
            downloads = [opened.enter_context(urlopen(pair.sidecar_url + "/file", timeout=60)) for _ in range(3)]

            def read_blocks():
                for download in downloads:
                    assert download.read(len(BLOCK)) == BLOCK
                return connections() >= 4

            wait_until(read_blocks, "a connection for each download")
            for _ in range(20):
                read_blocks()
        wait_until(lambda: connections() <= 2, "the downloads' connections to close")  # the tokens may have moved too
        assert float(tokens.readline()) > 0
