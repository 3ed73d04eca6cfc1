"""Semantic validation of the `consensus:` settings."""

import re
from typing import Final

from agent.cluster.config import ClusterConfig
from agent.cluster.consensus.config import ConsensusConfig
from agent.cluster.hierarchy.config import HierarchyConfig

REGION: Final = re.compile(r"[a-z0-9-]{1,28}")
"""It is in the name of the region's group."""
GROUP_CHARACTERS_MAX: Final = 32
REGIONS_MAX: Final = 7
BOOTSTRAP_MAX: Final = 7
HEARTBEATS_LEAST: Final = 5


def problems(config: ConsensusConfig, cluster: ClusterConfig | None, member: str, region: str) -> list[tuple[str, str]]:
    """(path in the section, what was found and expected). `member`: the agent's id; empty: the host's name. `region`: the agent's."""
    found = []
    if cluster is None:
        found.append(("", "is set, but `cluster` is not: agents of a group find each other through it"))
    elif config.bind == cluster.bind and not config.bind.endswith(":0"):
        found.append(("bind", f"found {config.bind}, which is cluster.bind's"))
    if config.role != "client" and not config.data and not config.memory:
        found.append(("data", "expected a directory, or memory: true to run without persistence"))
    if config.data and config.memory:
        found.append(("memory", "is set together with data, expected only one of them"))
    found.extend(_founding(config, member))
    timing = config.timing
    if timing.heartbeat <= 0:
        found.append(("timing.heartbeat", f"found {timing.heartbeat:g} s, expected more than 0"))
    elif timing.election < HEARTBEATS_LEAST * timing.heartbeat:
        expected = f"at least {HEARTBEATS_LEAST} heartbeats ({HEARTBEATS_LEAST * timing.heartbeat:g} s)"
        found.append(("timing.election", f"found {timing.election:g} s, expected {expected}"))
    if config.snapshots.size < 65_536:
        found.append(("snapshots.size", f"found {config.snapshots.size}, expected at least 64KiB"))
    if config.hierarchy is not None:
        found.extend((f"hierarchy.{path}".rstrip("."), text) for path, text in _hierarchy(config, config.hierarchy, cluster, region))
    return found


def _hierarchy(config: ConsensusConfig, found_in: HierarchyConfig, cluster: ClusterConfig | None, region: str) -> list[tuple[str, str]]:
    found = []
    for place, name in (("agent.region", region), *((f"regions[{index}]", name) for index, name in enumerate(found_in.regions))):
        if not REGION.fullmatch(name):
            text = f"found {name[:64]!r}, expected lower-case letters, digits and hyphens"
            found.append((place, text) if place != "agent.region" else ("", f"needs agent.region in its names: {text}"))
    if len(config.group) + 1 + len(region) > GROUP_CHARACTERS_MAX:
        text = (
            f"the region's group, {config.group}-{region}, would have more than {GROUP_CHARACTERS_MAX} characters: shorten consensus.group"
        )
        found.append(("", text))
    if len(found_in.regions) > REGIONS_MAX:
        found.append(("regions", f"found {len(found_in.regions)}, expected at most {REGIONS_MAX}"))
    if len(set(found_in.regions)) != len(found_in.regions):
        found.append(("regions", "found a region twice"))
    taken = {"consensus.bind": config.bind, "cluster.bind": cluster.bind if cluster is not None else ""}
    if cluster is not None and cluster.wan is not None:
        taken["cluster.wan.bind"] = cluster.wan.bind
    for name, bind in taken.items():
        if found_in.bind == bind and not bind.endswith(":0"):
            found.append(("bind", f"found {bind}, which is {name}'s"))
    timing = found_in.timing
    if timing.heartbeat <= 0 or timing.sync <= 0:
        found.append(("timing", "found a heartbeat or sync of 0 s, expected more"))
    elif timing.election < HEARTBEATS_LEAST * timing.heartbeat:
        expected = f"at least {HEARTBEATS_LEAST} heartbeats ({HEARTBEATS_LEAST * timing.heartbeat:g} s)"
        found.append(("timing.election", f"found {timing.election:g} s, expected {expected}"))
    return found


def _founding(config: ConsensusConfig, member: str) -> list[tuple[str, str]]:
    found = []
    if config.bootstrap and config.bootstrap_expect:
        found.append(("bootstrap_expect", "is set together with bootstrap, expected only one of them"))
    if config.role != "voter" and (config.bootstrap or config.bootstrap_expect):
        name = "bootstrap" if config.bootstrap else "bootstrap_expect"
        found.append((name, f"is set, but role is {config.role}: only voters can bootstrap a group"))
    if len(config.bootstrap) > BOOTSTRAP_MAX:
        found.append(("bootstrap", f"found {len(config.bootstrap)} names, expected at most {BOOTSTRAP_MAX}"))
    if len(set(config.bootstrap)) != len(config.bootstrap):
        found.append(("bootstrap", "found a name twice"))
    if config.bootstrap and member and member not in config.bootstrap:
        found.append(("bootstrap", f"expected this agent's own name, {member!r}, among them; leave it out on agents that join later"))
    return found
