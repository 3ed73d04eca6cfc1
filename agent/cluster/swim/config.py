"""Membership timeouts and limits. Presets adjust the LAN defaults.

n is the number of live members. Durations use the local clock.
"""

from typing import Final

from msgspec import Struct
from msgspec.structs import replace


class SwimConfig(Struct, frozen=True):
    probe_interval_s: float = 0.3
    """One member is probed per interval, so each is probed once in n intervals. Regardless of n, some member probes a dead one within about
    an interval, and each member sends and receives two packets per interval.
    """
    probe_timeout_s: float = 0.15
    """Timeout of the direct ping. It should exceed the 99.9th percentile of both the round-trip time and the peer's event-loop lag. The
    rest of the interval is for indirect and stream probes.
    """
    indirect_checks: int = 3
    """Number k of members asked to ping indirectly. With packet loss p on independent paths, a live member is missed with probability about
    (1-(1-p)^2)·(1-(1-p)^4)^k. Only the stream probe then prevents suspicion.
    """
    stream_probe: bool = True
    """Also probe over a stream, so that a network that drops only datagrams does not cause false failures."""

    suspicion_mult: float = 3.0
    """A confirmed suspect has mult · max(1, log10 n) · probe_interval_s to refute: 0.9 s at 10 members, 1.8 s at 100, 2.7 s at 1,000.
    Higher values give fewer false positives but slower detection. memberlist uses 4 but lacks `lag_forgiven`, with which 3 causes no more
    false positives than 4. With 4, detection took up to 5 s at 100 members.
    """
    suspicion_max_mult: float = 6.0
    """Multiplies the suspicion timeout while it is unconfirmed. Each independent confirmation shortens it, and `suspicion_mult` - 2 of them
    reach the minimum (Lifeguard, LHA-Suspicion). 1 gives SWIM's fixed timeout.
    """
    awareness_max: int = 7
    """Maximum local health level. The probe interval and timeout are multiplied by up to 1 + this. 0 disables it, as in SWIM."""
    nacks: bool = True
    """Relays send a nack when their ping times out. Missing nacks indicate a problem with the local member."""
    buddy: bool = True
    """Notify a suspect with every ping to it, so that it can refute immediately."""
    lag_forgiven: bool = True
    """Exclude process pauses (a wake-up more than `lag_min_s` late) from all timers, so that replies waiting in the socket buffer are read
    before any member is suspected.
    """
    lag_min_s: float = 0.05

    gossip_interval_s: float = 0.1
    """Minimum time between gossip rounds, which run only while messages are queued. The first round does not wait for it."""
    gossip_delay_s: float = 0.005
    """Delay before the first round, so that updates that arrived in one packet are forwarded together."""
    gossip_nodes: int = 3
    """Fanout per round. One round by every member reaches about 1 - e^-3 = 95% of members, and two rounds 99.7%."""
    gossip_to_the_dead_s: float = 30.0
    """How long dead members still receive gossip, so that one falsely declared dead can refute."""
    retransmit_mult: float = 4.0
    """Each member sends a message mult · ceil(log10(n + 1)) times: 8 for 10 to 99 members, 12 for 100 to 999, 16 from 1,000."""
    push_pull_interval_s: float = 30.0
    """Interval between full state exchanges with a random member. Since the state grows with n, above 32 members the interval grows with n
    / log n: 70 s at 100, 8 minutes at 1,000. This repairs what gossip misses, at most about one message in e^12.
    """
    reconnect_interval_s: float = 1.0
    """Interval for pinging one dead member (not one that left), so that a healed partition merges again."""
    reap_s: float = 3600.0
    """How long to keep records of dead and departed members. It must exceed `gossip_to_the_dead_s`, so that late gossip cannot resurrect
    them.
    """
    leave_timeout_s: float = 2.0
    """Maximum wait for a leave announcement to reach its retransmit limit."""
    stream_timeout_s: float = 10.0

    packet_bytes: int = 1350
    """Message bytes per datagram: an Ethernet frame less IPv6, UDP, encryption and label overhead."""
    meta_bytes_max: int = 512
    members_max: int = 16384
    user_queue_max: int = 4096
    """Queued user broadcasts. On overflow, the most transmitted one is dropped."""
    relays_max: int = 1024
    """Concurrent indirect pings on behalf of other members. Further requests are ignored."""


LAN: Final = SwimConfig()
"""For one region with round trips below 10 ms. A failure is confirmed within 5 s at 100 members."""

WAN: Final = replace(
    LAN,
    probe_interval_s=2.0,
    probe_timeout_s=1.0,
    gossip_interval_s=0.3,
    gossip_nodes=4,
    suspicion_mult=5.0,
    push_pull_interval_s=60.0,
    gossip_to_the_dead_s=60.0,
    lag_min_s=0.25,
)
"""For region gateways: few members, packet loss and round trips up to 300 ms. Uses longer timeouts and a higher fanout."""

LOCAL: Final = replace(LAN, probe_interval_s=0.2, probe_timeout_s=0.1, indirect_checks=1, push_pull_interval_s=15.0)
"""For one machine, where packets are delayed by CPU starvation but not lost. Retransmissions are not reduced, because they also reach
members that random selection missed. With memberlist's multiplier of 2, one of 5 members often had to wait for a push/pull.
"""

PRESETS: Final = {"lan": LAN, "wan": WAN, "local": LOCAL}
