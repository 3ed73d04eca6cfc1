"""The service that a request is addressed to, and the one way to change it.

Splits, rollouts, plugins, mirrors, routing by model and fallback all call `Destination.move_to`,
and then `take_limits`. So a request gets the access rules, headers and limits of the service that
it reaches, and no credentials that were meant for another.
"""

from typing import Final

from agent.core.http.fields import Field
from agent.core.http.head import RequestHead
from agent.core.placement.slots import SLOTS
from agent.proxy import flags
from agent.proxy.datapath import DataPath, RoutePolicy
from agent.proxy.inference.core import credentials
from agent.proxy.inference.core.token_use import may_use_tokens
from agent.proxy.plugins.changes import Decision
from agent.proxy.plugins.host import RequiredPluginFault, Rewritten
from agent.proxy.routing.cluster import Cluster
from agent.proxy.routing.config import BY_SHARD
from agent.proxy.routing.endpoint import hash_of
from agent.proxy.routing.keys import hash_source
from agent.proxy.routing.ratelimit import Limiter
from agent.proxy.routing.table import Answer, RouteTarget
from agent.proxy.shards.shard_set import ShardUse
from agent.proxy.sink import Failure
from agent.proxy.telemetry.request_record import RequestRecord

_LOW_BITS: Final = 0xFFFFFFFF
"""Ring hashing uses the high bits. Sharing them would put a share's callers on few endpoints."""
_DRAWS_PER_SLOT: Final = (_LOW_BITS + 1) // SLOTS


def keyed_draw(split_on: str, head: RequestHead, shards: ShardUse | None, caller: bytes) -> int:
    """Return the number by which a split assigns every request with this key, or -1 without a key."""
    if split_on.startswith(BY_SHARD):
        slot = shards.slot(head, caller) if shards is not None else -1
        if slot >= 0:
            return slot * _DRAWS_PER_SLOT + _DRAWS_PER_SLOT // 2  # the shard map gives the canary the highest slots too
        split_on = split_on[len(BY_SHARD) :]
    value = hash_source(split_on, head, caller) if split_on else None
    return hash_of(value) & _LOW_BITS if value else -1


class Origin:
    """The facts of a request that no move changes. `caller` identifies the client for hashing."""

    def __init__(self, path: DataPath, decision: Decision, client: bytes, caller: bytes) -> None:
        self.path = path
        self.decision = decision
        """The request after the plugins have run for the service that the client addressed."""
        self.client = client
        self.caller = caller
        self.record: RequestRecord | None = None
        self.pinned_draw = -1
        """Keeps an authenticated connection on one side of every split."""
        self.is_copy = False


class Destination:
    """One service on a request's way, and the request as that service gets it."""

    def __init__(self, origin: Origin, policy: RoutePolicy) -> None:
        self.origin = origin
        self.policy = policy
        self.decision: Decision = origin.decision
        self.rewritten: tuple[bytes, bytes] | None = None
        """The upstream target and authority, if a move has changed them."""
        cluster = policy.cluster
        has_endpoints = bool(cluster.service.endpoints) or len(cluster.endpoints) > 0
        self.credentials_for: Cluster | None = cluster if has_endpoints else None
        """The service that the client's credentials are for. A router leaves that to the next."""
        self.is_model_call: bool = cluster.service.model_api is not None
        self.has_key = False
        """Whether a plugin gives this service a key that the previous one lacked."""
        self.drops_credentials = False
        self.keeps_unknown = False
        """Whether names that do not look like credentials survive `drops_credentials`."""
        self.keeps_general = True
        """Whether the headers that plugins set for every service survive `drops_credentials`."""
        self.refusal: Failure | None = None
        """Set if the service does not admit the request."""
        self.answer: Answer | None = None
        """The response that a plugin or route has given in place of that refusal."""

    def move_to(self, name: str, *, inherits: bool) -> Destination:
        """Return the request's destination at that service. Check its `refusal`.

        With `inherits`, the service serves the current route, whose rewrite, settings and header
        rules stay. Otherwise only its own routes apply, as if the client had addressed it.
        """
        path = self.origin.path
        if inherits and name == self.policy.cluster.name and not self.origin.is_copy:
            return self
        if inherits and name in path.clusters:
            return self._serve_route(name, self.policy.target)
        routes = path.table.services.get(name)
        if routes is None:  # a reload removed it
            missing = Destination(self.origin, self.policy)
            missing.credentials_for = self.credentials_for
            missing.refusal = Failure(503, flags.NO_ROUTE, f"the service {name!r} is no longer configured")
            return missing
        moved = Destination(self.origin, self.policy)
        moved._ask_plugins(name, moved.decision.head.target)
        route = routes.match(moved.decision.head) or routes.default
        moved.policy = path.policy_for(route, name)
        # A fallback starts from the client's request again, so the keys of the last attempt do not count.
        moved._enter(route, None if self.is_model_call else self.policy.target)
        serves_itself = name in route.destinations
        moved.credentials_for = self.credentials_for or (moved.policy.cluster if serves_itself else None)
        has_key = moved.has_key
        moved.check_rewrite()
        if moved.refusal is None:
            moved = moved.follow_split()
            has_key = has_key or moved.has_key
        cluster, target = moved.policy.cluster, moved.policy.target
        if self.is_model_call or cluster.service.model_api is not None:
            may_receive = credentials.may_receive_credentials(cluster, target, self.credentials_for, has_key=has_key)
            moved._address(self, moved.drops_credentials or not may_receive, self.credentials_for is None)
        else:
            sharing = credentials.sharing_of(
                self.policy.target, self.policy.cluster, target, cluster, self.credentials_for, has_key=has_key
            )
            moved._address(self, sharing.drops_client, sharing.keeps_unknown)
        # A general rule may hold the first provider's key, which must not follow a model or fallback.
        moved.keeps_general = self.origin.is_copy
        return moved

    def check_rewrite(self) -> None:
        """Let the plugins judge the path that the route's servers get. Check `refusal` afterwards."""
        plugins, route = self.origin.path.plugins, self.policy.target
        if not plugins.rewrite_hooks or self.refusal is not None:
            return
        head: RequestHead = self.decision.head
        target: bytes = head.target
        named_path = ""
        if route.rewrite is not None:
            target = route.rewrite.apply(target, head.authority)[0]
            named_path = route.rewrite.named_path(target)
        if target == self.decision.client_head.target:  # a plugin's copy can differ without a rewrite
            return
        rewritten = Rewritten(target, named_path, self._other_backends(target))
        try:
            self._take(plugins.rewrite(self.decision, route.service, rewritten, self.origin.record))
        except RequiredPluginFault as fault:
            self.refusal = Failure(500, flags.PLUGIN, str(fault))

    def _other_backends(self, target: bytes) -> tuple[str, ...]:
        """Return the route's destinations, unless one of them may also serve a client that sends this target itself."""
        route, services = self.policy.target, self.origin.path.table.services
        routes = services.get(route.service)
        if routes is None or route.split is None or self.decision.service:
            return ()
        head = self.decision.head.with_fields(self.decision.head.fields)
        head.target = target
        direct = routes.match(head)
        if direct is None or direct.direct is not None or direct.redirect is not None:
            return ()
        backends = [*route.destinations, *[mirror.service for mirror in route.mirrors]]
        guarded = [route.service, *direct.destinations]
        if any(name in guarded for name in backends) or not self._addresses(backends).isdisjoint(self._addresses(guarded)):
            return ()
        return tuple(backends)

    def _addresses(self, services: list[str]) -> set[str]:
        clusters = self.origin.path.clusters
        return {endpoint.address for name in services if name in clusters for endpoint in clusters[name].endpoints}

    def follow_split(self) -> Destination:
        """Return the destination that the current route's split assigns to the request."""
        target = self.policy.target
        if target.split is None:
            return self
        draw = self._split_draw(target.split_on)
        name = target.pick_service(draw)
        if target.shares:
            target = target.shares[target.split.index(draw)]
        if self.origin.record is not None:
            self.origin.record.note("split", name)
        if name == target.service and target is self.policy.target:
            return self
        return self._serve_route(name, target)

    def _split_draw(self, split_on: str) -> int:
        origin = self.origin
        if split_on:
            draw = keyed_draw(split_on, self.decision.unstripped(self.decision.head), self.policy.shards, origin.caller)
            if draw >= 0:
                return draw
        return origin.pinned_draw & _LOW_BITS if origin.pinned_draw >= 0 else origin.path.random_u32()

    def _serve_route(self, name: str, source: RouteTarget) -> Destination:
        path, head = self.origin.path, self.decision.head
        moved = Destination(self.origin, self.policy)
        moved.decision = self.decision
        if name != source.service:
            sent = head.target if source.rewrite is None else source.rewrite.apply(head.target, head.authority)[0]
            moved._ask_plugins(name, sent)
        route = path.table.destination(source, name, moved.decision.head)
        sharing = credentials.sharing_of(
            source, self.policy.cluster, route, path.clusters[name], self.credentials_for, has_key=moved.has_key
        )
        joined = path.joined_route(source, route, sharing, has_key=moved.has_key)
        moved.policy = path.policy_for(joined, name, joined if route is source else route)
        if route is not source:
            moved._enter(route, source)
        moved._address(self, sharing.drops_client, sharing.keeps_unknown)
        return moved

    def _ask_plugins(self, name: str, target: bytes) -> None:
        before = self.decision
        try:
            self._take(self.origin.path.plugins.reroute(before, name, target, self.origin.record))
        except RequiredPluginFault as fault:
            self.refusal = Failure(500, flags.PLUGIN, str(fault))
            return
        self.has_key = self.decision.has_new_key(before)

    def _take(self, decision: Decision) -> None:
        """Adopt the plugins' new decision, including any refusal."""
        self.decision = decision
        answer = decision.answer
        if answer is not None:
            self.answer = answer
            self.refusal = Failure(answer[0], flags.PLUGIN, decision.reason)

    def _enter(self, route: RouteTarget, source: RouteTarget | None) -> None:
        """Apply the refusal of the new service's own route, and keep earlier plugins' changes off its keys."""
        if route.denies() and self.refusal is None:
            self.answer = route.direct
            self.refusal = Failure(403, flags.DENIED, f"the route {route.route} refuses the request")
        if self.decision.is_edited:
            keys = credentials.secret_names(route)
            has_other_keys = bool(keys) if source is None else credentials.sets_other_keys(route, source)
            if has_other_keys or self.has_key:
                self.decision = self.decision.with_only_keys(keys)

    def _address(self, previous: Destination, drops_credentials: bool, keeps_unknown: bool) -> None:
        """Complete a move with the credentials and the target that the new service gets."""
        self.is_model_call = previous.is_model_call or self.policy.cluster.service.model_api is not None
        self.credentials_for = previous.credentials_for or self.policy.cluster
        self.drops_credentials = drops_credentials
        self.keeps_unknown = keeps_unknown
        head, rewrite = self.decision.head, self.policy.target.rewrite
        target = head.target
        if self.drops_credentials:
            target = credentials.target_without_credentials(target, self.keeps_unknown)
            self.rewritten = (target, head.authority)
        if rewrite is not None:
            self.rewritten = rewrite.apply(target, head.authority)

    def sent_head(self, head: RequestHead) -> RequestHead:
        """Return the head without what this service must not get. Limits and the cache see it whole."""
        withheld = self.decision.withheld
        if withheld:
            head = head.with_fields([field for field in head.fields if field.name not in withheld])
        if not self.drops_credentials:
            return head
        return head.with_fields(credentials.fields_without_credentials(head.fields, self.keeps_unknown))

    def plugin_fields(self) -> list[Field]:
        """Return the headers that plugins have set, and that this service may get."""
        decision = self.decision
        if not self.drops_credentials:
            return decision.fields
        earlier = [field for field in decision.fields if field.name not in decision.set_for_service]
        own = [field for field in decision.fields if field.name in decision.set_for_service]
        kept = credentials.fields_without_credentials(earlier, self.keeps_unknown)
        if self.keeps_general and decision.general:
            dropped = {field.name for field in earlier} - {field.name for field in kept}
            dropped -= credentials.secret_names(self.policy.target)  # never replace this provider's key
            kept += [field for name, field in decision.general.items() if name in dropped]
        return kept + own


def take_limits(limits: list[Limiter], head: RequestHead, client: bytes, now: float, record: RequestRecord | None) -> Failure | None:
    """Count a request against all rate limits or none, and return the refusal of the first that is exceeded."""
    taken: list[tuple[Limiter, bytes]] = []
    for limiter in limits:
        if limiter.counts_tokens and not may_use_tokens(head):
            continue
        key = limiter.key_of(head, client)
        wait_s = limiter.take(key, now)
        if record is not None:
            record.note("rate limit", limiter.text, wait_s <= 0.0, limiter.level(key))
        if wait_s > 0.0:
            for earlier, earlier_key in taken:  # otherwise one limited user could use up a limit that all share
                earlier.charge(earlier_key, -1, now)
            return Failure(429, flags.RATE_LIMITED, f"rate limit of {limiter.text} is exceeded", wait_s)
        taken.append((limiter, key))
    return None
