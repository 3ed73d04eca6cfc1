"""Validates the `network` section."""

from collections.abc import Iterator
from typing import Final

from agent.core.security import StreamSecurity, security_problems
from agent.framework.config import Settings
from agent.network.config import BUILT_IN_CLASSES, NetworkConfig
from agent.runtime.discovery import parse_place

Problems = Iterator[tuple[str, str]]
BANDWIDTH_MIN: Final = 16_000
"""Leaves room for data beside probes and acknowledgements."""


def validate(settings: Settings) -> list[tuple[str, str]]:
    config = settings.network
    assert config is not None
    problems = [*_addresses(config)] or [*_residency(config, settings)]
    return [(f"network.{path}", text) for path, text in (*problems, *_gateway(config, settings), *_tunnels(config, settings))]


def _addresses(config: NetworkConfig) -> Problems:
    for path, address in (
        *([("bind", config.bind)] if config.bind or config.tunnels or config.exports or config.gateways else []),
        *((f"gateways.{name}.address", one.address) for name, one in config.gateways.items()),
        *((f"exports.{name}.address", one.address) for name, one in config.exports.items()),
        *((f"tunnels.{name}.listen", one.listen) for name, one in config.tunnels.items()),
        *(("redirects", address) for pair in config.redirects.items() for address in pair),
    ):
        try:
            parse_place(address, 0)
        except ValueError:
            yield path, f"found {address!r}, expected host:port or [IPv6]:port"


def _gateway(config: NetworkConfig, settings: Settings) -> Problems:
    yield from security_problems(StreamSecurity(keys=config.keys, tls=config.tls), True)
    cluster = settings.cluster
    if config.bind and not (config.keys or config.tls or (cluster and (cluster.keys or cluster.keyring_file or cluster.tls))):
        yield "keys", "found none, expected `keys` or `tls` here or in `cluster`"
    for name, remote in config.gateways.items():
        if 0 < remote.bandwidth < BANDWIDTH_MIN:
            yield f"gateways.{name}.bandwidth", f"found {remote.bandwidth}, expected 0 or at least {BANDWIDTH_MIN} bytes per second"
    for name, export in config.exports.items():
        for region in sorted({*export.regions} - {settings.agent.region, *config.gateways}):
            yield f"exports.{name}.regions", f"found {region!r}, expected a region in `network.gateways`"


def _tunnels(config: NetworkConfig, settings: Settings) -> Problems:
    classes = BUILT_IN_CLASSES | config.classes
    for name, tunnel in config.tunnels.items():
        if tunnel.traffic_class not in classes:
            yield f"tunnels.{name}.traffic_class", f"found {tunnel.traffic_class!r}, expected one of {', '.join(classes)}"
        for field, region in (("region", tunnel.region), *(("via", relay) for relay in tunnel.via)):
            if region not in config.gateways or region == settings.agent.region:
                yield f"tunnels.{name}.{field}", f"found {region!r}, expected another region in `network.gateways`"


def _residency(config: NetworkConfig, settings: Settings) -> Problems:
    """A replication tunnel carries every collection that both of its ends may hold."""
    if (documents := settings.documents) is None:
        return
    ports = {parse_place(address, 0)[1] for address in config.redirects.values()}
    for name, tunnel in config.tunnels.items():
        if parse_place(tunnel.listen, 0)[1] not in ports:
            continue
        for collection, policy in documents.collections.items():
            if {settings.agent.region, tunnel.region} <= {*policy.regions}:
                for relay in sorted({*tunnel.via} - {*policy.regions}):
                    yield f"tunnels.{name}.via", f"found {relay!r}, expected a region that may relay the collection {collection!r}"
