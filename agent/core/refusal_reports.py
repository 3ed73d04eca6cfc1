"""What an agent can report to its pod's firewall rules (`agent.fleet.injector.refusal_rules`), by sending a datagram that they drop."""

from enum import IntEnum


class Report(IntEnum):
    """The payload is that many zero bytes. The datagram's destination is the subject."""

    DOWN = 0
    """Let the network answer connections to this address and port, until it accepts one."""
    CHECK_PORT = 1
    """Check servers on this port before a connection is accepted, at any address."""
    UNCHECK_PORT = 2
    BALANCED = 3
    """Do not check this address and port: the agent can retry at another endpoint."""
    NOT_BALANCED = 4
