"""A gateway's state, as `/status`, `pilotfish network`, `doctor` and the console show it."""

from collections.abc import Iterator
from time import monotonic
from typing import TYPE_CHECKING, Final

from msgspec import Struct

from agent.core.units import Count

if TYPE_CHECKING:
    from agent.cluster.network.gateway import Gateway

LOSSY: Final = 0.05
RECENT_S: Final = 60.0


class LinkStatus(Struct, frozen=True):
    region: str
    address: str
    up: bool
    rtt_ms: float | None = None
    loss: float | None = None
    throughput: float | None = None
    """Bytes per second; None if it is neither measured nor configured."""
    identity: str = ""
    """The other gateway's SPIFFE ID, if it authenticated by certificate."""


class PathStatus(Struct, frozen=True):
    tunnel: str
    listen: str
    region: str
    traffic_class: str
    via: list[str]
    next_hop: str | None
    costs_ms: dict[str, float]
    connections: Count


class ClassStatus(Struct, frozen=True):
    name: str
    weight: Count
    bandwidth: Count
    sent_bytes: Count
    queued_bytes: Count


class Problem(Struct, frozen=True):
    severe: bool
    text: str
    advice: str


class GatewayStatus(Struct, frozen=True):
    region: str
    connections: Count
    relayed_bytes: Count
    links: list[LinkStatus]
    paths: list[PathStatus]
    classes: list[ClassStatus]
    problems: list[Problem]


def gateway_status(gateway: Gateway) -> GatewayStatus:
    router, links, paths = gateway.router, list(_links(gateway)), list(_paths(gateway))
    problems = list(_problems(gateway, links, paths))
    return GatewayStatus(router.region, len(gateway.streams), router.relayed_bytes, links, paths, list(_classes(gateway)), problems)


def _links(gateway: Gateway) -> Iterator[LinkStatus]:
    for region, link in sorted(gateway.router.links.items()):
        remote, quality = gateway.config.gateways[region], link.quality
        if quality is None:
            yield LinkStatus(region, remote.address, up=False)
        else:
            throughput = round(quality.throughput) if remote.bandwidth or quality.throughput < link.estimator.ceiling else None
            identity = gateway.router.transport.identity_of(region)
            yield LinkStatus(
                region,
                remote.address,
                up=True,
                rtt_ms=round(quality.rtt_s * 1000, 1),
                loss=round(quality.loss, 4),
                throughput=throughput,
                identity=identity,
            )


def _paths(gateway: Gateway) -> Iterator[PathStatus]:
    router = gateway.router
    for name, route in sorted(gateway.routes().items()):
        costs = {hop: round(cost * 1000, 1) for hop, cost in router.costs(route).items()}
        listen, count = gateway.config.tunnels[name].listen, len(gateway.streams.by_tunnel[name])
        yield PathStatus(name, listen, route.region, route.traffic_class, sorted(route.via), router.next_hop(route), costs, count)


def _classes(gateway: Gateway) -> Iterator[ClassStatus]:
    for name, one in gateway.router.classes.items():
        queues = [link.class_queue(name) for link in gateway.router.links.values()]
        sent, queued = sum(queue.sent_bytes for queue in queues), sum(queue.queued_bytes for queue in queues)
        yield ClassStatus(name, one.weight, one.bandwidth, sent, queued)


def _problems(gateway: Gateway, links: list[LinkStatus], paths: list[PathStatus]) -> Iterator[Problem]:
    for name, error in gateway.listeners.errors.items():
        yield Problem(
            severe=True, text=f"tunnel {name} cannot listen: {error}", advice="free the port or change `listen`; the gateway keeps retrying"
        )
    for path in paths:
        if path.next_hop is None:
            advice = "restore the link, or permit a relay in the tunnel's `via` and the export's `regions`"
            yield Problem(severe=True, text=f"tunnel {path.tunnel} has no permitted path to {path.region}", advice=advice)
    yield from _export_problems(gateway)
    for name in gateway.full_tunnels():
        limit = gateway.streams.limits().connections_max
        text = f"tunnel {name} refuses connections: this gateway has {len(gateway.streams)} of at most {limit}"
        yield Problem(severe=True, text=text, advice="raise the gateway's memory limit or open file limit, or add gateways")
    for link in links:
        if duplicates := gateway.router.links[link.region].duplicates(monotonic()):
            text = f"two gateways claim the region {link.region}: {' and '.join(duplicates)}"
            yield Problem(severe=True, text=text, advice="a gateway links to one in each region; give the second its own counterpart here")
        if link.loss is None:
            advice = (
                f"check that {link.address} is reachable, lists this region and has no other gateway of it; "
                "`peer_refused` in either log explains a rejection"
            )
            yield Problem(severe=False, text=f"the link to {link.region} is down", advice=advice)
        elif link.loss > LOSSY:
            advice = f"if the link is saturated, set network.gateways.{link.region}.bandwidth to about 85% of its capacity"
            yield Problem(severe=False, text=f"the link to {link.region} loses {link.loss:.0%} of its packets", advice=advice)
        if link.up and not link.identity and link.region in gateway.router.transport.identities:
            advice = "upgrade that gateway, and give both ends an `identity` under one root; then remove the keys"
            yield Problem(severe=False, text=f"the link to {link.region} uses the shared keys instead of certificates", advice=advice)
    if gateway.streams.last_failure is not None and monotonic() - gateway.streams.last_failure[0] < RECENT_S:
        advice = "the log lists each one as `network_connection_failed`"
        yield Problem(severe=False, text=f"a connection failed in the last minute: {gateway.streams.last_failure[1]}", advice=advice)


def _export_problems(gateway: Gateway) -> Iterator[Problem]:
    """A tunnel's export is known only from the direct link to its region."""
    advice = "check the server and the export's `address`; this clears with the next connection that succeeds"
    for name, error in gateway.export_errors.items():
        yield Problem(severe=True, text=f"export {name} fails: {error}", advice=advice)
    for name, tunnel in gateway.config.tunnels.items():
        link, export = gateway.router.links[tunnel.region], tunnel.export or name
        exports = link.report.exports
        if link.quality is None or exports is None:
            continue
        if export not in exports:
            text = f"tunnel {name} leads to {export!r}, which {tunnel.region} does not export to this region"
            yield Problem(severe=True, text=text, advice=f"set the tunnel's `export` to one that it does: {', '.join(exports) or 'none'}")
        elif exports[export]:
            yield Problem(severe=True, text=f"tunnel {name} fails: the gateway of {tunnel.region} {exports[export]}", advice=advice)


STATUS: Final = {"network": GatewayStatus | None}
"""The types of the feature's fields in `GET /status`."""
