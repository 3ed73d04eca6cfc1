"""Rolling restart decisions: which agent is next, recovered or lost. `part` executes them."""

from collections.abc import Mapping

from msgspec.structs import replace

from agent.coordinator.record import AgentRecord
from agent.coordinator.rollouts.model import Restart, RestartPlan
from agent.core.text import plural

Agents = Mapping[str, AgentRecord]
AGAIN_S = 5.0
"""An agent that was told to end says that it does within that time, or is told once more."""


def chosen(plan: RestartPlan, agents: Agents) -> dict[str, int]:
    """The agents that a plan is about, with the instance that each is now. Raises ValueError."""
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
    """What a replica that leads has seen of a restart: when agents became ready, by its own clock."""

    def __init__(self) -> None:
        self._ready_since: dict[str, float] = {}
        self._told_at: dict[str, float] = {}

    def told(self, name: str, now: float) -> None:
        """The agent ends: it has to become ready anew."""
        self._ready_since.pop(name, None)
        self._told_at[name] = now

    def unheard(self, name: str, record: AgentRecord | None, instance: int, now: float) -> bool:
        """Whether the agent goes on as if nobody had told it to end: the word was lost with its connection, or with the leader."""
        if record is None or record.state != "alive" or record.draining or record.instance != instance:
            return False
        if now - self._told_at.setdefault(name, now) < AGAIN_S:
            return False
        self._told_at[name] = now
        return True

    def settled(self, name: str, record: AgentRecord | None, settle_s: float, now: float) -> bool:
        """Whether the agent has been alive and ready for so long."""
        state = record.sections.get("state") if record is not None else None
        if record is None or record.state != "alive" or record.draining or not (isinstance(state, dict) and state.get("ready")):
            self._ready_since.pop(name, None)
            return False
        return now - self._ready_since.setdefault(name, now) >= settle_s


def advance(restart: Restart, agents: Agents, watch: Watch, now: float, wall: float) -> tuple[Restart, list[str]]:
    """The restart as it stands now, and whom to tell to end: they are in `away` already, which is to be stored before they are told."""
    plan = restart.plan
    # Those that left for good meanwhile are no business of a restart.
    of = {
        name: instance for name, instance in restart.of.items() if name in restart.away or (name in agents and agents[name].state != "left")
    }
    done, away, lost = list(restart.done), dict(restart.away), list(restart.lost)
    for name, since in restart.away.items():
        record = agents.get(name)
        if record is not None and record.instance != of[name] and watch.settled(name, record, plan.settle, now):
            done.append(name)
            del away[name]
        elif wall - since > plan.back_within + plan.settle:
            lost.append(name)
            del away[name]
    restart = replace(restart, of=of, done=tuple(done), away=away, lost=tuple(lost))
    if len(lost) >= plan.failures_max:
        why = f"{', '.join(lost)} did not come back within {plan.back_within:g} s: nothing more is restarted"
        return replace(restart, phase="failed", why=why), []
    again = [name for name in away if watch.unheard(name, agents.get(name), of[name], now)]
    left = [name for name in of if name not in {*done, *away, *lost}]
    if not left and not away:
        return replace(restart, phase="done", why=f"{plural(len(done), 'agent')} restarted"), []
    if restart.phase != "running":
        return restart, again
    # Who is missing by itself counts too: a restart must not make a bad hour worse.
    here = {name for name in of if name not in away and watch.settled(name, agents.get(name), 0.0, now)}
    missing = len(of) - len(away) - len(lost) - len(here)
    room = max(int(plan.at_once * len(of)), 1) - len(away) - missing
    ready = sorted((name for name in left if name in here), key=lambda name: (agents[name].region, agents[name].zone, name))
    following = ready[: max(room, 0)]  # a zone at a time, as far as it goes
    why = f"waiting for {plural(missing, 'agent')} not ready for other reasons" if missing and not away and not following else ""
    for name in following:
        of[name] = agents[name].instance
        watch.told(name, now)
    return replace(restart, why=why, away={**away, **dict.fromkeys(following, wall)}), following + again
