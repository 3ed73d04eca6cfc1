"""Validates the `network` section."""

from collections.abc import Iterator
from ipaddress import ip_address
from typing import Final

from agent.cluster.discovery import parse_place
from agent.cluster.network.config import BUILT_IN_CLASSES, NetworkConfig
from agent.core.identity.policy import pattern_problem
from agent.core.security import StreamSecurity, security_problems
from agent.framework.config import Settings

Problems = Iterator[tuple[str, str]]
BANDWIDTH_MIN: Final = 16_000
"""Leaves room for data beside probes and acknowledgements."""


def validate(settings: Settings) -> list[tuple[str, str]]:
    config = settings.network
    assert config is not None
    problems = [*_addresses(config)] or [*_ports(config)]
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
            parse_place(address, 0)[0].encode("idna")
        except ValueError:
            yield path, f"found {address!r}, expected host:port or [IPv6]:port"


def _gateway(config: NetworkConfig, settings: Settings) -> Problems:
    yield from security_problems(StreamSecurity(keys=config.keys, tls=config.tls), may_be_plain=True)
    cluster = settings.cluster
    inherited = cluster and (cluster.keys or cluster.keyring_file or cluster.tls)
    remotes = {name: remote for name, remote in config.gateways.items() if name != settings.agent.region}
    has_keys = bool(config.keys or config.keyring_file)
    only_identities = settings.identity is not None and all(remote.identity for remote in remotes.values())
    if config.bind and not (has_keys or config.tls or inherited or only_identities):
        yield "keys", "found none, expected `keys`, `keyring_file` or `tls` here or in `cluster`, or an `identity` for every gateway"
    for name, remote in remotes.items():
        if not remote.identity:
            if not has_keys and any(one.identity for one in remotes.values()):
                yield f"gateways.{name}.identity", "found none, expected one like the other gateways, or `keys` or `keyring_file`"
        elif problem := pattern_problem(remote.identity):
            yield f"gateways.{name}.identity", problem
        elif settings.identity is None or config.tls is not None:
            yield f"gateways.{name}.identity", "needs this agent's `identity` section, and no `network.tls`"
    if config.keyring_file and (config.keys or config.tls):
        yield "keyring_file", "found `keys` or `tls` too, expected only one of them"
    if config.bind and settings.agent.region == Settings().agent.region and settings.agent.region not in config.gateways:
        yield "bind", "found no `agent.region`, expected the name that other gateways list this one under"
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


def _ports(config: NetworkConfig) -> Problems:
    owners = {parse_place(config.bind, 0): "network.bind"} if config.bind else {}
    targets = {parse_place(address, 0) for address in config.redirects.values()}
    for name, tunnel in config.tunnels.items():
        place = parse_place(tunnel.listen, 0)
        if place in owners:
            yield f"tunnels.{name}.listen", f"found {tunnel.listen!r}, expected an address that {owners[place]} does not use"
        if place in targets and not tunnel.redirected:
            yield f"tunnels.{name}.redirected", "found false, expected true for a tunnel in `network.redirects`"
        owners[place] = f"the tunnel {name!r}"
    for name, export in config.exports.items():
        if owner := owners.get(parse_place(export.address, 0)):
            yield f"exports.{name}.address", f"found the address of {owner}, expected a server: chained tunnels can loop, so use `via`"
    for replica in config.redirects:
        try:
            ip_address(parse_place(replica, 0)[0])
        except ValueError:
            yield "redirects", f"found {replica!r}, expected ip:port, because replicas advertise resolved addresses"
