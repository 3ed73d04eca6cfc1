"""Generates the nftables rules that let the kernel refuse connections to a destination that is down, as it would without a redirect.

A redirected connection is established before the agent sees it, and clients such as libpq try their next host only if `connect` fails.
The agent has no privileges to hold a SYN or to change rules. So it sends datagrams (`agent.proxy.tcp.refusals`), which these rules drop
and record. A destination counts as down once the agent has reported it, or a client connects to it on a checked port. Then:

- An outbound SYN is untracked, so it skips the redirect, and the client gets the network's own answer: a reset, an ICMP error or none.
- If the answer is a SYN-ACK, the record is deleted and the acknowledgement number spoiled, so nothing is ever sent without the agent. The
  client resets that attempt and repeats its SYN, which is redirected. Linux 5.6 and later do that within milliseconds, and earlier ones
  after a second. The reset's sequence number is repaired, so that the server drops its half-open connection.
- The answer is recognized by the ports of the untracked SYN, because connection tracking may take it for part of an earlier connection of
  the agent. A SYN whose ports cannot be recorded is redirected.
- An inbound SYN skips the redirect while nothing listens on its port, and so gets a reset. So does any on a checked port.
- A SYN that carries data (TCP Fast Open) is always redirected.

The rules have their own table, because they need more of the kernel than the redirect, which must work without them.
"""

from typing import Final

from agent.core.refusal_reports import Report
from agent.fleet.injector.redirect import TABLE, Redirection, inbound_exemptions, outbound_exemptions

REFUSAL_TABLE: Final = f"{TABLE}_refusal"
CHECK_RATE: Final = "2/second burst 10 packets"
"""For each destination. It bounds the cost to a client that opens a connection for each request."""
_KEYWORDS: Final = {"ipv4": "ip", "ipv6": "ip6"}
_SYN: Final = "tcp flags & (syn | ack) == syn"
_SYN_ACK: Final = "tcp flags & (syn | ack) == syn | ack"
_HAS_LISTENER: Final = "socket transparent { 0, 1 }"
"""Matches any listening socket."""
_SPOIL: Final = "^ 0x80000000"
_UDP_HEADER_BYTES: Final = 8
_STARTS_WITH_ZERO: Final = "@th,64,8 0"
_TCP_HEADER_WORDS: Final = range(5, 16)


def refusal_rules(redirection: Redirection) -> str:
    """Return a script for ``nft -f -`` that atomically replaces the rules of any earlier run."""
    families = [_FamilyRules(family, redirection.agent_user) for family in dict.fromkeys(redirection.families)]
    is_agent = f"meta skuid {redirection.agent_user}"
    is_checked = f"{_SYN} tcp dport @checked_ports"
    outbound = [
        f"{is_agent} {_is_report(Report.DOWN)} goto reports",
        f"{is_agent} udp length <= {_UDP_HEADER_BYTES + max(Report)} {_STARTS_WITH_ZERO} goto reports",
        *(rule for family in families for rule in family.second_attempts()),
        f"{_SYN} jump fast_open",
        *([f"{is_checked} jump check_outbound"] if redirection.outbound_ports else ()),
        *(rule for family in families for rule in family.outbound()),
    ]
    reports = [
        f"{_is_report(Report.CHECK_PORT)} add @checked_ports {{ udp dport }}",
        f"{_is_report(Report.UNCHECK_PORT)} delete @checked_ports {{ udp dport }}",
        *(rule for family in families for rule in family.reports()),
        "drop",
    ]
    check_outbound = [
        *outbound_exemptions(redirection),
        *(family.check(ports) for family in families for ports in redirection.outbound_ports),
    ]
    inbound = [
        'iifname "lo" return',
        f"{_SYN} jump fast_open",
        *(rule for family in families for rule in family.inbound()),
        *([f"{is_checked} jump check_inbound"] if redirection.all_inbound else ()),
    ]
    check_inbound = [*inbound_exemptions(redirection), f"{_HAS_LISTENER} return", "fib daddr type local notrack"]
    # Reading the byte after the header ends a rule if there is none.
    fast_open = [f"tcp doff {words} @th,{32 * words},8 <= 255 accept" for words in _TCP_HEADER_WORDS]
    lines = [
        f"table inet {REFUSAL_TABLE}",
        f"delete table inet {REFUSAL_TABLE}",
        f"table inet {REFUSAL_TABLE} {{",
        _set("checked_ports", "inet_service", size=1024),
        *(line for family in families for line in family.sets()),
        *_chain("reports", reports),
        *_chain("fast_open", fast_open),
        *_chain("check_outbound", check_outbound),
        *_chain("check_inbound", check_inbound),
        *_chain("outbound", outbound, hook="output priority raw"),
        *_chain("inbound", inbound, hook="prerouting priority raw"),
        *_chain("answers", [rule for family in families for rule in family.answers()], hook="input priority mangle"),
        # A server that starts to listen just after the inbound check must not answer without the agent either.
        *_chain("late_listeners", [f'oifname != "lo" {_SYN_ACK} ct state invalid drop'], hook="output priority mangle"),
        "}",
    ]
    return "\n".join(lines) + "\n"


class _FamilyRules:
    """The sets and rules that contain addresses of one family."""

    def __init__(self, family: str, agent_user: int) -> None:
        ip = _KEYWORDS[family]
        self._family = family
        self._agent_user = agent_user
        self._down, self._balanced, self._rates = f"down_{family}", f"balanced_{family}", f"rates_{family}"
        self._untracked, self._accepted = f"untracked_{family}", f"accepted_{family}"
        self._subject = f"{ip} daddr . udp dport"
        self._destination, self._source = f"{ip} daddr . tcp dport", f"{ip} saddr . tcp sport"
        self._sent, self._answered = f"{self._destination} . tcp sport", f"{self._source} . tcp dport"
        self._is_down = f"{_SYN} {self._destination} @{self._down}"

    def sets(self) -> list[str]:
        destination = f"{self._family}_addr . inet_service"
        attempt = f"{destination} . inet_service"
        return [
            _set(self._down, destination, size=4096, timeout="1h"),
            _set(self._balanced, destination, size=4096),
            _set(self._rates, destination, size=4096, timeout="1m"),
            _set(self._untracked, attempt, size=16384, timeout="2m"),
            _set(self._accepted, attempt, size=16384, timeout="2m"),
        ]

    def reports(self) -> list[str]:
        return [
            f"{_is_report(Report.DOWN)} update @{self._down} {{ {self._subject} }}",
            f"{_is_report(Report.BALANCED)} add @{self._balanced} {{ {self._subject} }}",
            f"{_is_report(Report.NOT_BALANCED)} delete @{self._balanced} {{ {self._subject} }}",
        ]

    def second_attempts(self) -> list[str]:
        """Redirect the SYN that follows a SYN-ACK, even if another client's check has marked the destination since."""
        sent = self._sent
        return [
            f"tcp flags rst {sent} @{self._untracked} tcp sequence set tcp sequence {_SPOIL} notrack return",
            f"{_SYN} {sent} @{self._accepted} delete @{self._accepted} {{ {sent} }} delete @{self._untracked} {{ {sent} }} return",
        ]

    def check(self, ports: str) -> str:
        destination = self._destination
        is_due = f"{destination} != @{self._balanced} update @{self._rates} {{ {destination} limit rate {CHECK_RATE} }}"
        return f"tcp dport {ports} {is_due} update @{self._down} {{ {destination} }} return"

    def outbound(self) -> list[str]:
        record = f"update @{self._untracked} {{ {self._sent} }} update @{self._down} {{ {self._destination} }}"
        return [
            f"{self._is_down} meta skuid != {self._agent_user} {record} notrack return",
            f"{_SYN} delete @{self._untracked} {{ {self._sent} }}",
        ]

    def inbound(self) -> list[str]:
        return [
            f"{self._is_down} {_HAS_LISTENER} delete @{self._down} {{ {self._destination} }} return",
            f"{self._is_down} fib daddr type local update @{self._down} {{ {self._destination} }} notrack",
        ]

    def answers(self) -> list[str]:
        """The second rule stands alone, because a full set would end it early."""
        is_accepted = f"{_SYN_ACK} {self._answered} @{self._untracked}"
        return [
            f"{is_accepted} delete @{self._down} {{ {self._source} }} tcp ackseq set tcp ackseq {_SPOIL}",
            f"{is_accepted} update @{self._accepted} {{ {self._answered} }}",
            f"tcp flags rst delete @{self._untracked} {{ {self._answered} }}",
        ]


def _is_report(report: Report) -> str:
    return f"udp length {_UDP_HEADER_BYTES + report}"


def _set(name: str, key: str, *, size: int, timeout: str = "") -> str:
    flags = f"dynamic, timeout; timeout {timeout}" if timeout else "dynamic"
    return f"  set {name} {{ type {key}; flags {flags}; size {size}; }}"


def _chain(name: str, rules: list[str], hook: str = "") -> list[str]:
    header = [f"type filter hook {hook}; policy accept;"] if hook else []
    return [f"  chain {name} {{", *(f"    {line}" for line in (*header, *rules)), "  }"]
