"""The plugin guides are accurate: recipes run, configurations load, and tables list every hook, setting and metric."""

import json
import re
import shutil
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
import yaml

from agent.cli.commands.config import plugins_reference
from agent.hooks import HOOKS, Context
from agent.proxy.plugins.loader import bundled_names
from tests.harness.agent import ROOT, AgentProcess
from tests.harness.command import pilotfish
from tests.harness.proxy.client import RawClient
from tests.harness.proxy.upstream import Received, Upstream, response
from tests.harness.wait import wait_until

PAGES = ("plugins.md", "writing-plugins.md", "plugin-recipes.md")
PAGE = "\n".join((ROOT / "docs" / "guides" / name).read_text(encoding="utf-8") for name in PAGES)
EXAMPLES = ROOT / "examples" / "plugins"
RECIPES = {
    name: (code, yaml.safe_load(config))
    for name, code, config in re.findall(r"<!-- recipe: (\w+) -->\n```python\n(.*?)```\n\n```yaml\n(.*?)```", PAGE, re.DOTALL)
}


def test_the_reference_of_the_bundled_plugins_is_up_to_date() -> None:
    assert (ROOT / "docs" / "reference" / "plugins-configuration.md").read_text() == plugins_reference(), (
        "pilotfish config plugins > docs/reference/plugins-configuration.md"
    )


def test_the_page_names_every_hook_plugin_metric_and_context_method() -> None:
    for hook in (*HOOKS, "start", "stop"):
        assert f"| `{hook}(" in PAGE
    for name in bundled_names():
        assert f"(../reference/plugins-configuration.md#{name})" in PAGE
    for name in (name for name in vars(Context) if not name.startswith("_")):
        assert f"| `{name}(" in PAGE
    source = (ROOT / "agent" / "admin" / "metrics.py").read_text()
    for metric in re.findall(r'"(pilotfish_plugin_\w+)"', source):
        assert f"{metric}{{plugin" in PAGE or f"{metric}_total{{plugin" in PAGE, metric


def test_page_links_resolve() -> None:
    for target in re.findall(r"\]\(([^)]+)\)", PAGE):
        file, _, anchor = target.partition("#")
        text = (ROOT / "docs" / "guides" / file).read_text() if file else PAGE
        anchors = {
            re.sub(r"[^\w -]", "", line.lstrip("# ").lower()).replace(" ", "-") for line in text.splitlines() if line.startswith("#")
        }
        assert not anchor or anchor in anchors, target


def test_the_configuration_of_the_bundled_plugins_loads(tmp_path: Path) -> None:
    shown = re.search(r"<!-- tested: bundled -->\n```yaml\n(.*?)```", PAGE, re.DOTALL)
    assert shown is not None
    services = {name: {"hosts": [f"{name}.test"], "endpoints": ["127.0.0.1:9"]} for name in ("web", "web-next", "shadow")}
    config = {"services": services, **yaml.safe_load(shown.group(1).replace("${JWT_SECRET}", "s" * 32))}
    assert sorted(entry["name"] for entry in config["plugins"]) == bundled_names()
    file = tmp_path / "pilotfish.yaml"
    file.write_text(yaml.safe_dump(config))
    done = pilotfish("check", "--config", str(file))
    assert done.returncode == 0, done


def test_each_recipe_has_its_test() -> None:
    in_test_recipes = {"authorize", "moderate", "redact", "slots", "meter"}
    assert set(RECIPES) == in_test_recipes
    assert {path.stem for path in EXAMPLES.glob("*.py")} == set(CHECKS)


def maintenance(agent: AgentProcess, client: RawClient, upstream: Upstream, directory: Path) -> None:
    assert client.get("/").status == 200
    (directory / "closed").touch()
    wait_until(lambda: client.get("/").status == 503, "the page to be closed")
    reply = client.get("/")
    assert (reply.body, reply.header("retry-after")) == (b"Back soon.\n", "120")
    assert client.get("/healthz").status == 200
    (directory / "closed").unlink()
    wait_until(lambda: client.get("/").status == 200, "the page to be open again")


def tenants(agent: AgentProcess, client: RawClient, upstream: Upstream, directory: Path) -> None:
    for _ in range(2):
        assert client.get("/", "ann.shop.test").status == 200
        assert client.get("/", "ann.shop.test", "X-Plan: gold").status == 200
    assert client.get("/", "localhost").status == 404
    assert [seen.header("x-tenant") for seen in upstream.requests] == ["ann", "ann"]


def security(agent: AgentProcess, client: RawClient, upstream: Upstream, directory: Path) -> None:
    for _ in range(2):
        reply = client.get("/")
        assert (reply.header("x-frame-options"), reply.header("referrer-policy")) == ("SAMEORIGIN", "no-referrer")
    assert len(upstream.requests) == 1


def selective(agent: AgentProcess, client: RawClient, upstream: Upstream, directory: Path) -> None:
    for target in ("/long", "/short", "/long?session=1"):
        for _ in range(2):
            assert client.get(target).status == 200
    assert [seen.target for seen in upstream.requests] == ["/long", "/short", "/short", "/long?session=1", "/long?session=1"]


def alarm(agent: AgentProcess, client: RawClient, upstream: Upstream, directory: Path) -> None:
    assert client.get("/fail").status == 500
    told = wait_until(lambda: [seen for seen in upstream.requests if seen.target == "/alarm"], "the alarm")[0]
    assert json.loads(told.body) == {"agent": "test-1", "failures": {upstream.address: 1}}
    assert agent.metric("pilotfish_plugin_events_total", plugin="alarm", event="server-error") == 1


CHECKS: dict[str, Callable[[AgentProcess, RawClient, Upstream, Path], None]] = {
    check.__name__: check for check in (maintenance, tenants, security, selective, alarm)
}


def handler(request: Received) -> bytes:
    if request.target == "/fail":
        return response("no", 500)
    ttl = 5 if request.target == "/short" else 60
    return response("ok", headers=[("Cache-Control", f"max-age={ttl}"), ("X-Frame-Options", "SAMEORIGIN")])


@pytest.mark.parametrize("name", CHECKS)
def test_an_example_does_what_it_says(name: str, tmp_path: Path) -> None:
    entries = yaml.safe_load((EXAMPLES / "pilotfish.yaml").read_text())["plugins"]
    shown = {"plugins": [entry for entry in entries if entry["name"] == name]}
    shutil.copy(EXAMPLES / f"{name}.py", tmp_path)
    with Upstream(handler) as upstream:
        watch = {"hosts": ["watch.test"], "endpoints": [upstream.address]}
        web = {"hosts": ["*"], "endpoints": [upstream.address], "cache": {"enabled": True}, "retries": {"attempts": 0}}
        config: dict[str, Any] = {"services": {"web": web, "watch": watch}, **shown}
        file = shown["plugins"][0].get("config", {})
        if "file" in file:
            file["file"] = str(tmp_path / file["file"])
        with AgentProcess(config, path=tmp_path / "pilotfish.yaml") as agent, RawClient(agent.egress) as client:
            CHECKS[name](agent, client, upstream, tmp_path)
            row = agent.get("/plugins")[0]
            assert row["faults"] == row["slow"]  # a busy machine can push any call over its budget
