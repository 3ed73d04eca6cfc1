"""Detects membership problems and describes them for operators."""

from math import inf
from typing import Final

from agent.cluster.state import ClusterState
from agent.core.host_port import Place, join_address

CLAIMED_S: Final = 60.0
"""How long a name conflict or a refused member is reported. An ongoing one recurs much sooner."""

NAMES_MAX: Final = 3
SPLIT_GRACE_S: Final = 10
"""Grace period, since a region's gateways may discover each other over the WAN before the LAN."""


class Diagnostics:
    """`trouble` describes the current problem, or is empty. A problem is logged when it starts."""

    def __init__(self, cluster: ClusterState) -> None:
        self.trouble = ""
        self._cluster = cluster
        self._claimed = ""
        self._claimed_at = -inf
        self._split_for = 0
        self._refusal = ""
        self._refused_at = -inf

    def on_claim(self, place: Place, now: float) -> None:
        """Another member has our name."""
        self._claimed, self._claimed_at = join_address(*place), now

    def on_refusal(self, reason: str, now: float) -> None:
        """This agent has refused a member of an unsupported release."""
        if not self.refusal(now):
            self._cluster.log.warning("member_refused", text=reason)
        self._refusal, self._refused_at = reason, now

    def refusal(self, now: float) -> str:
        """The reason for the latest refusal, while it is recent."""
        return self._refusal if now - self._refused_at < CLAIMED_S else ""

    def poll(self, now: float) -> None:
        """Update `trouble`. Call it once a second."""
        before, self.trouble = self.trouble, self._diagnose(now)
        if self.trouble and not before:
            self._cluster.log.warning("cluster_membership_problem", member=self._cluster.name, text=self.trouble)

    def _diagnose(self, now: float) -> str:
        cluster = self._cluster
        apart = _foreign_gateway(cluster)
        self._split_for = self._split_for + 1 if apart else 0
        if cluster.keys.last_error:
            return f"cluster.keyring_file cannot be used, so the keys are unchanged: {cluster.keys.last_error}"
        if refusal := self.refusal(now):
            return refusal
        if now - self._claimed_at < CLAIMED_S:
            return f"another agent is called {cluster.name} too, at {self._claimed}: the cluster sees only one of them (agent.id)"
        if self._split_for >= SPLIT_GRACE_S:
            text = f"the gateway {apart} also claims region {cluster.region}, but is not a member here"
            return f"{text}: each region needs an agent.region of its own"
        if names := cluster.swim.members_without_datagrams():
            listed = ", ".join(names[:NAMES_MAX]) + (" and others" if len(names) > NAMES_MAX else "")
            return f"gossip does not reach {listed}: the cluster port passes TCP but not UDP, so purges and other changes arrive late"
        if cluster.swim.live_count > 1:
            return ""
        refused = cluster.joiner.refused()
        if refused is not None:
            return f"no member accepts this agent; {join_address(*refused[0])}: {refused[1]}"
        failing = (f"{name}: {looked.last_error}" for name, looked in cluster.discovery.source_status.items() if looked.failures_in_a_row)
        return next((f"no other agent is found; {failure}" for failure in failing), "")


def _foreign_gateway(cluster: ClusterState) -> str:
    """Return a gateway that claims our region but is not a LAN member, or an empty string."""
    wan = cluster.gateway.wan if cluster.gateway is not None else None
    if wan is None:
        return ""
    ours = (name for name, profile in wan.peers.live.items() if profile.region == cluster.region)
    return next((name for name in ours if cluster.swim.member(name.removesuffix(f".{cluster.region}")) is None), "")
