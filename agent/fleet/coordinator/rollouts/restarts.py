"""Rolling restart decisions: which agent is next, recovered or lost. `runner` executes them."""

from collections.abc import Mapping

from msgspec.structs import replace

from agent.core.text import plural
from agent.fleet.coordinator.record import AgentRecord
from agent.fleet.coordinator.rollouts.model import Restart, RestartPlan
from agent.fleet.coordinator.workloads.replica import replica_of

Agents = Mapping[str, AgentRecord]
AGAIN_S = 5.0
"""The drain command is resent if the agent has not reported draining within this time."""


def chosen(plan: RestartPlan, agents: Agents) -> dict[str, int]:
    """Map the agents that the plan selects to their current instances. Raises ValueError."""
    missing = [name for name in plan.agents if name not in agents]
    if missing:
        raise ValueError(f"agents: found {', '.join(missing)}, expected agents that report")
    found = {
        name: record.instance
        for name, record in agents.items()
        if record.state == "alive"
        and (not plan.agents or name in plan.agents)
        and plan.region in ("", record.region)
        and plan.zone in ("", record.zone)
    }
    if not found:
        raise ValueError("found no live agent that matches the plan")
    return found


class Watch:
    """The leader's in-memory view of a restart: when agents became ready, by its own clock."""

    def __init__(self) -> None:
        self._ready_since: dict[str, float] = {}
        self._drain_sent_at: dict[str, float] = {}

    def on_drain_sent(self, name: str, now: float) -> None:
        """Record a drain command and reset the agent's readiness."""
        self._ready_since.pop(name, None)
        self._drain_sent_at[name] = now

    def claim_resend(self, name: str, record: AgentRecord | None, instance: int, now: float) -> bool:
        """Return whether to resend the drain command, which may have been lost with a connection or a leader. If so, record the time."""
        if record is None or record.state != "alive" or record.draining or record.instance != instance:
            return False
        if now - self._drain_sent_at.setdefault(name, now) < AGAIN_S:
            return False
        self._drain_sent_at[name] = now
        return True

    def track_readiness(self, name: str, record: AgentRecord | None, settle_s: float, now: float) -> bool:
        """Record the agent's state, and return whether it has been alive and ready for `settle_s`."""
        replica = replica_of(record) if record is not None else None
        if replica is None or not replica.is_reporting or replica.phase != "ready":
            self._ready_since.pop(name, None)
            return False
        return now - self._ready_since.setdefault(name, now) >= settle_s


def advance(restart: Restart, agents: Agents, watch: Watch, now: float, wall: float) -> tuple[Restart, list[str]]:
    """Return the updated restart and the agents to drain. They are already in `restarting`; store it before sending the commands."""
    plan = restart.plan
    # Skip agents that have left the fleet.
    instances = {
        name: instance
        for name, instance in restart.instances.items()
        if name in restart.restarting or (name in agents and agents[name].state != "left")
    }
    done, away, lost = list(restart.done), dict(restart.restarting), list(restart.lost)
    for name, since in restart.restarting.items():
        record = agents.get(name)
        if record is not None and record.instance != instances[name] and watch.track_readiness(name, record, plan.settle, now):
            done.append(name)
            del away[name]
        elif wall - since > plan.back_within + plan.settle:
            lost.append(name)
            del away[name]
    restart = replace(restart, instances=instances, done=tuple(done), restarting=away, lost=tuple(lost))
    if len(lost) >= plan.failures_max:
        reason = f"{', '.join(lost)} did not come back within {plan.back_within:g} s: nothing more is restarted"
        return replace(restart, phase="failed", reason=reason), []
    resend = [name for name in away if watch.claim_resend(name, agents.get(name), instances[name], now)]
    left = [name for name in instances if name not in {*done, *away, *lost}]
    if not left and not away:
        return replace(restart, phase="done", reason=f"{plural(len(done), 'agent')} restarted"), []
    if restart.phase != "running":
        return restart, resend
    # Agents that are down for other reasons count against the budget, so a restart cannot worsen an outage.
    available = {name for name in instances if name not in away and watch.track_readiness(name, agents.get(name), 0.0, now)}
    missing = len(instances) - len(away) - len(lost) - len(available)
    budget = max(int(plan.at_once * len(instances)), 1) - len(away) - missing
    ready = sorted((name for name in left if name in available), key=lambda name: (agents[name].region, agents[name].zone, name))
    batch = ready[: max(budget, 0)]  # one zone at a time where possible
    reason = f"waiting for {plural(missing, 'agent')} not ready for other reasons" if missing and not away and not batch else ""
    for name in batch:
        instances[name] = agents[name].instance
        watch.on_drain_sent(name, now)
    return replace(restart, reason=reason, restarting={**away, **dict.fromkeys(batch, wall)}), batch + resend
