"""Replaces instances that are predicted to fail: drain, restart, then wait for the replacement.

In mode `drain` nothing restarts the instance, so it stays in the first phase until its application has failed without traffic.

Each phase is stored with its audit record before it takes effect, so a new leader resumes it and keeps to the same budget.
"""

import asyncio
import os
import re
from collections.abc import Iterable
from contextlib import suppress
from hashlib import sha256
from pathlib import Path
from typing import Final, get_args

import msgspec
from aiohttp import web
from msgspec import Struct
from msgspec.structs import replace

from agent.core.schema import Named
from agent.core.webhook_signature import secret_of
from agent.fleet.coordinator.anomaly.observations import InsightsReport, Prediction
from agent.fleet.coordinator.audit import AuditEvent
from agent.fleet.coordinator.config import CoordinatorConfig
from agent.fleet.coordinator.failure.budget import (
    HOUR_S,
    Baseline,
    Group,
    Phase,
    Recovery,
    Replica,
    curable,
    is_curable,
    next_baseline,
    objection,
    quorum_objection,
    shortage,
    total_load,
)
from agent.fleet.coordinator.failure.evidence import Evidence, missing_evidence
from agent.fleet.coordinator.failure.pod_usage import COMMAND, PodUsage
from agent.fleet.coordinator.fleet import AgentCommandError
from agent.fleet.coordinator.insights.pod_limits import oom_kills, usage
from agent.fleet.coordinator.part import Context, Part
from agent.fleet.coordinator.record import AgentRecord
from agent.fleet.coordinator.scaling import webhook
from agent.fleet.coordinator.scaling.pod_metrics import MeasuredPod, list_pod_metrics
from agent.fleet.coordinator.store.interfaces import OutcomeUnknown, Store, StoreUnavailable, Term
from agent.fleet.coordinator.workloads.pod import Pod
from agent.fleet.coordinator.workloads.replica import pod_key, replica_of, service_of
from agent.fleet.kubernetes.client import Kubernetes, KubernetesError, own_cluster
from agent.runtime.routes import Route

PREFIX: Final = "recovery/v1/"
KEEP: Final = 200
STEP_S: Final = 2.0
RECONSIDER_STEPS: Final = 10
"""A dry run or a blocked recovery is reconsidered this rarely, which bounds audit records and calls to Kubernetes."""
SHORTAGE_S: Final = 5.0
"""A recovery pauses while the instance is needed after all, and fails if that lasts this long."""
RESTART_GRACE_S: Final = 5.0
"""An agent stays drained this long after the timeout, in case a restart was requested at the last moment."""
_NAME: Final = re.compile(r"[a-z0-9][a-z0-9.-]{0,252}")
EVIDENCE_PREFIX: Final = "recovery-evidence/v1/"
REFRESH_S: Final = 24 * HOUR_S
KEEP_S: Final = 30 * 24 * HOUR_S
"""The evidence of a workload without replicas is deleted after this long."""
CHANGES_PER_SAVE: Final = 20


class UsageRelay:
    """Sends each agent in a pod its application's usage and limits.

    A sidecar sees neither the processes nor the cgroup of another container, and holds no Kubernetes credentials. The resource metrics API
    has the usage of every container, and needs no privilege in the pod.
    """

    def __init__(self, context: Context) -> None:
        self._context = context
        config = context.config.scaling.kubernetes
        self._api = Kubernetes(config.server or own_cluster(os.environ), config.token_file, config.authorities)
        self._failing: set[str] = set()
        """The namespaces whose metrics cannot be read."""

    async def run(self) -> None:
        """Run until cancelled. Kubernetes is not called until an agent with `insights` reports a pod."""
        try:
            while True:
                await asyncio.sleep(self._context.config.insights.interval)
                await asyncio.gather(*(self._update(namespace, pods) for namespace, pods in self._by_namespace().items()))
        finally:
            await self._api.close()

    def _by_namespace(self) -> dict[str, dict[str, Pod]]:
        """The pods of the live agents with `insights`, by namespace and agent."""
        found: dict[str, dict[str, Pod]] = {}
        for record in self._context.fleet.agents.values():
            if record.state != "alive" or record.report.insights is None:
                continue
            if (pod := replica_of(record, self._context.pods).pod) is not None:
                found.setdefault(pod.metadata.namespace, {})[record.id] = pod
        return found

    async def _update(self, namespace: str, pods: dict[str, Pod]) -> None:
        measured: dict[str, MeasuredPod] = {}
        problem = ""
        try:
            measured = {one.metadata.name: one for one in await list_pod_metrics(self._api, namespace)}
            self._failing.discard(namespace)
        except (KubernetesError, msgspec.ValidationError) as error:
            problem = f"the coordinator cannot read the pod's usage, which needs metrics-server: {error}"
            if namespace not in self._failing:
                self._failing.add(namespace)
                self._context.log.warning("pod_metrics_unavailable", namespace=namespace, error=str(error), text="cannot predict OOM kills")
        await asyncio.gather(*(self._send(agent, usage(pod, measured.get(pod.metadata.name), problem)) for agent, pod in pods.items()))

    async def _send(self, agent: str, measured: PodUsage) -> None:
        with suppress(AgentCommandError):  # the next round repeats it
            await self._context.fleet.order(agent, COMMAND, {"usage": msgspec.json.encode(measured).decode()}, wait_s=1.0)


class _Record(Struct, frozen=True):
    evidence: Evidence
    seen_at: float


def _evidence_key(group: Group, signal: str) -> str:
    return EVIDENCE_PREFIX + sha256(msgspec.json.encode((group, signal))).hexdigest()[:32]


class StoredEvidence:
    """Keeps each workload's evidence in the store, so that it outlives pods and leaders."""

    def __init__(self, store: Store) -> None:
        self._store = store
        self._records: dict[str, _Record] = {}
        self._unsaved: set[str] = set()

    async def load(self) -> None:
        """Raises StoreUnavailable."""
        entries, _ = await self._store.list(EVIDENCE_PREFIX)
        self._records = {entry.key: msgspec.json.decode(entry.value, type=_Record) for entry in entries}
        self._unsaved.clear()

    def get(self, group: Group, signal: str) -> Evidence:
        record = self._records.get(_evidence_key(group, signal))
        return Evidence() if record is None else record.evidence

    def put(self, group: Group, signal: str, evidence: Evidence, now: float) -> None:
        key = _evidence_key(group, signal)
        known = self._records.get(key, _Record(Evidence(), now))
        if evidence != known.evidence or now - known.seen_at > REFRESH_S:
            self._records[key] = _Record(evidence, now)
            self._unsaved.add(key)

    async def save(self, term: Term, now: float) -> None:
        """Write some of the changes. Later calls catch up, also after the store was unavailable. Raises TermOver."""
        expired = [key for key, record in self._records.items() if now - record.seen_at > KEEP_S][:CHANGES_PER_SAVE]
        changed = sorted(self._unsaved.difference(expired))[:CHANGES_PER_SAVE]
        if not changed and not expired:
            return
        try:
            await self._store.commit({key: msgspec.json.encode(self._records[key]) for key in changed}, expired, term=term)
        except StoreUnavailable, OutcomeUnknown:
            return
        self._unsaved.difference_update(changed, expired)
        for key in expired:
            del self._records[key]


class RestartError(Exception):
    """The restart was refused or could not be requested."""


async def preflight(config: CoordinatorConfig, recovery: Recovery) -> str:
    """Check that a restart can be requested before any traffic moves. Returns the pod's UID, if any. Raises RestartError."""
    if config.recovery.mode == "evict":
        return await _evict(config, recovery, dry_run=True)
    try:
        secret_of(Path(config.scaling.webhook_secret_file).read_text(encoding="utf-8"))
    except (OSError, ValueError) as error:
        raise RestartError(f"coordinator.scaling.webhook_secret_file: {error}") from None
    return ""


async def restart(config: CoordinatorConfig, recovery: Recovery, now: float) -> None:
    """Restart an instance through the Kubernetes Eviction API, which honours PodDisruptionBudgets, or through a signed webhook.

    Safe to repeat: an eviction names the pod's UID, and a webhook keeps its `webhook-id`. Raises RestartError.
    """
    if config.recovery.mode == "evict":
        await _evict(config, recovery, dry_run=False)
        return
    url, identifier = config.recovery.webhook, f"recovery-{recovery.instance}-{recovery.started_at:.0f}"
    data = {name: getattr(recovery, name) for name in ("agent", "service", "region", "pod", "namespace", "signal", "evidence")}
    try:
        await webhook.deliver(url, config.scaling.webhook_secret_file, identifier, now, {"type": "recovery.restart", "data": data})
    except webhook.WebhookError as error:
        raise RestartError(str(error).replace(url, "webhook")) from None


async def _evict(config: CoordinatorConfig, recovery: Recovery, dry_run: bool) -> str:
    api = config.scaling.kubernetes
    server = api.server or own_cluster(os.environ)
    if not server:
        raise RestartError("no Kubernetes API; set coordinator.scaling.kubernetes.server")
    if not _NAME.fullmatch(recovery.pod) or not _NAME.fullmatch(recovery.namespace):
        raise RestartError("the agent reports no pod; set POD_NAME and POD_NAMESPACE in its environment")
    client = Kubernetes(server, api.token_file, api.authorities)
    path, uid = f"/api/v1/namespaces/{recovery.namespace}/pods/{recovery.pod}", recovery.pod_uid
    try:
        if dry_run:
            metadata = (await client.ask("GET", path))["metadata"]
            if not metadata.get("ownerReferences"):
                raise RestartError("the pod has no controller that would replace it")
            uid = metadata["uid"]
        eviction = {
            "apiVersion": "policy/v1",
            "kind": "Eviction",
            "metadata": {"name": recovery.pod, "namespace": recovery.namespace},
            "deleteOptions": {"preconditions": {"uid": uid}},
        }
        await client.ask("POST", f"{path}/eviction" + ("?dryRun=All" if dry_run else ""), eviction)
    except KubernetesError as error:
        if dry_run or error.status not in (404, 409):  # otherwise that pod is already gone
            raise RestartError(str(error)) from None
    finally:
        await client.close()
    return uid


def _key(recovery: Recovery) -> str:
    """An instance has one record for decisions without effect, and one for each attempt."""
    return f"{PREFIX}{recovery.instance}" + (f"-{recovery.started_at:.0f}" if recovery.acted else "")


def _insights(record: AgentRecord) -> InsightsReport:
    return record.report.insights or InsightsReport()


class RecoveryPart(Part):
    """The leader's loop that decides on recoveries and carries them out.

    Each `_step` gathers evidence about earlier failures, and has `_consider` judge the most urgent agent of each group. Unless `_objection`
    finds a reason against it, that starts a `Recovery`. `_advance` moves it through its phases, and `_end` returns the instance to service.
    """

    name = "recovery"

    def __init__(self, context: Context) -> None:
        super().__init__(context)
        self._config = context.config.recovery
        self._step_s = min(STEP_S, context.config.insights.interval)
        self._recoveries: dict[str, Recovery] = {}
        self._considered_at: dict[int, float] = {}
        self._short_since: dict[int, float] = {}
        self._baselines: dict[int, Baseline | None] = {}
        self._evidence = StoredEvidence(context.store)
        self._counts = dict.fromkeys(get_args(Phase), 0)

    async def lead(self, term: Term) -> None:
        entries, _ = await self.context.store.list(PREFIX)
        self._recoveries = {entry.key: msgspec.json.decode(entry.value, type=Recovery) for entry in entries}
        self._short_since.clear()
        self._baselines.clear()
        await self._evidence.load()
        try:
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(UsageRelay(self.context).run())
                while True:
                    await asyncio.sleep(self._step_s)
                    if self.context.fleet.old_leases_expired() and not self._is_loading_pods():
                        await self._step(term)
        except ExceptionGroup as errors:
            raise errors.exceptions[0] from None  # the fault event shows only the outermost message

    def _is_loading_pods(self) -> bool:
        """Whether the first list of a namespace in which agents predict failures has neither arrived nor failed."""
        pods = self.context.pods
        namespaces = {pod_key(record)[0] for record in self.context.fleet.agents.values() if record.report.insights is not None}
        unknown = [namespace for namespace in namespaces if pods.in_namespace(namespace) is None]
        return any(map(pods.is_loading, unknown))

    def _pod(self, record: AgentRecord) -> Pod | None:
        """Only the namespaces of agents that predict failures are watched for recovery."""
        return replica_of(record, self.context.pods).pod if record.report.insights is not None else None

    async def _step(self, term: Term) -> None:
        self._gather_evidence()
        self._follow_loads()
        for recovery in [recovery for recovery in self._recoveries.values() if recovery.running]:
            await (self._hold if recovery.drained_until else self._advance)(recovery, term)
        for candidate in self._candidates():
            await self._consider(*candidate, term)
        await self._evidence.save(term, self.context.wall())

    def _gather_evidence(self) -> None:
        acted_on = {(one.instance, one.signal): one for one in self._recoveries.values() if one.acted}
        for record in self.context.fleet.agents.values():
            if record.state != "alive" or record.report.insights is None or not self._service(record):
                continue
            group, histories, pod = self._group(record), _insights(record).histories, self._pod(record)
            kills = oom_kills(pod) if pod is not None else {}
            for signal in histories.keys() | kills.keys():
                if not is_curable(signal):
                    continue
                evidence = self._evidence.get(group, signal).with_failure(kills.get(signal))
                if (history := histories.get(signal)) is not None:
                    if history.failure is not None:
                        evidence = evidence.with_failure(replace(history.failure, revision=self._revision(record)))
                    evidence = evidence.with_level(history.settled)
                    recovery = acted_on.get((record.instance, signal))
                    if recovery is not None and history.false_alarm_at > recovery.started_at:
                        evidence = evidence.with_false_alarm(history.false_alarm_at)
                self._evidence.put(group, signal, evidence, self.context.wall())

    def _follow_loads(self) -> None:
        records = [record for record in self.context.fleet.agents.values() if record.report.insights is not None]
        self._baselines = {one.instance: next_baseline(self._baselines.get(one.instance), _insights(one)) for one in records}

    def _revision(self, record: AgentRecord) -> str:
        pod = self._pod(record)
        return pod.revision if pod is not None else ""

    def _service(self, record: AgentRecord) -> str:
        if service := service_of(record):
            return service
        pod = self._pod(record)
        return pod.workload if pod is not None else ""

    def _group(self, record: AgentRecord) -> Group:
        return self._service(record), record.region, _insights(record).namespace

    def _is_available(self, record: AgentRecord) -> bool:
        replica = replica_of(record, self.context.pods)
        return replica.is_reporting and replica.phase == "ready" and record.report.state is not None

    def _candidates(self) -> list[tuple[str, Group, Prediction]]:
        """The most urgent agent of each group that is due for a decision."""
        now = self.context.now()
        self._considered_at = {key: at for key, at in self._considered_at.items() if now - at < RECONSIDER_STEPS * self._step_s}
        skipped = self._considered_at.keys() | {recovery.instance for recovery in self._recoveries.values() if recovery.running}
        found = [
            (record.id, self._group(record), prediction)
            for record in self.context.fleet.agents.values()
            if record.state == "alive" and not record.draining and record.report.insights is not None and record.instance not in skipped
            for prediction in curable(_insights(record).predictions)
        ]
        return list({row[1]: row for row in sorted(found, key=lambda row: -row[2].seconds_left)}.values())

    def _replicas(self, group: Group) -> list[Replica]:
        """Agents that left, or died longer ago than a replacement may take, no longer count."""
        replicas = []
        for record in self.context.fleet.agents.values():
            gone = record.state == "left" or (record.state == "dead" and self.context.now() - record.heard_at > self._config.timeout)
            if not gone and self._service(record) == group[0] and self._group(record) == group:
                replicas.append(self._replica(record))
        return replicas

    def _replica(self, record: AgentRecord) -> Replica:
        available = self._is_available(record)
        baseline = self._baselines.get(record.instance)
        return Replica(record.id, record.instance, available, _insights(record), record.report.retirement, self._revision(record), baseline)

    def _applies_to(self, service: str) -> bool:
        return self._config.mode != "dry_run" and (not self._config.services or service in self._config.services)

    async def _consider(self, agent: str, group: Group, prediction: Prediction, term: Term) -> None:
        replicas = self._replicas(group)
        candidate = next((one for one in replicas if one.agent == agent and one.insights.predictions), None)
        if candidate is None:
            return
        self._considered_at[candidate.instance] = self.context.now()
        predictions = (prediction, *curable(candidate.insights.predictions))
        prediction = next((one for one in predictions if not self._missing_evidence(one, candidate, group)), prediction)
        recovery = Recovery(
            agent=agent,
            instance=candidate.instance,
            service=group[0],
            region=group[1],
            pod=candidate.insights.pod,
            namespace=candidate.insights.namespace,
            started_at=self.context.wall(),
            replicas=sum(one.available for one in replicas),
            load=total_load(replicas) or 0.0,
            voter_of=candidate.retirement.voter_of,
            signal=prediction.signal,
            evidence=prediction.evidence,
            phase="dry_run",
        )
        reason = self._objection(prediction, candidate, group)
        acts = not reason and self._applies_to(recovery.service)
        if acts and self._config.mode == "drain":
            drained_until = recovery.started_at + prediction.seconds_left + self._config.timeout
            recovery = replace(recovery, phase="draining", drained_until=drained_until)
        elif acts:
            try:
                recovery = replace(recovery, phase="draining", pod_uid=await preflight(self.context.config, recovery))
                reason = self._objection(prediction, candidate, group)  # the fleet may have changed meanwhile
            except RestartError as error:
                reason = str(error)
        await self._save(recovery, "blocked" if reason else recovery.phase, term, reason)

    def _history(self, group: Group) -> list[Recovery]:
        return [recovery for recovery in self._recoveries.values() if recovery.group == group]

    def _missing_evidence(self, prediction: Prediction, candidate: Replica, group: Group) -> str:
        evidence = self._evidence.get(group, prediction.signal)
        return missing_evidence(prediction, candidate, self._replicas(group), evidence, self._history(group), self.context.wall())

    def _objection(self, prediction: Prediction, candidate: Replica, group: Group) -> str:
        if not group[0]:
            return "the agent belongs to no service; set control.service, or the annotation pilotfish.io/service"
        if self.context.pods.is_lost(group[2]):
            return "the coordinator cannot watch the pods, so it does not know which replicas are ready"
        if missing := self._missing_evidence(prediction, candidate, group):
            return f"only a warning: {missing}"
        reason = objection(candidate, self._replicas(group), self._history(group), self._config, self.context.wall())
        return reason or quorum_objection(candidate, self._recoveries.values(), self._config)

    def _instance(self, recovery: Recovery) -> AgentRecord | None:
        """The agent process to be replaced, while it runs."""
        record = self.context.fleet.agents.get(recovery.agent)
        return record if record is not None and record.instance == recovery.instance and record.state in ("alive", "suspect") else None

    def _shortage(self, recovery: Recovery) -> tuple[str, bool]:
        """Why the instance is needed after all, and whether that has lasted `SHORTAGE_S`."""
        now = self.context.now()
        since = self._short_since.pop(recovery.instance, now)
        reason = shortage(recovery, self._replicas(recovery.group), self._config)
        if reason:
            self._short_since[recovery.instance] = since
        return reason, now - since >= SHORTAGE_S

    async def _hold(self, recovery: Recovery, term: Term) -> None:
        """Keep the instance out of service while its failure is predicted. A restart of the application ends the prediction."""
        record = self._instance(recovery)
        left_s = recovery.drained_until - self.context.wall()
        short_of, is_lasting = self._shortage(recovery)
        if record is None or (record.report.insights is not None and not curable(_insights(record).predictions)):
            await self._end(recovery, "done", term)
        elif not self._applies_to(recovery.service) or self._config.mode != "drain":
            await self._end(recovery, "done", term, "back in service: the recovery settings changed")
        elif left_s <= 0:
            now = self.context.wall()
            disproved = self._evidence.get(recovery.group, recovery.signal).with_false_alarm(now)
            self._evidence.put(recovery.group, recovery.signal, disproved, now)
            await self._end(recovery, "done", term, "back in service: the predicted failure did not come")
        elif short_of:
            if is_lasting:
                await self._end(recovery, "done", term, f"back in service: {short_of}")
        elif not record.report.retirement.drained:
            await self._retire(recovery, left_s)
        else:
            await self._save(recovery, "draining", term, "out of service until the application restarts")

    async def _advance(self, recovery: Recovery, term: Term) -> None:
        context, record = self.context, self._instance(recovery)
        left_s = recovery.started_at + self._config.timeout - context.wall()
        short_of, is_lasting = self._shortage(recovery)
        if recovery.phase == "replacing" and record is None and self._replaced(recovery):
            await self._save(recovery, "done", term)
        elif not self._applies_to(recovery.service) or self._config.mode == "drain":
            await self._end(recovery, "failed", term, "recovery was switched off")
        elif left_s <= 0:
            await self._end(recovery, "failed", term, f"timed out while {recovery.phase}. {recovery.reason}".strip())
        elif recovery.phase == "replacing":
            return
        elif record is not None and short_of:
            if is_lasting:
                await self._end(recovery, "failed", term, short_of)
        elif record is not None and not record.report.retirement.drained:
            await self._retire(recovery, left_s)
        elif recovery.phase == "draining":
            await self._save(recovery, "restarting", term)
            if recovery.agent == context.identity:
                term.lost.set()  # resign, so that another replica restarts this one
        elif term.is_valid():
            await self._restart(recovery, term)

    async def _restart(self, recovery: Recovery, term: Term) -> None:
        try:
            await restart(self.context.config, recovery, self.context.wall())
        except RestartError as error:
            await self._save(recovery, "restarting", term, str(error))
        else:
            await self._save(replace(recovery, restarted_at=self.context.wall()), "replacing", term)

    async def _retire(self, recovery: Recovery, left_s: float) -> None:
        await self._command(recovery, "retire", {"delay": str(self._config.shift_delay), "timeout": str(left_s + RESTART_GRACE_S)})

    async def _end(self, recovery: Recovery, phase: Phase, term: Term, reason: str = "") -> None:
        """Return the instance to service."""
        await self._save(recovery, phase, term, reason)
        await self._command(recovery, "reinstate", {})

    async def _command(self, recovery: Recovery, action: str, arguments: dict[str, str]) -> None:
        """A lost `retire` is repeated at the next step. After a lost `reinstate`, the agent returns at its own deadline."""
        with suppress(AgentCommandError):
            await self.context.fleet.order(recovery.agent, action, arguments)

    def _replaced(self, recovery: Recovery) -> bool:
        """An agent that the kubelet restarted inside the evicted pod is not a replacement."""
        ready = [one for one in self._replicas(recovery.group) if one.available]
        agents = self.context.fleet.agents
        stale = sum(one.agent == recovery.agent and agents[one.agent].started_at < recovery.restarted_at for one in ready)
        return len(ready) - (stale if recovery.pod_uid else 0) >= recovery.replicas

    async def _save(self, recovery: Recovery, phase: Phase, term: Term, reason: str = "") -> None:
        recovery, now = replace(recovery, phase=phase, reason=reason), self.context.wall()
        key = _key(recovery)
        known = self._recoveries.get(key)
        if known is not None and (known.phase, known.reason) == (phase, reason) and now - known.started_at < HOUR_S:
            return
        oldest = sorted(self._recoveries.values(), key=lambda one: one.started_at)[:-KEEP]
        expired = {_key(one) for one in oldest[:50] if not one.running and now - one.started_at > HOUR_S} - {key}
        after = {"service": recovery.service, "signal": recovery.signal, "evidence": recovery.evidence}
        note = AuditEvent(self.name, f"recovery.{phase}", recovery.agent, after=after, reason=reason or recovery.evidence)
        await self.context.audit.commit(note, {key: msgspec.json.encode(recovery)}, expired, term=term)
        self._recoveries = {name: one for name, one in self._recoveries.items() if name not in expired} | {key: recovery}
        self._counts[phase] += 1
        if not recovery.running:
            self._short_since.pop(recovery.instance, None)

    @Route("GET", "/v1/recoveries", "viewer", "Recoveries, newest first", Named("Recoveries", list[Recovery]))
    async def _list(self, request: web.Request) -> web.Response:
        return web.json_response(body=msgspec.json.encode(sorted(self._recoveries.values(), key=lambda one: -one.started_at)[:KEEP]))

    def stats(self) -> Iterable[tuple[str, tuple[str, ...], float]]:
        return [("recoveries", (phase,), count) for phase, count in self._counts.items()]
