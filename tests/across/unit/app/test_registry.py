"""The feature registry: consistent specs, lazy imports and lifecycle order."""

import asyncio
import subprocess
import sys
from collections import defaultdict
from pathlib import Path

import pytest
from aiohttp import ClientSession, web

from agent import features
from agent.admin.api import AdminApi
from agent.admin.metric_definitions import METRICS
from agent.admin.server import AdminServer
from agent.app.agent import Agent
from agent.app.registry import FEATURES
from agent.app.settings import parse
from agent.cli.main import COMMANDS
from agent.fleet.coordinator.part import Part
from agent.framework.config import Settings
from agent.framework.feature import Feature
from agent.framework.spec import FeatureSpec, ServiceKey, enabled_specs, resolve
from agent.runtime.log import Logger

CONFIG = 'listen: {egress: "127.0.0.1:0", admin: "127.0.0.1:0"}\ndrain: {delay: 0s}\n'


def test_every_feature_package_is_registered():
    packages = [path.parent.name for path in Path(features.__file__).parent.glob("*/spec.py")]
    assert sorted(packages) == sorted(spec.name for spec in FEATURES)


@pytest.mark.parametrize("spec", FEATURES, ids=lambda spec: spec.name)
def test_spec_refers_to_things_that_exist(spec):
    assert not spec.factory or issubclass(resolve(spec.factory), Feature)
    assert not spec.validate or callable(resolve(spec.validate))
    assert not spec.admin or issubclass(resolve(spec.admin.handlers), AdminApi)
    assert all(issubclass(resolve(part), Part) for part in spec.coordinator_parts)
    assert set(spec.requires) <= {other.name for other in FEATURES}
    assert {path.split(".")[0] for path in (*spec.sections, *spec.reloadable, *spec.secrets)} <= set(Settings.__struct_fields__)
    assert not spec.status or spec.status.keys() == resolve(spec.status_types).keys()
    for name, command in spec.commands.items():
        assert COMMANDS[name] == command
        assert callable(resolve(f"{command[0]}:run"))


def test_no_metric_is_defined_twice():
    names = [*METRICS, *(name for spec in FEATURES if spec.metrics for name in resolve(spec.metrics))]
    assert len(names) == len(set(names))


def test_requirements_are_transitive():
    specs = [
        FeatureSpec("a", lambda settings: False),
        FeatureSpec("b", lambda settings: True, requires=("c",)),
        FeatureSpec("c", lambda settings: False, requires=("a",)),
        FeatureSpec("d", lambda settings: False),
    ]
    assert [spec.name for spec in enabled_specs(specs, Settings())] == ["a", "b", "c"]


OPTIONAL_PACKAGES = (
    *("access", "backup", "cluster", "consensus", "database", "documents", "fleet", "roleplay"),
    *("cache.objects", "cache.peers", "cache.prefetch", "cache.redis", "proxy.mesh", "proxy.otlp", "runtime.api"),
)
SHARED_TYPES = {
    "agent.fleet.control.core.health",
    "agent.fleet.discovery.messages",
    "agent.fleet.identity.callers",
    "agent.fleet.kubernetes.declared_probes",
    "agent.fleet.ports",
    "agent.runtime.api.admission",
    "agent.runtime.api.errors",
}
"""The settings and the agent's context refer to these."""


def modules_after(script):
    script += "\nimport sys; print(*sys.modules)"
    return subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, check=True, timeout=120).stdout.split()


def test_specs_import_no_implementation():
    packages = {name.split(".")[1] for name in modules_after("import agent.cli.main") if name.startswith("agent.")}
    assert packages == {"cli", "app", "features", "framework"}


def test_disabled_features_load_only_their_spec_and_config():
    loaded = modules_after(f"""
import asyncio
from aiohttp import ClientSession
import agent.cli.commands.agent
from agent.admin.metrics import render
from agent.admin.server import AdminServer
from agent.app.agent import Agent
from agent.app.settings import parse
from agent.runtime.log import Logger

async def main():
    agent = Agent(parse({CONFIG!r}, {{}}), Logger("error"))
    admin = AdminServer(agent, agent.features, None)
    await agent.start()
    await admin.start("127.0.0.1:0")
    async with ClientSession(f"http://{{admin.address}}") as session:
        assert [(await session.get(path)).status for path in ("/status", "/clusters", "/routes", "/unknown")] == [200, 200, 200, 404]
    await render(agent, agent.features)

asyncio.run(main())
""")
    assert {name.split(".", 3)[3] for name in loaded if name.startswith("agent.features.") and name.count(".") > 2} == {"spec"}
    optional = tuple(f"agent.{name}." for name in OPTIONAL_PACKAGES)
    leaves = [name for name in loaded if name.startswith(optional) and not any(other.startswith(f"{name}.") for other in loaded)]
    assert {name for name in leaves if not name.endswith((".config", "_config"))} == SHARED_TYPES
    assert not {"redis", "hiredis", "cryptography", "psutil", "rich", "numpy"} & set(loaded)


class Calls(defaultdict):
    """Feature names by hook, in call order."""

    failing = ""

    def feature(self, name):
        def record(hook):
            def method(feature, *arguments):
                self[hook].append(name)
                self["all"].append(hook)
                if hook == "start" and name == self.failing:
                    raise OSError("address in use")
                return getattr(Feature, hook)(feature, *arguments)

            return method

        hooks = ("setup", "reconfigure", "start", "abort", "started", "withdraw", "hand_over", "drain", "stop")
        return type(name, (Feature,), {hook: record(hook) for hook in hooks})

    def assert_order(self, hook, *names):
        assert tuple(name for name in self[hook] if name in names) == names


@pytest.fixture
def calls(monkeypatch):
    calls = Calls(list)
    monkeypatch.setattr("agent.framework.feature.resolve", calls.feature)
    return calls


async def run_all_features():
    specs = [spec._replace(enabled=lambda settings: True, factory=spec.name) for spec in FEATURES]
    agent = Agent(parse(CONFIG, {}), Logger("error"), specs)
    try:
        await agent.start()
        agent.started("127.0.0.1:1")
    finally:
        await agent.drain()
        await agent.stop()


def test_start_drain_and_stop_order(calls):
    asyncio.run(run_all_features())
    phases = ("setup", "reconfigure", "start", "started", "withdraw", "hand_over", "drain", "stop")
    assert calls["all"] == [phase for phase in phases for _ in FEATURES]
    calls.assert_order("setup", "cluster", "control", "shards")
    calls.assert_order("start", "cluster", "consensus", "objects", "api", "shared_cache", "tiers", "coordinator")
    calls.assert_order("withdraw", "shared_cache", "cluster")
    calls.assert_order("hand_over", "shards", "control", "consensus")
    calls.assert_order(
        "stop", "control", "coordinator", "api", "consensus", "objects", "prefetch", "shared_cache", "tiers", "cluster", "tracing"
    )
    for spec in FEATURES:
        if "api" in spec.requires:
            calls.assert_order("start", spec.name, "api")


def test_a_failed_start_aborts_earlier_features(calls):
    calls.failing = "api"
    with pytest.raises(OSError, match="address in use"):
        asyncio.run(run_all_features())
    assert calls["start"] == [*reversed(calls["abort"]), "api"]


def test_a_reload_starts_a_newly_enabled_feature_once(calls):
    async def main():
        agent = Agent(parse(CONFIG, {}), Logger("error"), [FeatureSpec("late", lambda settings: settings.why.recent == 7, factory="late")])
        await agent.start()
        assert calls["all"] == []
        for _ in range(2):
            agent.install(parse(CONFIG + "why: {recent: 7}", {}))
            await asyncio.sleep(0)
        assert calls["all"] == ["setup", "reconfigure", "start", "started", "reconfigure"]
        await agent.drain()
        await agent.stop()

    asyncio.run(main())


PART_METRICS = {"pilotfish_example": ("gauge", (), "An example")}
LABEL = ServiceKey("label")


class ExamplePart(Part):
    name = "example"

    def stats(self):
        return [("example", (), 3.0)]


class ExampleFeature(Feature):
    def setup(self, settings):
        self.agent.provide(LABEL, "seen")
        self.agent.admin_middlewares.append(self.label)

    @web.middleware
    async def label(self, request, handler):
        response = await handler(request)
        response.headers["X-Label"] = self.agent.require(LABEL)
        return response


def test_features_extend_the_coordinator_and_the_admin_server():
    specs = [
        *FEATURES,
        FeatureSpec("on", lambda settings: True, factory=f"{__name__}:ExampleFeature"),
        FeatureSpec("off", lambda settings: False, coordinator_parts=(f"{__name__}:ExamplePart",), metrics=f"{__name__}:PART_METRICS"),
    ]

    async def main():
        agent = Agent(parse(CONFIG + 'coordinator: {listen: "127.0.0.1:0", agents: {bind: "127.0.0.1:0"}}', {}), Logger("error"), specs)
        admin = AdminServer(agent, agent.features, None)
        await agent.start()
        await admin.start("127.0.0.1:0")
        async with ClientSession() as session, session.get(f"http://{admin.address}/metrics") as response:
            assert response.headers["X-Label"] == "seen"
            assert "pilotfish_example 3.0" in await response.text()
        await agent.drain()
        await agent.stop()
        await admin.stop()

    asyncio.run(main())
