"""Recognizes the replicas of 0.8 that still run format 1, with which this version cannot replicate."""

from collections.abc import Mapping
from typing import Final

from agent.documents.migrations import single_log
from agent.documents.replication.network import GossipedAgent

REMEDY: Final = "run `pilotfish documents upgrade` with version 0.8 and wait until every replica has format 2, or stop those agents"
NAMED_MAX: Final = 10


def has_converted(flags: Mapping[str, str]) -> bool:
    """Whether this store came from format 1. A replica of 0.8 that hears so converts itself, for example after it has been offline."""
    return single_log.UPGRADE in flags


def refusal(agents: Mapping[str, GossipedAgent], flags: Mapping[str, str]) -> str:
    """Why this agent must not start beside these. Empty if it may. A joining store of 0.8 may not have chosen its format yet."""
    if has_converted(flags) or any(agent.store.upgrades for agent in agents.values()):
        return ""
    staying = sorted(name for name, agent in agents.items() if agent.store.format == single_log.FORMAT and not agent.store.joining)
    if not staying:
        return ""
    return f"this version cannot replicate with storage format 1, which is still used by {', '.join(staying[:NAMED_MAX])}; first {REMEDY}"
