"""Semantic validation of the `consensus:` settings."""

import re
from typing import Final

from agent.cluster.config import ClusterConfig
from agent.consensus.config import ConsensusConfig
from agent.consensus.hierarchy.config import HierarchyConfig
from agent.core.host_port import binds_overlap

REGION: Final = re.compile(r"[a-z0-9-]{1,28}")
"""Restricted because the region name becomes part of the regional group's name."""
GROUP_CHARACTERS_MAX: Final = 32
REGIONS_MAX: Final = 7
BOOTSTRAP_MAX: Final = 7
HEARTBEATS_MIN: Final = 5


def problems(config: ConsensusConfig, cluster: ClusterConfig | None, member: str, region: str) -> list[tuple[str, str]]:
    """Return (path within the section, message) pairs. `member` is the agent's ID, or empty if it uses the hostname."""
    errors = []
    if cluster is None:
        errors.append(("", "is set, but `cluster` is not: agents of a group find each other through it"))
    elif config.bind == cluster.bind and not config.bind.endswith(":0"):
        errors.append(("bind", f"found {config.bind}, which is cluster.bind's"))
    if config.role != "client" and not config.data and not config.memory:
        errors.append(("data", "expected a directory, or memory: true to run without persistence"))
    if config.data and config.memory:
        errors.append(("memory", "is set together with data, expected only one of them"))
    errors.extend(_bootstrap_problems(config, member))
    timing = config.timing
    if timing.heartbeat <= 0:
        errors.append(("timing.heartbeat", f"found {timing.heartbeat:g} s, expected more than 0"))
    elif timing.election < HEARTBEATS_MIN * timing.heartbeat:
        expected = f"at least {HEARTBEATS_MIN} heartbeats ({HEARTBEATS_MIN * timing.heartbeat:g} s)"
        errors.append(("timing.election", f"found {timing.election:g} s, expected {expected}"))
    if config.snapshots.size < 65_536:
        errors.append(("snapshots.size", f"found {config.snapshots.size}, expected at least 64KiB"))
    if config.hierarchy is not None:
        errors.extend(
            (f"hierarchy.{path}".rstrip("."), text) for path, text in _hierarchy_problems(config, config.hierarchy, cluster, region)
        )
    return errors


def _hierarchy_problems(
    config: ConsensusConfig, hierarchy: HierarchyConfig, cluster: ClusterConfig | None, region: str
) -> list[tuple[str, str]]:
    errors = []
    for path, name in (("agent.region", region), *((f"regions[{index}]", name) for index, name in enumerate(hierarchy.regions))):
        if not REGION.fullmatch(name):
            text = f"found {name[:64]!r}, expected lower-case letters, digits and hyphens"
            errors.append((path, text) if path != "agent.region" else ("", f"needs agent.region in its names: {text}"))
    if len(config.group_in(region)) > GROUP_CHARACTERS_MAX:
        text = (
            f"the region's group, {config.group}-{region}, would have more than {GROUP_CHARACTERS_MAX} characters: shorten consensus.group"
        )
        errors.append(("", text))
    if len(hierarchy.regions) > REGIONS_MAX:
        errors.append(("regions", f"found {len(hierarchy.regions)}, expected at most {REGIONS_MAX}"))
    if len(set(hierarchy.regions)) != len(hierarchy.regions):
        errors.append(("regions", "found a region twice"))
    taken = {"consensus.bind": config.bind, "cluster.bind": cluster.bind if cluster is not None else ""}
    if cluster is not None and cluster.wan is not None:
        taken["cluster.wan.bind"] = cluster.wan.bind
    if cluster is not None and cluster.peers is not None:
        taken["cluster.peers.bind"] = cluster.peers.bind
    for name, bind in taken.items():
        if config.role != "client" and binds_overlap(hierarchy.bind, bind):
            errors.append(("bind", f"found {hierarchy.bind}, which is {name}'s; give one of them another port"))
    timing = hierarchy.timing
    if timing.heartbeat <= 0:
        errors.append(("timing", "found a heartbeat of 0 s, expected more"))
    elif timing.election < HEARTBEATS_MIN * timing.heartbeat:
        expected = f"at least {HEARTBEATS_MIN} heartbeats ({HEARTBEATS_MIN * timing.heartbeat:g} s)"
        errors.append(("timing.election", f"found {timing.election:g} s, expected {expected}"))
    return errors


def _bootstrap_problems(config: ConsensusConfig, member: str) -> list[tuple[str, str]]:
    errors = []
    if config.bootstrap and config.bootstrap_expect:
        errors.append(("bootstrap_expect", "is set together with bootstrap, expected only one of them"))
    if config.role != "voter" and (config.bootstrap or config.bootstrap_expect):
        name = "bootstrap" if config.bootstrap else "bootstrap_expect"
        errors.append((name, f"is set, but role is {config.role}: only voters can bootstrap a group"))
    if len(config.bootstrap) > BOOTSTRAP_MAX:
        errors.append(("bootstrap", f"found {len(config.bootstrap)} names, expected at most {BOOTSTRAP_MAX}"))
    if len(set(config.bootstrap)) != len(config.bootstrap):
        errors.append(("bootstrap", "found a name twice"))
    if config.bootstrap and member and member not in config.bootstrap:
        errors.append(("bootstrap", f"expected this agent's own name, {member!r}, among them; leave it out on agents that join later"))
    return errors
