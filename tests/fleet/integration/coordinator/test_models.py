"""The model lifecycle across a real control stream, coordinator and trainer process."""

import asyncio
import os
from random import Random

import pytest

from agent.fleet.control.client import ControlClient, Identity
from agent.fleet.control.models import ModelClient
from agent.fleet.coordinator.failure.trend import FAILURE_MODEL
from agent.ml.dependencies import missing
from agent.runtime.log import Logger
from tests.harness.coordinator.processes import CoordinatorProcess, ask
from tests.harness.wait import until

SECTION = {"agents": {"heartbeat": "250ms"}}


def connect(head):
    host, _, port = head.addresses["agents"][0].rpartition(":")
    control = ControlClient(Identity("a", "eu", "", "test", 1.0), lambda: [(host, int(port))], lambda: 0.1, Logger("error"))
    client = ModelClient(control, FAILURE_MODEL)
    control.start({})
    return control, client


def feed(client, random, drifted=False):
    """The first feature decides the label, until the drift makes the rules right. Returns the active model."""
    for _ in range(8):
        features = tuple(random.random() for _ in FAILURE_MODEL.features)
        client.record(features, float(features[0] > 0.5 and not drifted), (0.0,) * len(FAILURE_MODEL.rules))
    return client.model


@pytest.mark.slow
@pytest.mark.skipif(bool(missing()), reason="needs LightGBM")
def test_model_is_trained_takes_over_and_falls_back():
    async def scenario(head):
        (control, client), random = connect(head), Random(1)
        await until(lambda: feed(client, random), "takeover", 180)
        assert client.model.forest.predict((0.9,) * len(FAILURE_MODEL.features)) > 0
        await until(lambda: not feed(client, random, drifted=True), "fallback")
        await control.stop()

    with CoordinatorProcess(SECTION) as head:
        asyncio.run(scenario(head))
        actions = [record["action"] for record in ask(head, "GET", "/v1/audit")[1]["records"]]
        assert actions == ["model.trained", "model.takeover", "model.fallback"]


@pytest.mark.slow
def test_rules_stay_without_lightgbm(tmp_path):
    async def scenario(head):
        (control, client), random = connect(head), Random(1)
        await until(lambda: feed(client, random) or head.event("training failed"), "a training attempt")
        await control.stop()

    (tmp_path / "lightgbm.py").write_text("raise ImportError('not installed')")
    head = CoordinatorProcess(SECTION)
    head.environ = {"PYTHONPATH": os.pathsep.join(filter(None, (str(tmp_path), os.environ.get("PYTHONPATH"))))}
    with head:
        asyncio.run(scenario(head))
        model = next(row for row in ask(head, "GET", "/v1/models")[1] if row["name"] == "failure")
        assert model["state"] == "rules" and "LightGBM is unavailable" in model["error"]
