"""Rules for the services that an agent depends on, shared by `doctor` and `status`."""

from collections.abc import Iterator
from typing import Final

from agent.cli.agent_status import AgentStatus
from agent.cli.doctor.finding import Finding, failure, warning
from agent.consensus import health_text
from agent.consensus.status import GroupHealthStatus
from agent.features.consensus.bodies import ConsensusStatus

_MEMBER_REMEDIES: Final = {
    "down": "start it, or add a spare voter; if it is gone for good, run `pilotfish consensus remove AGENT`",
    "read_only": "free disk space on it",
    "behind": "give it a faster link or disk, or write less to the replicated state",
}


def problems(status: AgentStatus, group: ConsensusStatus | None) -> list[Finding]:
    return [*documents(status), *shards(status), *consensus(group), *control_plane(status)]


def consensus(group: ConsensusStatus | None) -> Iterator[Finding]:
    if group is None:
        return
    if group["state"] == "off":
        yield failure(f"this agent is not participating in consensus: {group['reason']}", "docs/operations/consensus.md#failures")
    elif not group["leader_name"]:
        yield failure("the group has no leader and cannot commit", "`pilotfish consensus members`: a majority of voters must be reachable")
    elif group["state"] == "member" and group["leader"] == 0:
        text = f"this agent has no leader: it cannot reach {group['leader_name']}, which leads according to gossip"
        yield failure(text, "check that the `consensus.bind` port is open between the two")
    elif group["state"] == "member" and not group["writable"]:
        yield failure("writes to the consensus log fail: this agent cannot commit", "free disk space; the agent recovers automatically")
    elif group["state"] == "client" and not group["ready"]:
        text = f"this agent cannot reach {group['leader_name']}, or a replica that follows it"
        yield failure(text, "check that the voters' `consensus.bind` port is open to this agent")
    if health := group["health"]:
        yield from _group_health(health)
    regions = group["global"]
    if regions is not None and regions["regions"] and not regions["ready"] and regions["reason"] and group["leader_name"]:
        advice = "`pilotfish consensus regions`: a majority of regions must reach each other's `consensus.hierarchy.bind`"
        yield failure(f"global state is unavailable: {regions['reason']}", advice)
    if group["groups_seen"] > 1:
        problem_text = f"split brain: {group['groups_seen']} groups are named {group['group']}, each with its own state"
        yield failure(
            problem_text, "stop one group's agents, move their data directories away, and restart them (docs/operations/consensus.md)"
        )


def _group_health(health: GroupHealthStatus) -> Iterator[Finding]:
    for member, text in health_text.lasting_impairments(health):
        remedy = _MEMBER_REMEDIES.get(member["problem"], "`pilotfish consensus status`")
        yield Finding(grave=member["voter"] and not health["can_lose"], what=text, do=remedy)
    for limit in health["nearly_full"]:
        remedy = "delete keys (each key with a TTL uses a lease), or raise the limit (docs/guides/state.md#limits)"
        yield warning(health_text.nearly_full(limit), remedy)


def documents(agent: AgentStatus) -> Iterator[Finding]:
    status = agent["documents"]
    if status is None:
        return
    if status["error"]:
        yield failure(f"document requests are failing: {status['error']}", "`pilotfish documents status`")
    for job in status.get("failures", ()):
        yield warning(f"document work has failed: {job}", "see `documents_job_failed` or `webhook_failed` in the agent's log")
    embeddings = status.get("embeddings")
    if embeddings and embeddings["error"]:
        yield warning(
            f"the embedding server is failing, so new texts are found by their words alone: {embeddings['error']}",
            "check the server, its service, and `chat.embeddings`",
        )
    if embeddings and "suggested_wait" in embeddings:
        yield warning(
            "most queries get their embedding too late, so searches match words alone",
            f"set `chat.embeddings.wait` to {embeddings['suggested_wait']}, or use a faster server",
        )
    if error := status.get("qdrant_error"):
        yield warning(f"Qdrant is failing, so recall scans the memories instead: {error}", "check the server and `qdrant_api_key`")
    if unowned := status.get("partitions", {}).get(""):
        yield failure(f"{unowned} document partitions have no owner", "check that this region's owners run and reach their database")
    for peer in status["replicas"]:
        if not peer["reachable"]:
            problem = peer.get("problem") or f"last in sync {peer['staleness_s']:.0f} s ago"
            advice = "allow its `documents.bind` port between agents; if it is gone for good, run `pilotfish documents retire ID`"
            yield failure(f"documents do not replicate with {peer['region']}/{peer['name']}: {problem}", advice)


def shards(status: AgentStatus) -> Iterator[Finding]:
    if router := status["database"]:
        for error in router["unavailable"].values():
            yield failure(f"SQL statements are failing: {error}", "`pilotfish database status`")


def control_plane(status: AgentStatus) -> Iterator[Finding]:
    control = status["control"]
    if control is not None and not control["connected"]:
        yield warning(
            f"this agent is not connected to a coordinator: {control['last_error'] or 'none was found'}", "`pilotfish fleet status`"
        )
    discovery = status["discovery"]
    if discovery is not None and not discovery["connected"]:
        text = f"service discovery is unavailable, so endpoints and policies may be outdated: {discovery['last_error'] or 'connecting'}"
        yield warning(text, "check that the injector runs, and that this pod can reach it")
