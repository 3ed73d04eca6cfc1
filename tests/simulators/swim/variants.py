"""The baselines that the simulations compare SWIM's presets with, and the rules that every such configuration must meet."""

from msgspec.structs import replace

from agent.cluster.swim.config import SwimConfig


def plain(config: SwimConfig) -> SwimConfig:
    """Disable the Lifeguard extensions, leaving SWIM with suspicion as a baseline."""
    return replace(config, suspicion_max_mult=1.0, awareness_max=0, nacks=False, buddy=False, lag_forgiven=False)


def lifeguard(config: SwimConfig) -> SwimConfig:
    """Disable our pause compensation, leaving Lifeguard as published."""
    return replace(config, lag_forgiven=False)


def validate(config: SwimConfig) -> list[str]:
    """Return one message per invalid setting."""
    problems = []
    for name in ("probe_interval_s", "probe_timeout_s", "gossip_interval_s", "push_pull_interval_s", "reconnect_interval_s", "reap_s"):
        value = getattr(config, name)
        if not value > 0:
            problems.append(f"{name}: found {value}, expected more than 0")
    if config.probe_timeout_s >= config.probe_interval_s:
        problems.append(f"probe_timeout_s: found {config.probe_timeout_s}, expected less than probe_interval_s ({config.probe_interval_s})")
    if config.reap_s <= config.gossip_to_the_dead_s:
        problems.append(f"reap_s: found {config.reap_s}, expected more than gossip_to_the_dead_s ({config.gossip_to_the_dead_s})")
    if config.suspicion_max_mult < 1:
        problems.append(f"suspicion_max_mult: found {config.suspicion_max_mult}, expected at least 1")
    if not 0 <= config.awareness_max <= 7:
        problems.append(f"awareness_max: found {config.awareness_max}, expected 0 to 7")
    if config.packet_bytes < 2 * config.meta_bytes_max:
        problems.append(f"packet_bytes: found {config.packet_bytes}, expected at least twice meta_bytes_max ({config.meta_bytes_max})")
    return problems
