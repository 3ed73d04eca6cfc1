"""Builds the configured discovery sources, importing each one's dependencies only when it is used."""

from agent.cluster.config import ClusterConfig
from agent.cluster.discovery import Source
from agent.cluster.discovery.sources import AddressFile, DnsHost, StaticSeeds
from agent.core.host_port import Place


def sources(config: ClusterConfig, name: str, own: Place) -> list[Source]:
    """Build the sources. `own` is the address to announce over mDNS."""
    discovery = config.discovery
    found: list[Source] = []
    if config.seeds:
        found.append(StaticSeeds(config.seeds, discovery.port))
    found.extend(DnsHost(host, discovery.port) for host in discovery.dns)
    if discovery.file:
        found.append(AddressFile(discovery.file, discovery.port))
    if discovery.srv:
        from agent.cluster.discovery.srv import DnsSrv

        found.extend(DnsSrv(service) for service in discovery.srv)
    if discovery.mdns:
        from agent.cluster.discovery.mdns import Mdns

        found.append(Mdns(config.name, name, own if ":" not in own[0] else None))
    return found
