"""Applies scaling decisions through Kubernetes or a webhook, and runs the HPA and KEDA servers on every replica."""

import asyncio
import uuid
from collections.abc import Callable, Coroutine
from functools import partial
from typing import Any, Final

from agent.core.host_port import host_of, join_address
from agent.fleet.coordinator.config import CoordinatorTls
from agent.fleet.coordinator.part import Context
from agent.fleet.coordinator.scaling.autoscaler import UNKNOWN, Autoscaler
from agent.fleet.coordinator.scaling.config import CoordinatorScaling, ExternalMetrics, KedaScaler
from agent.fleet.coordinator.scaling.core.engine import Decision
from agent.fleet.coordinator.scaling.core.targets import round_up
from agent.fleet.coordinator.scaling.external import application
from agent.fleet.coordinator.scaling.kubernetes import ScaleClient, replicas_of
from agent.fleet.coordinator.scaling.status_cache import StatusCache
from agent.fleet.coordinator.scaling.webhook import deliver
from agent.fleet.coordinator.tls import ApiTls
from agent.runtime.runner import listen, make_runner

AGAIN_S: Final = 5.0


class Actuator:
    """Applies decisions on the leader. Methods raise KubernetesError and WebhookError."""

    def __init__(self, config: CoordinatorScaling) -> None:
        self._config = config
        self._scales = ScaleClient(config.kubernetes)

    async def close(self) -> None:
        await self._scales.close()

    async def current(self, autoscaler: Autoscaler) -> tuple[int, float, dict[str, dict[str, Any]]] | None:
        """Return the desired capacity, the mean capacity per replica and the `Scale` objects.

        Capacity is in replicas of the first pool. None if the policy does not use Kubernetes.
        """
        scaled = autoscaler.policy.kubernetes
        if scaled is None:
            return None
        found = await self._scales.read(scaled)
        capacity = {scaled.name: 1.0}
        for index, pool in enumerate(autoscaler.policy.pools):
            capacity[scaled.pools[pool.name] if index else scaled.name] = pool.capacity
        current = round_up(sum(replicas_of(scale) * capacity[name] for name, scale in found.items()))
        count = sum(map(replicas_of, found.values()))
        return current, current / count if count else 1.0, found

    async def apply(self, autoscaler: Autoscaler, decision: Decision, scales: dict[str, dict[str, Any]], wall: float) -> bool:
        """Apply a decision. Return False if it is already applied, or if rounding to larger pool replicas leaves nothing to change."""
        policy, scaled = autoscaler.policy, autoscaler.policy.kubernetes
        changed: dict[str, int] | None = None
        if scaled is not None:
            wanted = {scaled.name: decision.replicas}
            if decision.mix is not None:
                names = [scaled.name, *(scaled.pools[pool.name] for pool in policy.pools[1:])]
                wanted = {name: decision.mix.replicas[pool.name] for name, pool in zip(names, policy.pools, strict=True)}
            if decision.replicas == decision.before:
                wanted = {}
            changed = {name: count for name, count in wanted.items() if replicas_of(scales[name]) != count}
            for name, count in changed.items():
                await self._scales.write(scaled, scales[name], count)
        notify = bool(policy.webhook) and autoscaler.should_notify(decision, None if changed is None else bool(changed))
        if notify:
            document = {
                "type": "scaling.decided",
                "service": autoscaler.name,
                "before": decision.before,
                "replicas": decision.replicas,
                "pools": decision.mix.replicas if decision.mix is not None else {},
                "reasons": list(decision.reasons),
            }
            autoscaler.pending_replicas = UNKNOWN
            await deliver(policy.webhook, self._config.webhook_secret_file, f"msg_{uuid.uuid4().hex}", wall, document)
            autoscaler.pending_replicas = decision.replicas
        return notify or bool(changed)


class ScalerServers:
    """The configured HPA and KEDA servers, run on every replica."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self._config = context.config.scaling
        self._status_cache = StatusCache(context.store, context.now, context.wall)

    async def serve(self) -> None:
        """Serve until cancelled."""
        async with asyncio.TaskGroup() as group:
            if self._config.external_metrics is not None:
                group.create_task(self._keep("external_metrics", partial(self._external, self._config.external_metrics)))
            if self._config.keda is not None:
                group.create_task(self._keep("keda", partial(self._keda, self._config.keda)))

    async def _keep(self, name: str, serve: Callable[[], Coroutine[Any, Any, None]]) -> None:
        """Run a server, retrying if it cannot listen, without affecting the others."""
        while True:
            try:
                await serve()
            except (OSError, ImportError) as error:
                self._context.log.warning("scaling_not_served", what=name, text=str(error))
            await asyncio.sleep(AGAIN_S)

    async def _external(self, config: ExternalMetrics) -> None:
        tls = ApiTls(CoordinatorTls(certificate=config.tls.certificate, key=config.tls.key, authorities=config.tls.authorities))
        app = application(self._status_cache, config)
        runner = make_runner(app, shutdown_timeout=1.0)
        await runner.setup()
        try:
            self._listening("external_metrics", await listen(runner, config.listen, tls.listener))
            await tls.watch(self._context.log)
        finally:
            await runner.cleanup()

    async def _keda(self, config: KedaScaler) -> None:
        from agent.fleet.coordinator.scaling import keda

        host = host_of(config.listen)
        await keda.serve(config, self._status_cache, lambda port: self._listening("keda", join_address(host, port)))

    def _listening(self, name: str, address: str) -> None:
        self._context.log.info("scaling_served", what=name, address=address)
