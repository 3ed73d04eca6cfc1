"""Decides which connections the kernel should refuse, and reports that to the rules that `agent.fleet.injector.refusal_rules` explains.

Most clients try their next host after a reset, so it is enough to report a server after a failure. PostgreSQL's do not, so its servers
are checked before a connection is accepted. That costs a round trip, and hides a request from the agent's retries and cache, which is
why other ports are not checked.

These are not checked either: connections to one address beyond `CHECK_RATE`, unless its server has just closed one; a Service with several
ready endpoints, once used, because the agent tries another; the ports of configured TCP services; a server's inbound port; and pods with a
privileged or NET_ADMIN container of their own. There, libpq gets the error 57P03 and moves on, except with `verify-ca`, `verify-full`, or
`require` before version 17 or without mTLS. asyncpg fails that attempt with `disable` and `allow`.
"""

import os
import re
import socket
from collections.abc import Iterable, Mapping
from contextlib import suppress
from typing import Final

from agent.core.pod_environment import CHECK_SERVERS_VARIABLE
from agent.core.refusal_reports import Report
from agent.proxy.routing.cluster import Cluster

POSTGRES_PORTS: Final = frozenset({5432, 5433, 6432})
"""Those of PostgreSQL, of its second instance on Debian, and of PgBouncer."""
_LEARNED_PORT_MIN: Final = 1024
"""Lower ones, such as 443, also serve HTTP."""
_QUICK_RETRANSMIT_SINCE: Final = (5, 6)
"""On an earlier Linux, a check would delay the connection by a second."""
_LOOPBACK: Final = "127.0.0.1"


def can_check_servers(environ: Mapping[str, str]) -> bool:
    version = tuple(map(int, re.findall(r"\d+", os.uname().release)[:2])) if CHECK_SERVERS_VARIABLE in environ else ()
    return version >= _QUICK_RETRANSMIT_SINCE


class Refusals:
    """Sends at most one datagram to the network: that shows that this network namespace lacks the rules."""

    def __init__(self) -> None:
        self.checks_servers = False
        self._has_rules = True
        self._postgres_ports = set(POSTGRES_PORTS)
        self._reserved_ports: set[int] = set()
        self._checked_ports: set[int] = set()
        self._services: dict[tuple[str, int], str] = {}
        """The discovered Service at each address with a checked port."""
        self._balanced: set[tuple[str, int]] = set()

    def configure(self, *, checks_servers: bool, reserved_ports: Iterable[int]) -> None:
        """On `reserved_ports`, the agent may serve an address at which no server listens."""
        self.checks_servers = checks_servers
        self._reserved_ports = set(reserved_ports)
        self._checked_ports = self._postgres_ports - self._reserved_ports if checks_servers else set()
        for port in self._postgres_ports | self._reserved_ports:  # the rules may remember those of an earlier process
            self._send(Report.CHECK_PORT if port in self._checked_ports else Report.UNCHECK_PORT, (_LOOPBACK, port))

    def report_down(self, destination: tuple[str, int]) -> None:
        """Have later connections to this IP address and port refused by the kernel, for as long as it is down."""
        self._send(Report.DOWN, destination)

    def report_hangup(self, destination: tuple[str, int]) -> None:
        """A server has closed a connection first. It may be going down, so check the next one even beyond the rules' rate limit."""
        if destination[1] in self._checked_ports and destination not in self._balanced:
            self.report_down(destination)

    def add_postgres_port(self, port: int) -> None:
        if port >= _LEARNED_PORT_MIN and port not in self._postgres_ports:
            self._postgres_ports.add(port)
            if port not in self._reserved_ports:
                self._checked_ports.add(port)
                self._send(Report.CHECK_PORT, (_LOOPBACK, port))

    def follow_service(self, destination: tuple[str, int], cluster: Cluster) -> None:
        """Exempt a Service's address from checks while it has several endpoints."""
        if destination[1] in self._checked_ports and self._services.get(destination) != cluster.name:
            self._services[destination] = cluster.name
            self._set_balanced(destination, is_balanced=len(cluster.endpoints) > 1)

    def refresh(self, clusters: Mapping[str, Cluster]) -> None:
        """Report the Services whose endpoints have changed."""
        for destination, name in list(self._services.items()):
            cluster = clusters.get(name)
            is_balanced = cluster is not None and len(cluster.endpoints) > 1
            if is_balanced != (destination in self._balanced):
                self._set_balanced(destination, is_balanced=is_balanced)
            if cluster is None:
                del self._services[destination]

    def _set_balanced(self, destination: tuple[str, int], *, is_balanced: bool) -> None:
        if is_balanced:
            self._balanced.add(destination)
        else:
            self._balanced.discard(destination)
        self._send(Report.BALANCED if is_balanced else Report.NOT_BALANCED, destination)

    def _send(self, report: Report, destination: tuple[str, int]) -> None:
        if not self._has_rules:
            return
        family = socket.AF_INET6 if ":" in destination[0] else socket.AF_INET
        with suppress(OSError), socket.socket(family, socket.SOCK_DGRAM) as sock:  # the rules' drop raises PermissionError
            sock.settimeout(0)
            sock.sendto(b"\0" * report, destination)
            self._has_rules = destination[0] == _LOOPBACK  # the node plugin may still be adding them as the agent starts
