"""An AgentProcess wrapper that shortens the long timers which have no setting, and logs `timer_expired` when one takes effect.

It always runs the checkout's sources, because a compiled module has its constants built in.
"""

import json
import os
import sys
from pathlib import Path
from pkgutil import resolve_name

WRAPPER = (sys.executable, "-P", __file__)
DURATIONS = {
    "agent.roleplay.chat.completions.model_call:LIFETIME_S": 1.0,
    "agent.roleplay.chat.indexes.scopes:IDLE_S": 0.01,
    "agent.roleplay.chat.search.searches:SWEEP_INTERVAL_S": 0.5,
    "agent.cache.http.freshness:HEURISTIC_MAX_S": 3.0,
    "agent.documents.changes.progress:FORGET_AFTER_S": 8.0,
    "agent.documents.events.follower:LAPSED_S": 6.0,
    "agent.documents.events.follower:RENEW_S": 2.0,
    "agent.fleet.insights.advisor:EVIDENCE_TTL_S": 8.0,
    "agent.cache.objects.purges:RETENTION_MS": 6000,
    "agent.proxy.remote_cache.hotlist:LASTS_S": 1.0,
    "agent.proxy.remote_cache.hotlist:WRITE_S": 2.0,
    "agent.proxy.remote_cache.purges:PURGE_MARGIN_MS": 4000,
    "agent.proxy.remote_cache.tiers:TTL_S_MAX": 2.0,
    "agent.proxy.upstream.private_pools:IDLE_S": 6.0,
    "agent.documents.destinations.webhook:REQUESTED_PAUSE_MAX_S": 2.0,
    "agent.runtime.garbage_collection:AGAIN_S": 3.0,
    "agent.runtime.local_request:SILENCE_S": 6.0,
    "agent.runtime.peers.transport:AGE_S": 1.0,
    "agent.roleplay.scenes.ordering:POINTER_TTL_S": 4.0,
    "agent.roleplay.scenes.records:ORPHAN_S": 8.0,
}


def expiries(agent, timer):
    """How often the timer has taken effect in this agent."""
    return sum(event.get("event") == "timer_expired" and event["timer"] == timer for event in agent.events)


def shorten():
    from msgspec.structs import force_setattr

    for constant, duration in DURATIONS.items():
        module, name = constant.split(":")
        assert resolve_name(constant) > duration
        setattr(resolve_name(module), name, duration)
    gateway = resolve_name("agent.roleplay.browser.gateway")
    gateway._PREFLIGHT = gateway._PREFLIGHT.replace(b"Max-Age: 7200", b"Max-Age: 2")
    membership = resolve_name("agent.cluster.swim.config:LOCAL")
    force_setattr(membership, "gossip_to_the_dead_s", 4.0)
    force_setattr(membership, "reap_s", 5.0)


def log_calls(timer, method, caller):
    """Log each call of a method that the function named `caller` makes."""
    owner, _, name = method.rpartition(".")
    original = resolve_name(method)
    line = json.dumps({"event": "timer_expired", "timer": timer}) + "\n"

    def logged(*arguments, **keywords):
        if sys._getframe(1).f_code.co_name == caller:
            os.write(2, line.encode())
        return original(*arguments, **keywords)

    setattr(resolve_name(owner), name, logged)


def main():
    sys.path.insert(0, str(Path(__file__).parents[3]))
    from agent.cli.main import main

    shorten()
    log_calls("search index", "agent.roleplay.chat.indexes.scopes:ActiveScopes.drop", "drop_idle")
    log_calls("garbage", "agent.runtime.garbage_collection:Collector.settle", "poll")
    log_calls("tombstone", "agent.documents.partitions.partition:Partition.forget", "_collect")
    log_calls("link", "agent.runtime.peers.link:Link.hand_over", "on_open")
    log_calls("webhook progress", "agent.documents.crdt.editor:Editor.remove", "write")
    log_calls("preflight", "agent.runtime.api.call:Call.reply", "_serve_unlisted")
    log_calls("member", "agent.cluster.swim.members:Members.reap", "on_reap_due")
    log_calls("replica", "agent.documents.replication.core.roster:Roster.retire", "expire")
    return main(sys.argv[sys.argv.index("-m") + 2 :])


if __name__ == "__main__":
    sys.exit(main())
