"""The commands and example in docs/getting-started/kubernetes.md, checked without a cluster."""

import argparse
import importlib
import re
import shlex
import shutil
import subprocess
from pathlib import Path
from typing import Any

import pytest
import yaml

from agent import __version__
from agent.app.settings import load
from agent.cli.commands.injector import read_agent_config
from agent.cli.main import COMMANDS
from agent.fleet.injector.pod import inject
from tests.across.integration.cli.test_documented_commands import shell_lines
from tests.harness.agent import ROOT
from tests.harness.kubernetes.chart import CHART, helm, rendered
from tests.harness.kubernetes.pod import Pod, missing, node
from tests.harness.kubernetes.validation import VERSIONS, problems
from tests.harness.proxy.upstream import Upstream, response
from tests.harness.wait import wait_until

COMMAND_LINES = shell_lines(ROOT / "docs" / "getting-started" / "kubernetes.md")
SHOP = list(yaml.safe_load_all((ROOT / "charts" / "shop.yaml").read_text()))
SERVICE = "10.99.0.1"


def of(program: str) -> Any:
    found = [line for line in COMMAND_LINES if line.startswith(f"{program} ")]
    return pytest.mark.parametrize("line", found, ids=[line[:70] for line in found])


def test_every_documented_command_is_checked() -> None:
    assert {line.split()[0] for line in COMMAND_LINES} == {"docker", "helm", "kubectl", "pilotfish"}


@of("helm")
def test_helm_commands_use_valid_charts_and_values(line: str) -> None:
    parser = argparse.ArgumentParser(exit_on_error=True)
    parser.add_argument("command", choices=("install", "upgrade", "rollback"))
    parser.add_argument("release")
    parser.add_argument("chart", nargs="?")
    parser.add_argument("--namespace")
    parser.add_argument("--set", action="append", default=[])
    for flag in ("--create-namespace", "--reuse-values", "--wait"):
        parser.add_argument(flag, action="store_true")
    args = parser.parse_args(shlex.split(line)[1:])
    assert (args.chart is None) == (args.command == "rollback")
    if args.chart is not None:
        assert (ROOT / args.chart).resolve() == CHART
        assert rendered(helm().parse_set_string(",".join(args.set)), args.release, args.namespace)


@of("kubectl")
def test_kubectl_arguments_are_valid(line: str) -> None:
    """Each command gets as far as contacting the cluster."""
    if shutil.which("kubectl") is None:
        pytest.skip("kubectl is not installed")
    words = shlex.split(line)
    words[1:1] = ["--server", "http://127.0.0.1:1"]
    done = subprocess.run(words, cwd=ROOT, capture_output=True, text=True, timeout=60, check=False)
    assert "refused" in done.stderr, done.stderr
    if "--" in words:
        parsed(words[words.index("--") + 1 :])


@of("pilotfish")
def test_pilotfish_arguments_are_valid(line: str) -> None:
    parsed(shlex.split(line))


def parsed(words: list[str]) -> None:
    parser = argparse.ArgumentParser()
    importlib.import_module(COMMANDS[words[1]][0]).add_arguments(parser)
    parser.parse_args(words[2:])


def test_the_upgrade_page_names_this_versions_image() -> None:
    assert re.findall(r"image\.tag=(\S+)", (ROOT / "docs" / "operations" / "upgrading.md").read_text()) == [__version__]


def test_image_inputs_exist() -> None:
    for line in COMMAND_LINES:
        if line.startswith("docker build"):
            text = (ROOT / shlex.split(line)[3]).read_text()
            copied = re.findall(r"^COPY (?!--from)(.*) \S+$", text, re.MULTILINE)
            assert copied
            for name in " ".join(copied).split():
                assert (ROOT / name).exists(), name


@pytest.mark.parametrize("version", VERSIONS)
def test_the_example_is_valid(version: str) -> None:
    for document in SHOP:
        assert problems(document, version) == []


@pytest.mark.skipif(bool(missing()), reason=missing() or "-")
@pytest.mark.xdist_group("transparent")
def test_the_example_does_what_the_page_says(tmp_path: Path) -> None:
    """Runs the `web` pod with the chart's agent, and a stub for `api` at its Service address."""
    files = next(one["data"] for one in rendered({}) if one["kind"] == "ConfigMap")
    for name, text in files.items():
        (tmp_path / name).write_text(text)
    config = load(tmp_path / "injector.yaml", {}).injector
    assert config is not None
    template = next(one for one in SHOP if one["kind"] == "Deployment" and one["metadata"]["name"] == "web")["spec"]["template"]
    template["metadata"]["name"] = "web-1"
    web_agent = SHOP[0]
    web_agent["data"]["pilotfish.yaml"] = web_agent["data"]["pilotfish.yaml"].replace("api.shop.svc", SERVICE)
    pod = inject(template, config, read_agent_config(config, config.agent_config, tmp_path)).pod
    with node(f"{SERVICE}/32"), Upstream(response("files"), port=80, host=SERVICE) as api, Pod(pod, SHOP) as running:
        lines = running.containers["web"].lines
        wait_until(lambda: [line for line in lines if re.fullmatch("200 age [1-9]\n", line)], "an answer from the cache")
        assert len(api.requests) == 1
        agent = running.containers["pilotfish"]
        for command in (["status", "--once"], ["why", "http://api/"]):
            assert agent.start(["pilotfish", *command]).wait(60) == 0
