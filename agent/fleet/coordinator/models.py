"""Collects samples from the fleet, runs the trainer process, and stores and publishes the models in `Context.models`."""

import asyncio
import os
import sys
from collections.abc import Iterable
from contextlib import suppress
from typing import Final

import msgspec
from aiohttp import web

from agent.core.models.forest import Forest
from agent.core.models.lifecycle import Lifecycle, Trial
from agent.core.models.spec import TRAINER_UNAVAILABLE, Model, TrainingJob
from agent.core.schema import Named
from agent.fleet.coordinator.api.responses import ModelStatus, ModelVersion
from agent.fleet.coordinator.audit import AuditEvent
from agent.fleet.coordinator.part import Context, Part
from agent.fleet.coordinator.record import AgentRecord, Happening
from agent.fleet.coordinator.store.interfaces import Term
from agent.runtime.routes import Route

REVIEW_S: Final = 0.5
SAMPLES_PER_REVIEW: Final = 256
"""Bounds the time spent scoring each model, whatever the size of the fleet."""
TRAINING_TIMEOUT_S: Final = 300.0


class TrainingError(Exception):
    """The trainer process produced no model."""


async def run_trainer(job: TrainingJob) -> Forest:
    """Train in a child process, so that LightGBM's CPU time, memory and crashes stay out of the coordinator. Raises TrainingError."""
    pipe = asyncio.subprocess.PIPE
    environment = {**os.environ, "OMP_NUM_THREADS": "1", "OPENBLAS_NUM_THREADS": "1"}
    try:
        process = await asyncio.create_subprocess_exec(
            sys.executable, "-m", "agent.ml.trainer", stdin=pipe, stdout=pipe, stderr=pipe, env=environment
        )
        try:
            async with asyncio.timeout(TRAINING_TIMEOUT_S):
                output, errors = await process.communicate(msgspec.msgpack.encode(job))
        finally:
            if process.returncode is None:
                with suppress(ProcessLookupError):
                    process.kill()
                await process.wait()
        if process.returncode:
            cause = "LightGBM is unavailable" if process.returncode == TRAINER_UNAVAILABLE else f"exit code {process.returncode}"
            raise TrainingError(f"{cause}: {errors.decode(errors='replace').strip()[-300:]}")
        return msgspec.msgpack.decode(output, type=Forest)
    except (OSError, msgspec.DecodeError) as error:
        raise TrainingError(repr(error)) from error


class ModelsPart(Part):
    name = "models"

    def __init__(self, context: Context) -> None:
        super().__init__(context)
        self._config = context.config.models
        self._batches: dict[tuple[str, str], tuple[int, int]] = {}
        """The (instance, sequence) last read for each (agent, model)."""
        self._taken: dict[str, int] = {}
        self._attempted_at: dict[str, float] = {}
        self._errors: dict[str, str] = {}
        if self._config.mode != "disabled":
            context.fleet.watch(self._on_agent)

    def _on_agent(self, event: Happening, record: AgentRecord) -> None:
        for name, lifecycle in self.context.models.items():
            if event in ("dead", "left"):
                self._batches.pop((record.id, name), None)
            batch = record.report.samples(name)
            if event != "reported" or batch is None or self._taken.get(name, 0) >= SAMPLES_PER_REVIEW:
                continue
            if batch.features == lifecycle.spec.features and self._batches.get((record.id, name)) != (record.instance, batch.sequence):
                self._batches[record.id, name] = record.instance, batch.sequence
                self._taken[name] = self._taken.get(name, 0) + len(batch.samples)
                for sample in batch.samples:
                    lifecycle.add(sample)

    async def lead(self, term: Term) -> None:
        models = self.context.models
        restored: set[str] = set()
        training: asyncio.Task[None] | None = None
        try:
            while True:
                self._taken.clear()
                restored &= models.keys()
                if training is not None and training.done():
                    training.result()
                    training = None
                for name, lifecycle in list(models.items()):
                    if name not in restored:
                        await self._restore(lifecycle)
                        restored.add(name)
                    await self._review(lifecycle, term)
                    due = self.context.now() - self._attempted_at.get(name, float("-inf")) >= self._config.train_interval
                    if training is None and due and self._config.mode != "disabled" and lifecycle.wants_training():
                        self._attempted_at[name] = self.context.now()
                        training = asyncio.create_task(self._train(lifecycle, term))
                await asyncio.sleep(REVIEW_S)
        finally:
            self._batches.clear()
            for lifecycle in models.values():
                lifecycle.active = lifecycle.shadow = None
                if term.is_valid():
                    self._publish(lifecycle)
            if training is not None:
                training.cancel()
                await asyncio.gather(training, return_exceptions=True)

    async def _restore(self, lifecycle: Lifecycle) -> None:
        """A new leader has no evidence yet, so the latest stored version restarts in shadow mode."""
        self._publish(lifecycle)
        entry = await self.context.store.get(f"models/{lifecycle.spec.name}")
        if entry is not None and self._config.mode != "disabled":
            try:
                lifecycle.propose(msgspec.json.decode(entry.value, type=Model))
            except msgspec.DecodeError as error:
                self._errors[lifecycle.spec.name] = f"cannot read the stored model: {error}"

    def _publish(self, lifecycle: Lifecycle) -> None:
        model = lifecycle.active.model if lifecycle.active is not None else None
        self.context.fleet.publish(f"models/{lifecycle.spec.name}", msgspec.json.encode(model))

    async def _review(self, lifecycle: Lifecycle, term: Term) -> None:
        if change := lifecycle.review(self._config.mode == "auto"):
            self._publish(lifecycle)
            after = {"version": change.version}
            await self.context.audit.record(self.name, f"model.{change.action}", lifecycle.spec.name, None, after, change.reason, term)

    async def _train(self, lifecycle: Lifecycle, term: Term) -> None:
        spec, samples, started = lifecycle.spec, list(lifecycle.samples), self.context.wall()
        try:
            forest = await run_trainer(TrainingJob(spec, samples))
        except TrainingError as error:
            if self._errors.get(spec.name) != str(error):
                self.context.log.warning("training failed", model=spec.name, error=str(error))
            self._errors[spec.name] = str(error)
            return
        self._errors.pop(spec.name, None)
        model = Model(lifecycle.version + 1, started, len(samples), spec.features, forest)
        note = AuditEvent(self.name, "model.trained", spec.name, after={"version": model.version, "samples": model.samples})
        await self.context.audit.commit(note, {f"models/{spec.name}": msgspec.json.encode(model)}, term=term)
        lifecycle.propose(model)

    @Route("GET", "/v1/models", "viewer", "Learned models and their losses", Named("Models", list[ModelStatus]))
    async def _list(self, request: web.Request) -> web.Response:
        rows: list[ModelStatus] = [
            {
                "name": name,
                "state": "active" if lifecycle.active else "shadow" if lifecycle.shadow else "rules",
                "samples": len(lifecycle.samples),
                "active": _describe(lifecycle.active, lifecycle.spec.rules),
                "shadow": _describe(lifecycle.shadow, lifecycle.spec.rules),
                "error": self._errors.get(name, ""),
                "verdict": "training is disabled" if self._config.mode == "disabled" else lifecycle.verdict(),
            }
            for name, lifecycle in sorted(self.context.models.items())
        ]
        return web.json_response(rows)

    def stats(self) -> Iterable[tuple[str, tuple[str, ...], float]]:
        for name, lifecycle in self.context.models.items():
            for role, trial in (("active", lifecycle.active), ("shadow", lifecycle.shadow)):
                yield "model_version", (name, role), trial.model.version if trial is not None else 0


def _describe(trial: Trial | None, rules: tuple[str, ...]) -> ModelVersion | None:
    if trial is None:
        return None
    model, means = trial.model, trial.means()
    return {
        "version": model.version,
        "trained_at": model.trained_at,
        "samples": model.samples,
        "compared": len(trial.rows),
        "loss": means[0] if means else None,
        "rules": dict(zip(rules, means[2:], strict=False)),
    }
