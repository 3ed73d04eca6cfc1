"""A gateway of this version carries connections to and from a released one."""

import random

from tests.across.compat.builds import CURRENT, KEY, Agent
from tests.harness.net.addresses import loopback_address
from tests.harness.net.gateways import PORT, connect, echo
from tests.harness.net.tunnel_server import echo_server
from tests.harness.wait import wait_until


def test_tunnels_work_in_both_directions(release):
    hosts = {"old": loopback_address(), "new": loopback_address()}

    def gateway(build, region, other):
        network = {
            "bind": f"{hosts[region]}:{PORT}",
            "keys": [KEY],
            "gateways": {other: {"address": f"{hosts[other]}:{PORT}"}},
            "exports": {"echo": {"address": server}},
            "tunnels": {"echo": {"listen": f"{hosts[region]}:{PORT + 1}", "region": other}},
        }
        return Agent(build, {"agent": {"region": region}, "network": network})

    data = random.Random(1).randbytes(2_000_000)
    with echo_server() as server, gateway(release, "old", "new") as old, gateway(CURRENT, "new", "old") as new:
        wait_until(lambda: old.metric("pilotfish_network_link_up") and new.metric("pilotfish_network_link_up"), "the link")
        for host in hosts.values():
            with connect((host, PORT + 1)) as sock:
                assert echo(sock, data) == data
        assert not [problem for problem in new.get("/status")["network"]["problems"] if problem["severe"]]
