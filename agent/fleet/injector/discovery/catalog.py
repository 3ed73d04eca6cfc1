"""Indexes the cluster's objects and resolves destinations against them. Does no I/O."""

from collections.abc import Callable, Iterable, Mapping
from typing import Final

from msgspec.structs import replace

from agent.fleet.discovery.messages import POD, Backend, Declaration, DeclaredShards, Membership, Resolution, ServiceInfo
from agent.fleet.injector.constants import CANARY, INGRESS_PORT, OWN_PORTS, PREFIX
from agent.fleet.injector.discovery.declared import Declared, declared_by
from agent.fleet.injector.discovery.http_routes import INVALID_BACKEND, ServicePort, Translation, for_previous_release, merge_routes
from agent.fleet.injector.discovery.objects import EndpointSlice, HttpRoute, Node, Pod, Port, Service
from agent.fleet.kubernetes.reflector import Key, Resource
from agent.fleet.ports import in_ranges

_PLAINTEXT_PORTS: Final = OWN_PORTS - {INGRESS_PORT}

Term = Key | str
"""What objects are indexed by: a Service's key, an IP address, or an external ``HOST:PORT``, with an empty host for a node port.
``pod NAMESPACE/NAME`` finds the slices that list a pod, and ``canary NAMESPACE/NAME`` the Services that name this one as their canary.
``sharded NAMESPACE`` finds those that declare shards, or may have, and ``annotated NAMESPACE`` those with any annotation."""


class Index[R: Resource]:
    """Objects by term. Lookups are recorded in `reads`, and the terms of changed objects go to `on_change`."""

    def __init__(self, terms: Callable[[R], Iterable[Term]], reads: set[Term], on_change: Callable[[Term], None]) -> None:
        self._terms = terms
        self._reads = reads
        self._on_change = on_change
        self._items: dict[Term, dict[Key, R]] = {}

    def update(self, old: R | None, new: R | None) -> None:
        if old is not None:
            for term in set(self._terms(old)):
                del self._items[term][old.key]
                if not self._items[term]:
                    del self._items[term]
                self._on_change(term)
        if new is not None:
            for term in self._terms(new):
                self._items.setdefault(term, {})[new.key] = new
                self._on_change(term)

    def all(self, term: Term) -> list[R]:
        """Oldest first."""
        self._reads.add(term)
        return sorted(self._items.get(term, {}).values(), key=lambda item: (item.metadata.creation_timestamp or "", item.key))

    def newest(self, term: Term) -> R | None:
        return next(reversed(self.all(term)), None)


class Catalog:
    def __init__(self, cluster_domain: str, on_change: Callable[[Term], None]) -> None:
        self._domain = cluster_domain
        self._reads: set[Term] = set()
        self.services = Index[Service](_service_terms, self._reads, on_change)
        self.declared = Index[Declared](_declared_terms, self._reads, on_change)
        self.nodes = Index[Node](lambda node: [one.address for one in node.status.addresses], self._reads, on_change)
        self.slices = Index(_slice_terms, self._reads, on_change)
        self.pods = Index(_live_addresses, self._reads, on_change)
        self.routes = Index(_parents, self._reads, on_change)
        self.grpc_routes = Index(_parents, self._reads, on_change)

    def update_service(self, old: Service | None, new: Service | None, recorded: Mapping[str, str] | None = None) -> None:
        """`recorded` holds the annotations that were accepted before this process saw the Service, or is None if they are unknown."""
        self.services.update(old, new)
        before = self.declared.newest(old.key) if old is not None else None
        self.declared.update(before, _next_declared(new, before, recorded) if new is not None else None)

    def problems(self, service: Service) -> list[str]:
        """The mistakes in a Service's annotations."""
        declared = self.declared.newest(service.key)
        if declared is None:
            return []
        if not declared.declaration.canary:
            return declared.problems
        canary = self.services.newest((service.metadata.namespace, declared.canary))
        if canary is None:
            return [*declared.problems, f"annotation {CANARY}: found no Service {declared.canary}; nothing changes until it exists"]
        moved = _canary_ports(service, canary, is_sharded=declared.shards is not None)
        ports = [port for port in service.spec.ports if port.protocol == "TCP" and port.port not in moved]
        lacking = [port.port for port in ports if port.carries_requests and not _counterpart(port, canary)]
        causes = [f"Service {declared.canary} has no port {number}, so that port is neither moved nor judged" for number in lacking]
        return [*declared.problems, *(f"annotation {CANARY}: {cause}" for cause in causes)]

    def is_discoverable(self, service: Service) -> bool:
        declared = self.declared.newest(service.key)
        return declared is None or declared.is_discoverable

    def resolve(self, namespace: str, host: str, port: int) -> tuple[Resolution, set[Term]]:
        """What a destination means to a caller in `namespace`, and the terms whose change could alter that."""
        self._reads.clear()
        return self._resolve(namespace, host, port), set(self._reads)

    def sharded_memberships(self, namespace: str, labels: Mapping[str, str]) -> tuple[Membership, ...]:
        """For a pod that does not exist yet: the sharded Services, and their canaries, that will select it."""
        keys = {key for one in self.declared.all(f"sharded {namespace}") for key in (one.key, (namespace, one.canary))}
        services = filter(None, map(self.services.newest, keys))
        return self._memberships_in({one.key for one in services if one.spec.selector and one.spec.selector.items() <= labels.items()})

    def translate(self, route: HttpRoute, port: int = 80) -> Translation:
        return Translation(route, lambda backend: self._find_port(backend) is not None, port)

    def _resolve(self, namespace: str, host: str, number: int) -> Resolution:
        if host.startswith(POD):
            return Resolution(host, number, memberships=self._memberships(namespace, host.removeprefix(POD)))
        service = self.services.newest(host) or self._by_name(namespace, host)
        port = service.port(number) if service is not None else None
        if service is None or port is None:
            return Resolution(host, number, identity=self._identity(host, number) or self._external_identity(host, number))
        info = self._describe(service, port)
        assert info.cluster_ip is not None
        if not self.is_discoverable(service):
            return Resolution(host, number, identity=info.cluster_ip.identity)
        translations = self._attached_routes(service, port, namespace) or self._attached_routes(service, port, service.metadata.namespace)
        backends = sorted({backend for translation in translations for backend in translation.backends})
        services = {str(backend): self._describe(*found) for backend in backends if (found := self._find_port(backend))}
        if any(translation.unresolved for translation in translations):
            services[INVALID_BACKEND] = ServiceInfo({}, [])
        routes = merge_routes(translations)
        info.config["routes"] = for_previous_release(routes)
        if routes != info.config["routes"]:
            info.newer_config = {"routes": routes}
        name = str(ServicePort(*service.key, number))
        return Resolution(host, number, name, info.cluster_ip.identity, {**services, name: info})

    def _memberships(self, namespace: str, pod: str) -> tuple[Membership, ...]:
        """A pod's Services list it from the moment that it has an address, so before it is ready."""
        return self._memberships_in({owning_service(item) for item in self.slices.all(f"pod {namespace}/{pod}")})

    def _memberships_in(self, keys: set[Key]) -> tuple[Membership, ...]:
        return tuple(
            Membership(
                service=service.qualified_name,
                shards=self._shards(service),
                are_shards_unknown=any(one.are_shards_unknown for one in (declared, *self._stable_versions(service))),
                declaration=self._declaration(declared),
            )
            for key in sorted(keys)
            if (service := self.services.newest(key)) is not None and (declared := self.declared.newest(key)) is not None
        )

    def _stable_versions(self, service: Service) -> list[Declared]:
        return self.declared.all(f"canary {service.metadata.namespace}/{service.metadata.name}")

    def _shards(self, service: Service) -> DeclaredShards | None:
        """A canary has those of the Service that names it."""
        for stable in self._stable_versions(service):
            if stable.shards is not None:
                return replace(stable.shards, canary=service.qualified_name, port=_matching_port(service, stable.shards.port))
        declared = self.declared.newest(service.key)
        return declared.shards if declared is not None else None

    def _declaration(self, declared: Declared) -> Declaration:
        """Give the canary the name that callers know it by."""
        declaration = declared.declaration
        if not declaration.canary:
            return declaration
        canary = self.services.newest((declared.metadata.namespace, declaration.canary))
        stable = self.services.newest(declared.key)
        if canary is None or stable is None:
            return replace(declaration, canary=None)
        ports = _canary_ports(stable, canary, is_sharded=declared.shards is not None)
        port = declaration.port if declaration.port in ports else next(iter(ports))
        return replace(declaration, port=port, canary=f"{canary.qualified_name}:{ports.pop(port)}", other_ports=ports)

    def _external_identity(self, host: str, number: int) -> str:
        """The identity behind a load balancer's address, an external IP or a node port."""
        service, port = self.services.newest(f"{host}:{number}"), None
        if service is not None:
            port = service.port(number)
        elif self.nodes.newest(host) is not None and (service := self.services.newest(f":{number}")):
            port = next((one for one in service.spec.ports if one.node_port == number and one.protocol == "TCP"), None)
        return self._service_identity(service, port) if service is not None and port is not None else ""

    def _service_identity(self, service: Service, port: Port) -> str:
        """Without a serving endpoint, the unready ones count: kube-proxy may see one become ready before we do."""
        endpoints = self._endpoints(service, port) or self._endpoints(service, port, unready=True)
        return _common_identity({endpoint.identity for endpoint in endpoints})

    def _by_name(self, namespace: str, host: str) -> Service | None:
        """Follows the DNS search path of a pod."""
        name, *rest = host.split(".", 2)
        if rest[1:] and rest[1] not in ("svc", f"svc.{self._domain}", f"svc.{self._domain}."):
            return None
        return self.services.newest((rest[0] if rest else namespace, name))

    def _find_port(self, backend: ServicePort) -> tuple[Service, Port] | None:
        service = self.services.newest((backend.namespace, backend.name))
        return (service, port) if service is not None and (port := service.port(backend.port)) else None

    def _attached_routes(self, service: Service, port: Port, namespace: str) -> list[Translation]:
        """GRPCRoutes take precedence over HTTPRoutes on the same port."""
        return self.attached(self.grpc_routes, service, port, namespace) or self.attached(self.routes, service, port, namespace)

    def attached(self, index: Index[HttpRoute], service: Service, port: Port, namespace: str) -> list[Translation]:
        """A namespace's routes for this port that have a usable rule."""
        translations = [
            self.translate(route, port.port)
            for route in index.all(service.key)
            if route.metadata.namespace == namespace
            and any(key == service.key and ref.selects(port) for key, ref in route.service_parents())
        ]
        return [translation for translation in translations if translation.routes]

    def _describe(self, service: Service, port: Port) -> ServiceInfo:
        declared = self.declared.newest(service.key)
        config = dict(declared.policy) if declared is not None else {}
        if not port.carries_requests:
            config["protocol"] = "tcp"
        endpoints = self._endpoints(service, port)
        cluster_ip = Backend(service.addresses[0], port.port, identity=self._service_identity(service, port))
        kube_proxy_decides = service.spec.session_affinity != "None" or service.spec.internal_traffic_policy != "Cluster"
        if kube_proxy_decides or not self.is_discoverable(service):
            endpoints = []
        # Another port may lead to another of the application's. If it does not, the pod that gets a request forwards it.
        is_sharded = (port.targets_agent or len(service.spec.ports) == 1) and config.get("protocol") != "tcp"
        return ServiceInfo(config, endpoints, cluster_ip, self._shards(service) if is_sharded else None)

    def _endpoints(self, service: Service, port: Port, unready: bool = False) -> list[Backend]:
        """Like kube-proxy: the ready endpoints, or else those that still serve while terminating."""
        family = "IPv6" if ":" in service.addresses[0] else "IPv4"
        ready: dict[tuple[str, int], str] = {}
        terminating: dict[tuple[str, int], str] = {}
        for item in self.slices.all(service.key):
            target = next((one.port for one in item.ports or () if one.name == port.name and one.protocol == "TCP"), 0)
            if not target or item.address_type != family:
                continue
            for endpoint in item.endpoints or ():
                if unready or endpoint.conditions.ready is not False:
                    ready[endpoint.addresses[0], target] = endpoint.zone
                elif endpoint.conditions.terminating and endpoint.conditions.serving is not False:
                    terminating[endpoint.addresses[0], target] = endpoint.zone
        return [Backend(*address, zone, self._identity(*address)) for address, zone in sorted((ready or terminating).items())]

    def _identity(self, address: str, port: int) -> str:
        pod = self.pods.newest(address)
        if pod is None or port in _PLAINTEXT_PORTS or _is_excluded(pod, port):
            return ""
        return f"/ns/{pod.metadata.namespace}/sa/{pod.spec.service_account_name}"


def _next_declared(service: Service, before: Declared | None, recorded: Mapping[str, str] | None) -> Declared:
    if before is not None and before.metadata.uid == service.metadata.uid:
        return declared_by(service, before.accepted, were_shards_unknown=before.are_shards_unknown)
    try:
        return declared_by(service, recorded)
    except ValueError:  # another release, or a person, has written the record
        return declared_by(service, None)


def _service_terms(service: Service) -> list[Term]:
    ports = [port for port in service.spec.ports if port.protocol == "TCP" and service.addresses]
    external = [f"{address}:{port.port}" for address in service.external_addresses for port in ports]
    return [service.key, *service.addresses, *external, *(f":{port.node_port}" for port in ports if port.node_port)]


def _parents(route: HttpRoute) -> list[Term]:
    return [key for key, _ in route.service_parents()]


def _declared_terms(declared: Declared) -> list[Term]:
    namespace = declared.metadata.namespace
    terms: list[Term] = [declared.key]
    if declared.accepted or declared.problems:
        terms.append(f"annotated {namespace}")
    if declared.canary:
        terms.append(f"canary {namespace}/{declared.canary}")
    if declared.shards is not None or declared.are_shards_unknown:
        terms.append(f"sharded {namespace}")
    return terms


def _canary_ports(stable: Service, canary: Service, *, is_sharded: bool) -> dict[int, int]:
    """The canary's port for each that a rollout shifts. Those that lead to a sharded application move with its main port's slices."""
    main = stable.main_port
    shifted = [port for port in stable.spec.ports if port.carries_requests]
    if is_sharded:
        targets = [port.target_port or port.port for port in stable.spec.ports if port.port == main]
        shifted = [port for port in shifted if not port.targets_agent and (port.target_port or port.port) not in targets]
    ports = {port.port: number for port in shifted if (number := _counterpart(port, canary))}
    return {**ports, main: _matching_port(canary, main)} if is_sharded or not ports else ports


def _counterpart(port: Port, canary: Service) -> int:
    """The canary's port with the same number, or else the same name, or else 0."""
    candidates = [one for one in canary.spec.ports if one.protocol == "TCP"]
    same = [one for one in candidates if one.port == port.port] or [one for one in candidates if one.name == port.name != ""]
    return same[0].port if same else 0


def _matching_port(canary: Service, number: int) -> int:
    return number if canary.port(number) is not None else canary.main_port


def owning_service(item: EndpointSlice) -> Key:
    return item.metadata.namespace, item.metadata.labels.get("kubernetes.io/service-name", "")


def _slice_terms(item: EndpointSlice) -> list[Term]:
    pods = (endpoint.target_ref.name for endpoint in item.endpoints or () if endpoint.target_ref.name)
    return [owning_service(item), *(f"pod {item.metadata.namespace}/{name}" for name in pods)]


def _live_addresses(pod: Pod) -> list[Term]:
    """A finished pod still lists its address, which may belong to another pod by now."""
    return [] if pod.status.phase in ("Succeeded", "Failed") else [address.ip for address in pod.status.addresses]


def _is_excluded(pod: Pod, port: int) -> bool:
    entries = pod.metadata.annotations.get(PREFIX + "exclude-inbound-ports", "").split(",")
    try:
        return in_ranges(port, filter(str.strip, entries))
    except ValueError:  # edited after admission
        return False


def _common_identity(identities: set[str]) -> str:
    """An identity that every backend of a ClusterIP satisfies."""
    if not identities or "" in identities:
        return ""
    if len(identities) == 1:
        return min(identities)
    namespaces = {identity.partition("/sa/")[0] for identity in identities}
    return f"{min(namespaces)}/*" if len(namespaces) == 1 else "/ns/*"
