"""The kernel accepts both tools' redirect rules, repeatedly; invalid arguments are reported."""

import os
import shutil

import pytest

from agent.fleet.injector.redirect import Redirection, iptables_rules, nft_rules
from tests.harness.command import pilotfish
from tests.harness.net.namespace import own_network, run

EVERYTHING = Redirection(
    agent_user=15001,
    outbound_ports=("80", "8000-8099"),
    exclude_outbound_ports=("8080",),
    exclude_outbound_networks=("169.254.0.0/16", "10.1.2.3", "fd00::/8", "127.0.0.1/32"),
    inbound_port=8080,
    families=("ipv4", "ipv6"),
)


@pytest.mark.skipif(os.geteuid() != 0, reason="rules need root")
@pytest.mark.parametrize("tool", ["nft", "iptables-restore", "ip6tables-restore"])
@pytest.mark.parametrize("wanted", [EVERYTHING, Redirection(agent_user=1, outbound_ports=())])
def test_kernel_accepts_the_rules(tool: str, wanted: Redirection) -> None:
    if shutil.which(tool) is None:
        pytest.skip(f"{tool} is not installed")
    with own_network():
        for _ in range(2):
            if tool == "nft":
                run("nft", "-f", "-", stdin=nft_rules(wanted))
            else:
                run(tool, "--noflush", stdin=iptables_rules(wanted, "ipv6" if tool.startswith("ip6") else "ipv4"))


def test_the_agents_own_connections_come_first_and_loopback_is_left_alone() -> None:
    rules = nft_rules(EVERYTHING).splitlines()
    outbound = rules[rules.index("  chain outbound {") + 2 :]
    assert outbound[0].strip() == "meta skuid 15001 return"
    assert outbound[1].strip() == "ip daddr { 10.1.2.3/32, 127.0.0.0/8, 169.254.0.0/16 } return"


def test_invalid_network_is_reported() -> None:
    done = pilotfish("pod", "redirect", "--agent-user", "1", "--exclude-outbound-networks", "home", "--print")
    assert (done.returncode, done.stdout) == (2, "")
    assert done.stderr == "pilotfish pod redirect: 'home' does not appear to be an IPv4 or IPv6 network\n"
