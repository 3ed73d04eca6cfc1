"""docker/ without an engine: the Compose file is valid, its mounts exist and its configurations load."""

import argparse
import importlib
import ipaddress
import json
import os
import shlex
import subprocess
import sys
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any

import pytest
import yaml

from agent.app.settings import load, read
from agent.cli.main import COMMANDS
from tests.across.integration.cli.test_documented_commands import shell_lines
from tests.harness.packaging.compose import ComposeStack, host_name, network_owner, read_services
from tests.harness.programs import require_program
from tests.harness.wait import wait_until

ROOT = Path(__file__).resolve().parents[4]
DOCKER = ROOT / "docker"
STACK_START_S = 180
SCRIPTS = sorted(DOCKER.glob("*/*.sh"))


def said(*words: str) -> str:
    done = subprocess.run(words, cwd=ROOT, capture_output=True, text=True, timeout=60, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


@pytest.fixture(scope="module")
def services() -> dict[str, Any]:
    return read_services()


def hosts(services: dict[str, Any]) -> dict[str, str]:
    """The name under which other containers reach each service."""
    owners = {name: network_owner(name, one) for name, one in services.items()}
    return {name: host_name(owner, services[owner]) for name, owner in owners.items()}


def test_replicas_have_the_settings_that_a_standby_must_share(services: dict[str, Any]) -> None:
    limits = {word for word in services["postgres"]["command"] if word.startswith("max_")}
    for name in ("postgres-replica-1", "postgres-replica-2"):
        assert limits and limits <= set(services[name]["command"])


def test_data_is_in_named_volumes(services: dict[str, Any]) -> None:
    folders = {name: [services[name]["environment"]["PGDATA"]] for name in ("postgres", "postgres-b")}
    for name, service in services.items():
        if service.get("image") == "pilotfish:local":
            settings = load(DOCKER / "etc" / Path(service["command"][-1]).name, service.get("environment") or {})
            folders[name] = [section.data for section in (settings.consensus, settings.documents) if section is not None]
    sources = []
    for name, paths in folders.items():
        named = [one for one in services[name]["volumes"] if one["type"] == "volume" and one.get("source") and not one.get("read_only")]
        sources += [one["source"] for one in named]
        assert all(any(Path(path).is_relative_to(one["target"]) for one in named) for path in paths), name
    assert len(sources) == len(set(sources)) == 9


def test_data_in_an_anonymous_volume_is_adopted_once(tmp_path: Path) -> None:
    old, new = tmp_path / "old", tmp_path / "new"
    adopt = ("sh", "docker/volumes/adopt.sh", str(old), str(new))
    old.mkdir()
    said(*adopt, "test", "!", "-e", str(new))
    (old / "chat").write_text("first")
    assert said(*adopt, "cat", str(new / "chat")) == "first"
    (new / "chat").write_text("second")
    assert said(*adopt, "cat", str(new / "chat")) == "second"


def test_shared_networks_outlive_their_users_and_everything_gets_signals(services: dict[str, Any]) -> None:
    for name, service in services.items():
        if (owner := network_owner(name, service)) != name:
            assert services[owner]["entrypoint"] == ["sleep", "infinity"], name
        assert service.get("init") or not service["image"].endswith(":local"), name


def test_compose_file_is_valid_and_mounts_exist(services: dict[str, Any]) -> None:
    assert {"coordinator", "eu-1-agent", "us-2-agent", "ap-1", "redis-3", "postgres-replica-2", "prometheus", "grafana", "kafka"} <= set(
        services
    )
    for name, service in services.items():
        for volume in service.get("volumes", ()):
            assert volume["type"] == "volume" or Path(volume["source"]).exists(), (name, volume)
        for port in service.get("ports", ()):
            assert port["host_ip"] == "127.0.0.1", name


def test_agent_and_coordinator_configurations_load(services: dict[str, Any]) -> None:
    ours = {name: service for name, service in services.items() if service.get("image") == "pilotfish:local"}
    assert len(ours) == 12
    seen = set()
    for name, service in ours.items():
        kind, option, inside = service["command"]
        assert (kind, option) in {("agent", "--config"), ("coordinator", "--config")}
        settings = load(DOCKER / "etc" / Path(inside).name, service.get("environment") or {})
        seen.add(settings.agent.id)
        known = {
            endpoint if isinstance(endpoint, str) else endpoint.address for one in settings.services.values() for endpoint in one.endpoints
        }
        assert {address.partition(":")[0] for address in known} <= set(hosts(services).values()), name
        assert service["read_only"] and service["cap_drop"] == ["ALL"]
    assert len(seen) == 12


def test_agents_have_no_destinations_and_no_warnings_without_profiles(services: dict[str, Any]) -> None:
    loaded = read(DOCKER / "etc" / "agent.yaml", services["eu-1-agent"]["environment"])
    documents, access = loaded.settings.documents, loaded.settings.access
    assert documents is not None and access is not None
    assert (documents.webhooks, loaded.settings.chat.qdrant, access.audit, loaded.warnings) == ({}, "", None, [])


def test_agents_start_after_every_profiles_job(services: dict[str, Any]) -> None:
    jobs = {f"{profile}-profile" for service in services.values() for profile in service.get("profiles", ())}
    members = [service for service in services.values() if "/etc/pilotfish/profiles.sh" in (service.get("entrypoint") or ())]
    assert len(members) == 6
    for service in members:
        assert {name for name, dependency in service["depends_on"].items() if not dependency["required"]} == jobs


def test_each_image_of_ours_is_built_once(services: dict[str, Any]) -> None:
    """Compose builds in parallel, and the engine rejects a duplicate name: `image … already exists`."""
    ours = [one for one in services.values() if one["image"].endswith(":local")]
    built = [one for one in ours if "build" in one]
    assert sorted(one["image"] for one in built) == sorted({one["image"] for one in ours})
    assert not any(one.get("profiles") for one in built)
    assert {one["pull_policy"] for one in ours} == {"never"}


def test_image_inputs_exist() -> None:
    said(require_program("hadolint"), "docker/Dockerfile")
    ignored = (ROOT / ".dockerignore").read_text(encoding="utf-8").split()
    for line in (DOCKER / "Dockerfile").read_text(encoding="utf-8").splitlines():
        if line.startswith("COPY ") and "--from" not in line:
            for name in line.split()[1:-1]:
                assert (ROOT / name).exists() and name not in ignored, name


def test_prometheus_config_loads_and_scrapes_every_agent(services: dict[str, Any], tmp_path: Path) -> None:
    config = (DOCKER / "prometheus.yaml").read_text(encoding="utf-8")
    rules = next(one for one in services["prometheus"]["volumes"] if one["target"] == "/etc/prometheus/rules")
    (tmp_path / "prometheus.yaml").write_text(config.replace(rules["target"], rules["source"]), encoding="utf-8")
    scraped = yaml.safe_load(config)["scrape_configs"][0]
    targets = [target.partition(":")[0] for target in scraped["static_configs"][0]["targets"]] + scraped["dns_sd_configs"][0]["names"]
    agents = {host for name, host in hosts(services).items() if services[name].get("image") == "pilotfish:local"}
    assert set(targets) == agents
    said(require_program("promtool"), "check", "config", str(tmp_path / "prometheus.yaml"))


def test_grafana_finds_its_dashboards_and_prometheus(services: dict[str, Any]) -> None:
    provider = yaml.safe_load((DOCKER / "grafana" / "dashboards.yaml").read_text(encoding="utf-8"))["providers"][0]
    mounted = {one["target"]: Path(one["source"]) for one in services["grafana"]["volumes"]}
    assert len(list(mounted[provider["options"]["path"]].glob("*.json"))) >= 5
    source = yaml.safe_load((DOCKER / "grafana" / "datasources.yaml").read_text(encoding="utf-8"))["datasources"][0]
    assert source["url"] == "http://prometheus:9090"


@pytest.mark.parametrize("script", SCRIPTS, ids=lambda path: path.name)
def test_scripts_are_sound(script: Path) -> None:
    said(require_program("shellcheck"), str(script))


def test_documented_services_and_options_exist(services: dict[str, Any]) -> None:
    documented = [line for page in ("laptop", "compose") for line in shell_lines(ROOT / "docs" / "getting-started" / f"{page}.md")]
    profiles = {"*", *(profile for service in services.values() for profile in service.get("profiles", ()))}
    lines = [shlex.split(line) for line in documented]
    for words in lines:
        if words[0] == "docker":
            assert words[1:4] == ["compose", "--file", "docker/compose.yaml"]
            arguments = words[4:]
            while arguments[0] == "--profile":
                assert arguments[1] in profiles
                arguments = arguments[2:]
            verb, *operands = (word for word in arguments if word != "--no-deps")
            assert verb in ("up", "down") or operands[0] in services
        if "pilotfish" in words:
            command, *options = words[words.index("pilotfish") + 1 :]
            parser = argparse.ArgumentParser()
            importlib.import_module(COMMANDS[command][0]).add_arguments(parser)
            parser.parse_args(options)
    assert len(lines) > 5


@pytest.mark.slow
@pytest.mark.timeout(600)
@pytest.mark.skipif(os.getuid() != 0, reason="networks of its own need root")
def test_services_connect_across_compose_style_networks(services: dict[str, Any], tmp_path: Path) -> None:
    """Two agents with their applications, the coordinator, and Redis, which becomes a cluster."""
    require_program("redis-cli")
    redis = [f"redis-{number}" for number in range(1, 7)]
    names = [*redis, "redis-cluster", "coordinator", "eu-1", "eu-1-agent", "eu-2", "eu-2-agent", "roleplay-eu"]
    with ComposeStack(services, ["eu-1-pod", "eu-2-pod", *names], tmp_path) as composed:

        def asked(url: str) -> Any:
            return json.loads(composed.said("redis-1", "curl", "--silent", "--fail", url) or "{}")

        def wait(condition: Callable[[], Any], what: str) -> Any:
            return wait_until(condition, what, STACK_START_S, interval_s=0.2)

        def is_ready(name: str) -> bool:
            health_check = composed.inside(name, sys.executable, "-m", "agent", "pod", "await", "--timeout", "0s")
            return subprocess.run(health_check, cwd=ROOT, check=False).returncode == 0

        wait(lambda: asked("http://coordinator:15040/v1/overview").get("counts", {}).get("alive") == 2, "both agents to report")
        documents = ("eu-1-agent", sys.executable, "-m", "agent", "documents")
        wait(lambda: "us-1" in composed.said(*documents, "status"), "the replica to name the regions that this test leaves out")
        composed.said(*documents, "bootstrap")
        for name in ("coordinator", "eu-1-agent", "eu-2-agent"):  # an agent reports before its document replica has joined
            wait(partial(is_ready, name), f"{name} to be ready")
        assert wait(lambda: asked("http://eu-1:15001/chat/now"), "an answer")["instance"] in {"eu-1", "eu-2"}
        assert composed.processes["redis-cluster"].wait(STACK_START_S) == 0
        status = [sys.executable, "-m", "agent", "status", "--once"]
        wait(lambda: "3 of 3 nodes healthy" in composed.said("eu-1-agent", *status), "the agents' L2")
        api = "http://127.0.0.1:15030/v1"
        wait(lambda: composed.said("eu-1", "curl", "-sf", "-XPUT", "-d", "ranger", f"{api}/kv/turn"), "a consensus leader")
        wait(lambda: composed.said("eu-2", "curl", "-sf", f"{api}/kv/turn") == "ranger", "the key on the other agent")
        change = json.dumps({"operations": [{"op": "set", "path": ["title"], "value": "Inn"}]})
        wait(lambda: composed.said("eu-1", "curl", "-sf", "--json", change, f"{api}/documents/scenes/tavern"), "the document's write")
        wait(lambda: "Inn" in composed.said("eu-2", "curl", "-sf", f"{api}/documents/scenes/tavern"), "the document to replicate")
        create = ("curl", "-s", "-XPUT", "-H", "If-None-Match: *", "--json", "{}", f"{api}/documents/wallets/ann")
        wait(lambda: '"strong"' in composed.said("eu-1", *create), "a conditional write")
        assert "compare_failed" in composed.said("eu-2", *create)
        wait(lambda: "<html" in composed.said("redis-1", "curl", "-sf", "http://eu-1:8081/"), "the role-play app")


def test_static_addresses_lie_outside_the_dynamic_pool(services):
    words = ("--file", "docker/compose.yaml", "config", "--format", "json")
    (ipam,) = json.loads(said(require_program("docker-compose"), *words))["networks"]["default"]["ipam"]["config"]
    for name in ("redis-1", "redis-6", "rabbitmq"):
        address = ipaddress.ip_address(services[name]["networks"]["default"]["ipv4_address"])
        assert address in ipaddress.ip_network(ipam["subnet"])
        assert address not in ipaddress.ip_network(ipam["ip_range"])
