"""Evaluates every scaling policy each interval, applies the decisions where allowed, and stores them."""

import asyncio
from collections.abc import Iterable
from contextlib import suppress
from math import isclose
from typing import Any, Final

import msgspec

from agent.core.models.lifecycle import Lifecycle
from agent.core.text import plural
from agent.fleet.control.core import topics
from agent.fleet.control.core.health import Finding
from agent.fleet.coordinator.audit import AuditEvent
from agent.fleet.coordinator.part import Context, Part
from agent.fleet.coordinator.rollouts.model import ROLLOUTS, Rollout
from agent.fleet.coordinator.scaling.autoscaler import NO_FLOOR, Autoscaler
from agent.fleet.coordinator.scaling.core.engine import Decision
from agent.fleet.coordinator.scaling.core.learned_forecast import MODEL_PREFIX
from agent.fleet.coordinator.scaling.declared import ACTOR, DECLARED, declared_policies, overriding
from agent.fleet.coordinator.scaling.kubernetes import selector_of
from agent.fleet.coordinator.scaling.observations import Observations, Scope, without_port
from agent.fleet.coordinator.scaling.outputs import Actuator, ScalerServers
from agent.fleet.coordinator.scaling.pod_metrics import PodMetrics
from agent.fleet.coordinator.scaling.policy import ScalingDecision, ScalingPolicy, ScalingStatus, read_stored_policy
from agent.fleet.coordinator.scaling.rollouts import ReplicaFloor, floors
from agent.fleet.coordinator.scaling.status_cache import HEARTBEAT, STANDINGS
from agent.fleet.coordinator.scaling.webhook import WebhookError
from agent.fleet.coordinator.store.interfaces import OutcomeUnknown, Store, StoreError, StoreUnavailable, Term, TermOver, read_values
from agent.fleet.kubernetes.client import KubernetesError

POLICIES: Final = "policies/scaling/"
LOADS: Final = "scaling/loads/"
SERVICES_MAX: Final = 256
UNDECIDED: Final = ScalingStatus(at=0, current=0, replicas=0)
AT_ONCE: Final = 16
"""Maximum concurrent reads from Kubernetes."""
GATHER_S: Final = 8.0
"""How long a new leader waits for agent reports before deciding."""
PODS_WAIT_S: Final = 2.0
STORE_MINUTES: Final = 5
"""How often load history is stored. Each hour has one key."""
KEPT_HOURS: Final = 8 * 24
"""Retention of load history."""
AT_A_TIME: Final = 96
"""Hours of history deleted per commit."""
LAST_S: Final = 0.5
"""Time allowed for a departing leader to store its pending load history."""
SLICE: Final = 100
"""Minutes of history replayed per event-loop iteration, about 10 ms of work."""
MODELS_MAX: Final = 16
"""Services with a learned forecast. Each keeps two weeks of samples in memory."""
HEARTBEAT_S: Final = 20.0
"""Added to the longest evaluation interval (60 s), this must stay below `status_cache.OLD_S`."""
TOLERANCE: Final = 0.05
"""A smaller relative change of an estimate is not stored."""
ESTIMATE_INTERVAL_S: Final = 15.0
"""Minimum time between writes that change only estimates."""


class StoredStatuses:
    """Tracks the statuses that this leader has stored, so that it writes only changes.

    One heartbeat key confirms all unchanged statuses. The leader's lease cannot replace it: a lease stays alive while an evaluation
    hangs or the store rejects writes, and the decision must then expire.
    """

    def __init__(self) -> None:
        self._statuses: dict[str, ScalingStatus] = {}
        self._confirmed: dict[str, float] = {}

    def record(self, service: str, status: ScalingStatus) -> None:
        self._statuses[service] = status
        self._confirmed[service] = status.at

    def forget(self, service: str) -> None:
        """Make the next evaluation write. The last confirmation stays until the next heartbeat."""
        self._statuses.pop(service, None)

    def confirm(self, service: str, status: ScalingStatus) -> bool:
        """Whether the stored status still holds. If so, the next heartbeat renews it."""
        stored = self._statuses.get(service)
        if stored is None or _changed(stored, status):
            return False
        self._confirmed[service] = status.at
        return True

    async def send_heartbeats(self, store: Store, term: Term) -> None:
        sent: dict[str, float] = {}
        while True:
            await asyncio.sleep(HEARTBEAT_S)
            confirmed = self._confirmed
            self._confirmed = {service: confirmed[service] for service in self._statuses}
            if confirmed != sent:
                with suppress(StoreError):
                    await store.commit({HEARTBEAT: msgspec.json.encode(confirmed)}, term=term)
                    sent = confirmed


def _changed(old: ScalingStatus, new: ScalingStatus) -> bool:
    if _decided(old) != _decided(new):
        return True
    drifted = _differs(old.predicted_load, new.predicted_load) or _differs(old.replica_capacity, new.replica_capacity)
    return drifted and abs(new.at - old.at) >= ESTIMATE_INTERVAL_S


def _decided(status: ScalingStatus) -> tuple[object, ...]:
    """The fields that are decisions, and not estimates."""
    return status.current, status.replicas, status.pools, status.pending_replicas, status.history


def _differs(old: float | None, new: float | None) -> bool:
    return old != new if old is None or new is None else not isclose(old, new, rel_tol=TOLERANCE)


class ScalingPart(Part):
    """On the leader, `autoscalers` holds each service's autoscaler."""

    name = "scaling"

    def __init__(self, context: Context) -> None:
        super().__init__(context)
        self.autoscalers: dict[str, Autoscaler] | None = None
        self.declared: dict[str, bytes] = {}
        """The policies that come from annotations, each with its value under `DECLARED`."""
        self.scaler_servers = ScalerServers(context)
        self.decisions: dict[str, int] = {}
        """Decision counts by service."""
        self.failures: dict[str, int] = {}
        self._stored = StoredStatuses()
        self._waking: dict[str, topics.Waking] | None = None
        """As last published."""
        self._rollouts: list[Rollout] = []
        self._read_slots = asyncio.Semaphore(AT_ONCE)
        self._learning: asyncio.Task[None] | None = None
        self._work: dict[str, asyncio.Task[None]] = {}
        """Each service's latest evaluation task."""
        self.policy_lock = asyncio.Lock()
        """Serializes policy changes. Otherwise a policy set during a deletion would be deleted too."""
        context.checks["resource_allocation"] = self._check_health

    def _check_health(self) -> Finding | None:
        if not self.autoscalers:
            return None
        replicas = sum(one.status.replicas for one in self.autoscalers.values())
        failures = [f"{name}: {one.problem}" for name, one in self.autoscalers.items() if one.problem]
        return Finding(f"{plural(replicas, 'replica')} needed", failures=failures)

    async def serve(self) -> None:
        await self.scaler_servers.serve()

    # -- leading

    async def lead(self, term: Term) -> None:
        context = self.context
        autoscalers = await self._read()
        self.declared = await read_values(context.store, DECLARED)
        self.autoscalers, self.term = autoscalers, term
        actuator = Actuator(context.config.scaling)
        self._learning = asyncio.create_task(self._learn(list(autoscalers.values())))
        work = self._work = {}
        self._stored = StoredStatuses()
        heartbeat = asyncio.create_task(self._stored.send_heartbeats(context.store, term))
        pod_metrics = PodMetrics(context.config.scaling.kubernetes, context.log)
        measuring = asyncio.create_task(pod_metrics.run(self._measured_namespaces))
        self._waking = None
        try:
            await asyncio.sleep(GATHER_S)
            while True:
                await self._follow_annotations(autoscalers)
                observations = Observations(context.fleet.agents.values() if autoscalers else (), pod_metrics, context.pods, autoscalers)
                self._publish_waking()
                minimums = await self._floors(autoscalers, observations) if autoscalers else {}
                for name, autoscaler in autoscalers.items():
                    # One task per service, so a slow Kubernetes call or webhook delays no other service.
                    if autoscaler.learnt and (name not in work or work[name].done()) and not self.overridden_by(name):
                        if name in work:
                            work[name].result()
                        work[name] = asyncio.create_task(self._evaluate(autoscaler, observations, actuator, minimums.get(name, NO_FLOOR)))
                await asyncio.sleep(context.config.scaling.interval)
        finally:
            self.autoscalers = self.term = None
            for name in autoscalers:
                self._set_model(name, None)
            tasks = (self._learning, heartbeat, measuring, *work.values())
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)
            await self._flush_loads(autoscalers.values(), term)
            await actuator.close()

    async def _flush_loads(self, autoscalers: Iterable[Autoscaler], term: Term) -> None:
        """Store pending load history for the next leader, on a best-effort basis."""
        with suppress(StoreError, TimeoutError):
            async with asyncio.timeout(LAST_S):
                for autoscaler in autoscalers:
                    if autoscaler.learnt and autoscaler.news:
                        await self.context.store.commit(_loads(autoscaler), term=term)

    async def _read(self) -> dict[str, Autoscaler]:
        store = self.context.store
        found: dict[str, Autoscaler] = {}
        statuses = await read_values(store, STANDINGS)
        for name, policy in (await read_values(store, POLICIES)).items():
            status = msgspec.json.decode(statuses[name], type=ScalingStatus) if name in statuses else UNDECIDED
            try:
                found[name] = Autoscaler(name, read_stored_policy(policy), status, self.context.now(), self._may_train(found))
            except msgspec.MsgspecError as error:  # affects only this service
                self.context.log.warning("scaling_failed", service=name, text=f"its policy cannot be read, set it again: {error}")
        return found

    async def _learn(self, autoscalers: list[Autoscaler], after: asyncio.Task[None] | None = None) -> None:
        """Replay stored load history into the forecasters, once the task `after` has finished."""
        if after is not None:
            await asyncio.gather(after, return_exceptions=True)
        for autoscaler in autoscalers:
            try:
                known: dict[int, float] = {}
                for entry in (await self.context.store.list(f"{LOADS}{autoscaler.name}/"))[0]:
                    known.update(msgspec.json.decode(entry.value, type=dict[int, float]))
                for index, minute in enumerate(sorted(known)):
                    autoscaler.engine.forecaster.learn(minute, known[minute])
                    if index % SLICE == 0:
                        await asyncio.sleep(0)
                autoscaler.stored()
            except (StoreError, msgspec.MsgspecError) as error:
                self._record_failure(autoscaler, f"continuing without its load history: {error}")
            autoscaler.learnt = True
            if self.autoscalers is not None and self.autoscalers.get(autoscaler.name) is autoscaler:
                self._set_model(autoscaler.name, autoscaler.lifecycle)

    def _may_train(self, autoscalers: dict[str, Autoscaler]) -> bool:
        return self.context.config.models.mode != "disabled" and sum(autoscaler.train for autoscaler in autoscalers.values()) < MODELS_MAX

    def _set_model(self, service: str, lifecycle: Lifecycle | None) -> None:
        """Hand a service's forecast to the trainer, or withdraw it."""
        old = self.context.models.pop(MODEL_PREFIX + service, None)
        if lifecycle is not None:
            lifecycle.version = old.version if old is not None else 0
            self.context.models[lifecycle.spec.name] = lifecycle

    # -- deciding

    async def _floors(self, autoscalers: dict[str, Autoscaler], observations: Observations) -> dict[str, ReplicaFloor]:
        """Return the minimum replica counts that rollouts need. Uses the last known rollouts if the store is unavailable."""
        with suppress(StoreError):
            entries, _ = await self.context.store.list(ROLLOUTS)
            self._rollouts = [msgspec.json.decode(entry.value, type=Rollout) for entry in entries]
        policies = {alias: name for name, autoscaler in autoscalers.items() for alias in autoscaler.scope().called_as()}
        policies |= {name: name for name in autoscalers}

        def count(service: str) -> int:
            name = without_port(service)
            return autoscalers[policies[name]].status.current if name in policies else len(observations.workload(Scope(name)).members)

        by_service = {without_port(service): floor for service, floor in floors(self._rollouts, count).items()}
        return {policies[name]: floor for name, floor in by_service.items() if name in policies}

    def _measured_namespaces(self) -> set[str]:
        workloads = (autoscaler.workload for autoscaler in (self.autoscalers or {}).values())
        return {namespace for workload in workloads if workload is not None for namespace in workload.measured_namespaces()}

    def _publish_waking(self) -> None:
        """Tell callers' agents which services have no replica yet, so that they hold requests."""
        now = self.context.now()
        waking: dict[str, topics.Waking] = {}
        for autoscaler in (self.autoscalers or {}).values():
            if autoscaler.workload is not None and (hold_s := autoscaler.hold_s(now)):
                state = topics.Waking(hold_s, is_starting=bool(autoscaler.workload.members))
                waking |= dict.fromkeys(sorted(autoscaler.scope().called_as()), state)
        if waking != self._waking:
            self._waking = waking
            self.context.fleet.publish(topics.WAKING, msgspec.json.encode(waking))

    async def _evaluate(self, autoscaler: Autoscaler, observations: Observations, actuator: Actuator, floor: ReplicaFloor) -> None:
        """Evaluate one service. Raises TermOver; other errors are recorded against the service."""
        try:
            async with self._read_slots:
                found = await actuator.current(autoscaler)
            current, each, scales = found if found is not None else (None, 1.0, {})
            await self._load_pods(autoscaler)
            selectors = tuple(map(selector_of, scales.values()))
            decision = autoscaler.decide(self.context.now(), self.context.wall(), observations, current, each, floor, selectors)
            autoscaler.problem = ""
            self._publish_waking()
            await self._store_status(autoscaler, decision, await self._act(autoscaler, decision, actuator, scales))
        except TermOver:
            raise
        except KubernetesError as error:
            self._record_failure(autoscaler, str(error))
        except Exception as error:
            self._record_failure(autoscaler, f"{type(error).__name__}: {error}")

    async def _load_pods(self, autoscaler: Autoscaler) -> None:
        """Wait briefly for the first list of the policy's pods."""
        pods = self.context.pods
        with suppress(TimeoutError):
            async with asyncio.timeout(PODS_WAIT_S):
                for namespace in autoscaler.scope().namespaces:
                    while pods.in_namespace(namespace) is None and pods.is_loading(namespace):  # noqa: ASYNC110
                        await asyncio.sleep(0.05)

    async def _act(
        self, autoscaler: Autoscaler, decision: Decision, actuator: Actuator, scales: dict[str, dict[str, Any]]
    ) -> ScalingDecision | None:
        """Apply the decision if the policy allows. Return its history entry, or None if it is nothing new."""
        policy, wanted = autoscaler.policy, autoscaler.wanted
        autoscaler.wanted = decision.replicas
        if self.term is None or self.term.lost.is_set():
            return None
        acts = policy.apply and (policy.kubernetes is not None or bool(policy.webhook))
        if not acts and decision.replicas in (decision.before, wanted):
            return None
        error = ""
        if acts:
            try:
                if not await actuator.apply(autoscaler, decision, scales, self.context.wall()):
                    return None
            except (KubernetesError, WebhookError) as failure:
                error = str(failure)
                self._record_failure(autoscaler, error)
        if error and autoscaler.status.history and autoscaler.status.history[-1].error == error:
            return None
        return ScalingDecision(
            at=round(self.context.wall(), 3),
            before=decision.before,
            replicas=decision.replicas,
            applied=acts and not error,
            reasons=decision.reasons,
            error=error,
        )

    async def _store_status(self, autoscaler: Autoscaler, decision: Decision, entry: ScalingDecision | None) -> None:
        """Store the status if it changed, with an audit record for a new decision."""
        status = autoscaler.update_status(decision, self.context.wall(), entry)
        changed = entry is not None or not self._stored.confirm(autoscaler.name, status)
        hours = _loads(autoscaler) if autoscaler.news >= STORE_MINUTES else {}
        puts = {STANDINGS + autoscaler.name: msgspec.json.encode(status), **hours} if changed else hours
        if not puts:
            return
        if changed:
            self._stored.forget(autoscaler.name)  # a failed write may still take effect
        try:
            if entry is None:
                await self.context.store.commit(puts, term=self.fence())
            else:
                after = {"replicas": entry.replicas, "applied": entry.applied, "error": entry.error}
                event = AuditEvent(
                    "coordinator", "scaling.decide", autoscaler.name, {"replicas": entry.before}, after, "; ".join(entry.reasons)
                )
                await self.context.audit.commit(event, puts, term=self.fence())
            if changed:
                self._stored.record(autoscaler.name, status)
            self.decisions[autoscaler.name] = self.decisions.get(autoscaler.name, 0) + (entry is not None)
            if hours:
                autoscaler.stored()
        except StoreUnavailable as error:
            self._record_failure(autoscaler, f"not remembered: {error}")

    def _record_failure(self, autoscaler: Autoscaler, text: str) -> None:
        self.failures[autoscaler.name] = self.failures.get(autoscaler.name, 0) + 1
        autoscaler.problem = text
        self.context.log.warning("scaling_failed", service=autoscaler.name, text=text)

    # -- policies

    async def _follow_annotations(self, autoscalers: dict[str, Autoscaler]) -> None:
        """Store each annotation's policy. When an annotation is removed, the policy that it replaced applies again."""
        for name, policy in declared_policies(self.context.fleet.agents.values()).items():
            async with self.policy_lock:
                known, replaced = autoscalers.get(name), self.declared.get(name)
                with suppress(StoreUnavailable, OutcomeUnknown):  # the next evaluation tries again
                    if policy is None and replaced is not None:
                        await self.set_policy(name, read_stored_policy(replaced) if replaced else None, ACTOR)
                    elif policy is not None and known is None and len(autoscalers) < SERVICES_MAX:
                        await self.set_policy(name, policy, ACTOR, replaced=b"")
                    elif policy is not None and known is not None and (replaced is None or known.policy != policy):
                        await self.set_policy(name, policy, ACTOR, msgspec.json.encode(known.policy) if replaced is None else replaced)

    def overridden_by(self, name: str) -> str:
        """Return the Service whose annotation scales the same resource as this policy, or an empty string."""
        autoscalers = self.autoscalers or {}
        rivals = {other: autoscalers[other].policy for other in (name, *self.declared) if other in autoscalers}
        return overriding(name, rivals, self.declared) if name in rivals else ""

    async def set_policy(self, name: str, policy: ScalingPolicy | None, actor: str, replaced: bytes | None = None) -> None:
        """Set a policy, or delete it if None. `replaced` marks it as declared (`DECLARED`).

        Call with the `policy_lock` lock held. Raises the same errors as `Store.commit`.
        """
        term, autoscalers = self.fence(), self.autoscalers
        assert autoscalers is not None, f"there in term {term.number}"
        autoscaler = autoscalers.get(name)
        before = msgspec.to_builtins(autoscaler.policy) if autoscaler is not None else None
        after = msgspec.to_builtins(policy) if policy is not None else None
        event = AuditEvent(actor, "scaling.policy", name, before, after)
        if policy is None:
            if autoscaler is not None:
                await self._forget(autoscalers, name, event, term)
            return
        puts = {POLICIES + name: msgspec.json.encode(policy)}
        if replaced is not None:
            await self.context.audit.commit(event, {**puts, DECLARED + name: replaced}, term=term)
            self.declared[name] = replaced
        else:
            await self.context.audit.commit(event, puts, [DECLARED + name], term=term)
            self.declared.pop(name, None)
        if autoscaler is None:
            autoscaler = autoscalers[name] = Autoscaler(name, policy, UNDECIDED, self.context.now(), self._may_train(autoscalers))
        elif not autoscaler.follow(policy):
            return
        self._learning = asyncio.create_task(self._learn([autoscaler], self._learning))

    async def _forget(self, autoscalers: dict[str, Autoscaler], name: str, event: AuditEvent, term: Term) -> None:
        """Delete a service's stored data. Its running evaluation is cancelled first, because it would store data again."""
        store = self.context.store
        autoscaler = autoscalers.pop(name)
        try:
            work = self._work.pop(name, None)
            if work is not None:
                work.cancel()
                await asyncio.gather(work, return_exceptions=True)
            self._stored.forget(name)
            loads = [entry.key for entry in (await store.list(f"{LOADS}{name}/"))[0]]
            for start in range(0, len(loads), AT_A_TIME):
                await store.commit({}, loads[start : start + AT_A_TIME], term=term)
            keys = [POLICIES + name, DECLARED + name, STANDINGS + name, f"models/{MODEL_PREFIX}{name}"]
            await self.context.audit.commit(event, {}, keys, term=term)
        except BaseException:
            autoscalers[name] = autoscaler
            raise
        self._set_model(name, None)
        for table in (self.decisions, self.failures, self.declared):
            table.pop(name, None)

    def stats(self) -> Iterable[tuple[str, tuple[str, ...], float]]:
        for name, autoscaler in sorted((self.autoscalers or {}).items()):
            yield "scaling_replicas", (name, "current"), autoscaler.status.current
            yield "scaling_replicas", (name, "recommended"), autoscaler.status.replicas
        for kind, counts in (("decisions", self.decisions), ("failures", self.failures)):
            for name, count in sorted(counts.items()):
                yield f"scaling_{kind}", (name,), count


def _loads(autoscaler: Autoscaler) -> dict[str, bytes]:
    """Return a service's pending load history by store key."""
    hours = autoscaler.unstored()
    return {f"{LOADS}{autoscaler.name}/{hour % KEPT_HOURS:03}": msgspec.json.encode(minutes) for hour, minutes in hours.items()}
