"""The webhook's HTTPS server, which reloads its certificate when it changes."""

import asyncio
import re
import ssl
from collections.abc import Callable, Sequence
from functools import partial
from time import monotonic
from typing import Any, Final

from aiohttp import web
from cryptography import x509
from msgspec import structs

from agent.fleet.injector.cluster_state import ClusterState
from agent.fleet.injector.config import InjectorConfig
from agent.fleet.injector.discovery.server import DiscoveryServer
from agent.fleet.injector.inherited_proxy import keep_inherited_proxy
from agent.fleet.injector.issuer import Issuer
from agent.fleet.injector.pod import Injected, inject
from agent.fleet.injector.policy import Namespace, for_namespace, has_fleet_keys
from agent.fleet.injector.review import BadReview, answer, answer_namespace, answer_service
from agent.fleet.injector.review_limits import REVIEW_BYTES_MAX, limit_reviews
from agent.fleet.kubernetes.client import Kubernetes, KubernetesError
from agent.runtime.bodies import read_json
from agent.runtime.log import Logger
from agent.runtime.runner import listen, make_runner
from agent.runtime.tls.cert_reload import ReloadingFiles
from agent.runtime.trust import load_certificate, server_context

SYNC_WAIT_S: Final = 60.0
"""How long readiness waits for discovery. After that, injection matters more."""
UID_RANGE: Final = "openshift.io/sa.scc.uid-range"


def last_uid(uid_range: str) -> int | None:
    """Of `FIRST/SIZE` or `FIRST-LAST`. Applications get the first, and the agent must differ, so a range of one UID gives None."""
    found = re.fullmatch(r"([0-9]{1,10})([/-])([0-9]{1,10})", uid_range)
    if found is None:
        return None
    first, number = int(found[1]), int(found[3])
    last = first + number - 1 if found[2] == "/" else number
    return last if first < last < 2**31 else None


async def agent_uid(api: Kubernetes, namespace: str) -> int | None:
    """Choose the agent's UID on OpenShift, whose default policy admits only UIDs from the namespace's own range.

    None if the namespace has no usable range. Raises KubernetesError.
    """
    found = await api.ask("GET", f"/api/v1/namespaces/{namespace}")
    return last_uid((found["metadata"].get("annotations") or {}).get(UID_RANGE, ""))


def _namespace(review: Any) -> str:
    """The namespace of a review's pod. Empty unless it is a valid name, which is safe in an API path."""
    request = review.get("request") if isinstance(review, dict) else None
    namespace = str(request.get("namespace") or "") if isinstance(request, dict) else ""
    return namespace if re.fullmatch("[a-z0-9-]+", namespace) else ""


async def _validate(decide: Callable[[Any], dict[str, Any]], request: web.Request) -> web.Response:
    try:
        return web.json_response(decide(await read_json(request)))
    except (BadReview, ValueError) as error:
        return web.json_response({"error": str(error)[:500]}, status=400)


class WebhookStats:
    """The state that the injector's metrics report."""

    def __init__(self) -> None:
        self.reviews = dict.fromkeys(("injected", "left", "refused", "admitted", "bad"), 0)
        self.certificate: Certificate | None = None
        self.issuer: Issuer | None = None
        self.discovery: DiscoveryServer | None = None


class Certificate(ReloadingFiles):
    """A server certificate and key. Raises OSError if they cannot be read."""

    def __init__(self, certificate: str, key: str) -> None:
        self._files = (certificate, key)
        self.context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        self.context.minimum_version = ssl.TLSVersion.TLSv1_2
        self.expires = 0.0
        """Unix time."""
        super().__init__(*self._files)

    def read(self) -> None:
        server_context(*self._files)  # a half-updated pair must not break the live context
        load_certificate(self.context, *self._files)
        with open(self._files[0], "rb") as file:
            self.expires = x509.load_pem_x509_certificate(file.read()).not_valid_after_utc.timestamp()


class Webhook:
    """Serves admission reviews of pods at ``/inject``, of Namespaces at ``/namespace``, and of Services at ``/service``.

    `agent_configs` holds the configurations for agents with and without the default Secret. `render` returns the metrics text and its
    content type.
    """

    def __init__(
        self,
        config: InjectorConfig,
        agent_configs: tuple[str, str],
        log: Logger,
        render: Callable[[WebhookStats], tuple[bytes, str]],
        ports: Sequence[int],
    ) -> None:
        self._ports = ports
        self._config = self._latest = config
        self._agent_configs = agent_configs
        self._log = log
        self._render = render
        self._runner: web.AppRunner | None = None
        self._watching: asyncio.Task[None] | None = None
        self.stats = WebhookStats()
        self.address = ""
        self._ready_by = monotonic() + SYNC_WAIT_S
        self.cluster: ClusterState | None = None
        self.openshift: Kubernetes | None = None
        """If set, agents take their UID from their namespace's range."""

    def update_fleet(self, config: InjectorConfig, agent_configs: tuple[str, str]) -> None:
        """Take the part of a newer configuration that depends on neither the image nor this process's listeners."""
        defaults = config.defaults
        # Without an issuer, pods that need mTLS are refused until a new replica takes over. `admit` would leave them without a sidecar.
        if self._config.issuer is None and self._config.on_problem == "admit" and defaults.mtls != "strict":
            defaults = structs.replace(defaults, mtls="disabled")
        self._config = structs.replace(
            self._config, defaults=defaults, enforce=config.enforce, secret_namespaces=config.secret_namespaces, region=config.region
        )
        self._latest = config
        self._agent_configs = agent_configs

    def latest(self, namespace: str) -> tuple[InjectorConfig, str]:
        """What new pods of the namespace get once every replica runs the newest configuration."""
        return for_namespace(self._latest, self._agent_configs, namespace)

    async def start(self) -> None:
        """Raises OSError if it cannot read the certificate or listen."""
        certificate = self.stats.certificate = Certificate(self._config.certificate, self._config.key)
        app = web.Application(client_max_size=REVIEW_BYTES_MAX, middlewares=[web.middleware(partial(limit_reviews, self.stats.reviews))])
        app.router.add_post("/inject", self._inject)
        app.router.add_post("/namespace", partial(_validate, lambda review: answer_namespace(review, self._latest)))
        app.router.add_post("/service", partial(_validate, answer_service))
        app.router.add_get("/healthz", self._healthz)
        app.router.add_get("/readyz", self._readyz)
        app.router.add_get("/metrics", self._metrics)
        self._runner = make_runner(app, handle_signals=False)
        await self._runner.setup()
        self.address = await listen(self._runner, self._config.listen, certificate.context)
        self._watching = asyncio.get_running_loop().create_task(certificate.watch(self._log))

    async def stop(self) -> None:
        """Stop after completing in-flight requests."""
        if self._watching is not None:
            self._watching.cancel()
        if self._runner is not None:
            await self._runner.cleanup()

    async def _inject(self, request: web.Request) -> web.Response:
        try:
            review = await read_json(request)
            name = _namespace(review)
            namespace = await self.cluster.read_namespace(name) if self.cluster is not None and name else Namespace(name)
            user = await agent_uid(self.openshift, name) if self.openshift is not None and name else None
            reply, outcome = answer(
                review, lambda pod, _: self._inject_into(pod, namespace, user), refuses=self._config.on_problem == "refuse"
            )
        except KubernetesError as error:
            return web.json_response({"error": str(error)}, status=503)
        except (BadReview, ValueError) as error:
            self.stats.reviews["bad"] += 1
            return web.json_response({"error": str(error)[:500]}, status=400)
        self.stats.reviews[outcome] += 1
        admission: dict[str, Any] = review["request"]
        self._log.info("reviewed", outcome=outcome, namespace=admission.get("namespace"), name=admission.get("name"), uid=admission["uid"])
        return web.json_response(reply)

    def _inject_into(self, pod: Any, namespace: Namespace, user: int | None) -> Injected:
        if self.stats.issuer is not None and self._config.issuer is not None:
            issuer = structs.replace(self._config.issuer, trust_bundle=self.stats.issuer.authority.bundle())
            self._config = structs.replace(self._config, issuer=issuer)
        config, agent_config = for_namespace(self._config, self._agent_configs, namespace.name)
        if user is not None:
            config = structs.replace(config, user=user)
        limits = self.cluster.limits(namespace.name) if self.cluster is not None else ()
        found = inject(pod, config, agent_config, limits, self._ports, namespace)
        keep_inherited_proxy(pod, found.pod)
        if not found.reason and self.stats.discovery is not None:
            self.stats.discovery.tell_shards(namespace.name, found.pod)
        if found.reason or has_fleet_keys(config, namespace.name):
            return found
        warning = f"pilotfish: the agent will not join the fleet: namespace {namespace.name[:63]} does not have its keys (fleet.namespaces)"
        return structs.replace(found, warnings=(*found.warnings, warning))

    async def _healthz(self, request: web.Request) -> web.Response:
        return web.json_response({"status": "ok"})

    async def _readyz(self, request: web.Request) -> web.Response:
        discovery = self.stats.discovery
        if discovery is not None and not discovery.current and monotonic() < self._ready_by:
            return web.json_response({"status": "synchronizing"}, status=503)
        return await self._healthz(request)

    async def _metrics(self, request: web.Request) -> web.Response:
        body, kind = self._render(self.stats)
        return web.Response(body=body, headers={"Content-Type": kind})
