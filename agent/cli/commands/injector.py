"""`pilotfish injector`: run the sidecar injection webhook, or patch a manifest with `--patch`."""

import argparse
import asyncio
import json
import os
import re
import signal
import sys
from asyncio import sslproto
from collections.abc import Callable
from contextlib import AsyncExitStack
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import msgspec
import yaml

from agent.app.memory_defaults import process_limit
from agent.app.registry import SIDECAR_PORTS
from agent.app.settings import ConfigError, add_config, decode, load, load_and_warn, parse
from agent.app.yaml_walk import Problem
from agent.cli.messages import fail
from agent.core.pod_environment import EPHEMERAL_VARIABLE, SECRET_VARIABLE
from agent.fleet.injector.annotations import BadPod
from agent.fleet.injector.config import InjectorConfig
from agent.fleet.injector.containers import environment
from agent.fleet.injector.inherited_proxy import Objects, resolve_inherited_proxy, sets_proxy
from agent.fleet.injector.pod import PASS_ALL, inject
from agent.fleet.injector.policy import Namespace
from agent.fleet.injector.resources import fit
from agent.runtime.byte_budget import shared_budget
from agent.runtime.log import Logger

if TYPE_CHECKING:
    from agent.fleet.injector.server import Webhook

AGENT_CONFIG_BYTES_MAX: Final = 127 * 1024
"""Linux limits an environment variable to 128 KiB, and Kubernetes an object's annotations to 256 KiB in total."""
API_CONNECTIONS_MAX: Final = 48
"""Watches hold about 15 for good. The rest serve admissions, TokenReviews and Events."""
TLS_READ_BUFFER_BYTES: Final = 4096
"""asyncio gives each TLS connection 256 KiB by default, and every agent holds a connection."""


def add_arguments(parser: argparse.ArgumentParser) -> None:
    add_config(parser)
    parser.add_argument(
        "--patch",
        metavar="FILE",
        help="print this manifest (- for standard input) with the sidecar injected into its workloads, then exit",
    )


def run(args: argparse.Namespace) -> int:
    if args.config is None and args.patch is None:
        return fail("injector", "--config FILE or --patch FILE is required", 2)
    log = Logger()
    config = InjectorConfig()
    agent_config = alone_config = PASS_ALL
    try:
        if args.config is not None:
            settings = load_and_warn(Path(args.config), os.environ)
            log = Logger(settings.log.level, settings.log.format)
            config = settings.injector or config
            agent_config = read_agent_config(config, config.agent_config, Path(args.config).parent)
            alone_config = read_agent_config(config, config.alone_config, Path(args.config).parent)
    except ConfigError as error:
        print(error, file=sys.stderr)
        return 2
    if args.patch is not None:
        return _patch(args.patch, config, agent_config)
    return asyncio.run(_serve(config, (agent_config, alone_config), log))


def read_agent_config(config: InjectorConfig, name: str, folder: Path) -> str:
    """Read and validate an agent configuration file. Raises ConfigError."""
    if not name:
        return PASS_ALL
    path = folder / name
    _check(config, partial(load, path), lambda: decode(path.read_bytes()))
    return _within_limit(decode(path.read_bytes()), str(path))


def _check(config: InjectorConfig, validate: Callable[[dict[str, str]], object], text: Callable[[], str]) -> None:
    """Raises ConfigError, except for values from a pod's Secret, which only its agent can check."""
    environ = _sample_environment(config)
    try:
        validate(environ)
    except ConfigError as error:
        if any(not problem.path for problem in error.problems):  # unreadable, or not YAML
            raise
        lines = text().splitlines()
        unknown = {number for number, line in enumerate(lines, 1) if set(re.findall(r"\$\{(\w+)\}", line)) - environ.keys()}
        if problems := [problem for problem in error.problems if not config.defaults.secret or problem.line not in unknown]:
            raise ConfigError(error.source, problems) from None


def _sample_environment(config: InjectorConfig) -> dict[str, str]:
    """An agent's variables, with stand-ins for the values of its pod."""
    pod = {"POD_NAME": "pod", "POD_NAMESPACE": "default", "POD_IP": "192.0.2.1" if config.ip_families[0] == "ipv4" else "2001:db8::1"}
    if config.issuer is not None and config.defaults.mtls != "disabled":
        pod["PILOTFISH_IDENTITY"] = json.dumps({"all_ports": True, "issuer": {"url": config.issuer.url, "trust_bundle": ""}})
    sidecar, _ = fit(config.defaults, {"containers": [{}]}, ())
    return pod | {
        one["name"]: one["value"]
        for one in environment(config, sidecar)
        if "value" in one and one["name"] not in (SECRET_VARIABLE, EPHEMERAL_VARIABLE)
    }


def _within_limit(text: str, source: str) -> str:
    if len(text.encode()) > AGENT_CONFIG_BYTES_MAX:
        raise ConfigError(source, [Problem("", f"found {len(text.encode())} bytes, expected at most {AGENT_CONFIG_BYTES_MAX}")])
    return text


def _apply_config_map(webhook: Webhook, listeners: list[Callable[[InjectorConfig], None]], log: Logger, files: dict[str, str]) -> None:
    def agent_config(name: str) -> str:
        text = files[name] if name else PASS_ALL
        _check(config, partial(parse, text, source=name), lambda: text)
        return _within_limit(text, name)

    try:
        config = parse(files["injector.yaml"], os.environ, "injector.yaml").injector or InjectorConfig()
        webhook.update_fleet(config, (agent_config(config.agent_config), agent_config(config.alone_config)))
        for listener in listeners:
            listener(config)
    except (ConfigError, KeyError) as error:
        log.warning("ConfigMap not applied", error=f"no key {error}" if isinstance(error, KeyError) else str(error))


async def _serve(config: InjectorConfig, agent_configs: tuple[str, str], log: Logger) -> int:
    from agent.features.injector.metrics import render_injector
    from agent.fleet.injector.caller_recorder import CallerRecorder
    from agent.fleet.injector.cluster_state import ClusterState
    from agent.fleet.injector.discovery.server import DiscoveryServer, streams_within
    from agent.fleet.injector.issuer import Issuer
    from agent.fleet.injector.pod_watch import PodWatch
    from agent.fleet.injector.records import Records
    from agent.fleet.injector.secret_copies import SecretCopies
    from agent.fleet.injector.server import Webhook
    from agent.fleet.kubernetes.client import Kubernetes, own_cluster
    from agent.runtime.sockets import open_files

    open_files()
    shared_budget().follow(process_limit(os.environ))
    sslproto.SSLProtocol.max_size = TLS_READ_BUFFER_BYTES
    webhook = Webhook(config, agent_configs, log, render_injector, SIDECAR_PORTS)
    addresses = {}
    async with asyncio.TaskGroup() as tasks, AsyncExitStack() as cleanup:  # a crashed task ends the process
        try:
            if config.api is not None:
                server = config.api.server or own_cluster(os.environ)
                api = Kubernetes(server, config.api.token_file, config.api.authorities, connections_max=API_CONNECTIONS_MAX)
                cleanup.push_async_callback(api.close)
                state = webhook.cluster = ClusterState(api, config.api, log)
                listeners: list[Callable[[InjectorConfig], None]] = []
                if config.api.openshift:
                    webhook.openshift = api
                watching = state.run(Path(config.certificate).with_name("ca.crt"), partial(_apply_config_map, webhook, listeners, log))
                cleanup.callback(tasks.create_task(watching).cancel)
                if config.secret_files:
                    copies = SecretCopies(api, config, state, log)
                    listeners.append(lambda latest: copies.set_namespaces(latest.secret_namespaces))
                    cleanup.callback(tasks.create_task(copies.run()).cancel)
                if config.discovery is not None:
                    records = Records(api, config.api.config_map, log) if config.api.config_map else None
                    discovery = webhook.stats.discovery = DiscoveryServer(api, log, streams_within(process_limit(os.environ)), records)
                    cleanup.push_async_callback(discovery.stop)
                    cleanup.callback(tasks.create_task(discovery.run()).cancel)
                    pods = PodWatch(api, state, webhook.latest, log)  # only discovery may read pods
                    discovery.follow_pod = pods.subscription
                    listeners.append(lambda latest: pods.configuration_changed())
                    cleanup.callback(tasks.create_task(pods.run()).cancel)
                    addresses["discovery"] = await discovery.listen(config.discovery.listen)
                if config.issuer is not None:
                    issuer = webhook.stats.issuer = Issuer(config.issuer, api, log)
                    cleanup.push_async_callback(issuer.stop)
                    if config.discovery is not None:
                        discovery.mount(issuer.app)
                        if records is not None:
                            recorder = CallerRecorder(records, pods, log)
                            recorder.mount(issuer.app)
                            cleanup.callback(tasks.create_task(recorder.run()).cancel)
                    addresses["issuer"] = await issuer.start()
                    cleanup.callback(tasks.create_task(issuer.run()).cancel)
            cleanup.push_async_callback(webhook.stop)
            await webhook.start()
        except (OSError, ValueError) as error:
            log.error("cannot start", error=str(error))
            return 2
        stop = asyncio.Event()
        for number in (signal.SIGTERM, signal.SIGINT):
            asyncio.get_running_loop().add_signal_handler(number, stop.set)
        log.info("ready", pid=os.getpid(), listen=webhook.address, **addresses)
        await stop.wait()
    return 0


class _Source(msgspec.Struct):
    """A ConfigMap or Secret."""

    kind: str
    metadata: dict[str, Any] = {}
    data: dict[Any, Any] | None = None
    stringData: dict[Any, Any] | None = None


def _patch(name: str, config: InjectorConfig, agent_config: str) -> int:
    try:
        text = sys.stdin.read() if name == "-" else Path(name).read_text(encoding="utf-8")
        documents = [document for document in yaml.safe_load_all(text) if document is not None]
    except (OSError, UnicodeDecodeError, yaml.YAMLError, RecursionError) as error:
        print(f"{name}: {str(error) or type(error).__name__}", file=sys.stderr)
        return 2
    try:
        objects = _flatten(documents)
        made = [_with_agents(document, config, agent_config, objects) for document in documents]
    except (BadPod, msgspec.ValidationError) as error:
        print(f"{name}: {error}", file=sys.stderr)
        return 2
    print(yaml.safe_dump_all(made, sort_keys=False, width=140), end="")
    return 0


def _flatten(documents: list[Any]) -> list[Any]:
    """Replace each list, such as `kubectl get` prints, with its items."""
    found: list[Any] = []
    for document in documents:
        items = document.get("items") if isinstance(document, dict) else None
        found += _flatten(items) if isinstance(items, list) else [document]
    return found


def _namespaces(documents: list[Any]) -> dict[str, Namespace]:
    """The manifest's own Namespaces, by name. Raises msgspec.ValidationError."""
    found = [one for one in documents if isinstance(one, dict) and one.get("kind") == "Namespace" and isinstance(one.get("metadata"), dict)]
    stated = [{key: value for key, value in one["metadata"].items() if value is not None} for one in found]
    return {namespace.name: namespace for namespace in msgspec.convert(stated, list[Namespace])}


def _objects(documents: list[Any], namespace: str) -> Objects:
    """The manifest's own ConfigMaps and Secrets in a namespace. Raises msgspec.ValidationError."""
    found = [one for one in documents if isinstance(one, dict) and one.get("kind") in ("ConfigMap", "Secret")]
    return {
        (one.kind, str(one.metadata.get("name"))): {*(one.data or ()), *(one.stringData or ())}
        for one in msgspec.convert(found, list[_Source])
        if (one.metadata.get("namespace") or "") == namespace
    }


def _pod_with_agent(pod: dict[str, Any], config: InjectorConfig, agent_config: str, documents: list[Any], name: str) -> dict[str, Any]:
    namespace = _namespaces(documents).get(name, Namespace(name))
    add_agent = partial(inject, config=config, agent_config=agent_config, ports=SIDECAR_PORTS, namespace=namespace)
    found = add_agent(pod)
    if sets_proxy(found.pod):
        missing = resolve_inherited_proxy(pod, _objects(documents, name))
        found = add_agent(pod)
        for source in missing:
            print(f"pilotfish: {source} is not in the manifest, so the agent replaces any HTTP_PROXY that it defines", file=sys.stderr)
    for text in found.warnings or (found.reason,) * bool(found.reason):
        print(text, file=sys.stderr)
    return found.pod


def _with_agents(document: Any, config: InjectorConfig, agent_config: str, documents: list[Any], name: str = "") -> Any:
    """Inject the agent into a pod, a pod template or a list's items. `name` is the enclosing object's namespace."""
    if not isinstance(document, dict):
        return document
    if isinstance(metadata := document.get("metadata"), dict):
        name = name or str(metadata.get("namespace") or "")
    nested = partial(_with_agents, config=config, agent_config=agent_config, documents=documents, name=name)
    if document.get("kind") == "Pod":
        return _pod_with_agent(document, config, agent_config, documents, name)
    if isinstance(document.get("items"), list):
        return {**document, "items": [nested(item) for item in document["items"]]}
    spec = document.get("spec")
    if isinstance(spec, dict):
        if (
            isinstance(spec.get("template"), dict)
            and isinstance(spec["template"].get("spec"), dict)
            and "containers" in spec["template"]["spec"]
        ):
            pod = nested({"kind": "Pod", **spec["template"]})
            return {**document, "spec": {**spec, "template": {key: value for key, value in pod.items() if key != "kind"}}}
        if isinstance(spec.get("jobTemplate"), dict):
            return {**document, "spec": {**spec, "jobTemplate": nested(spec["jobTemplate"])}}
    return document
