"""CPU per request beside Envoy: HTTP/1.1 through two sidecars with mTLS, and the same requests through one TCP relay."""

import argparse
import json
import sys
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path
from statistics import median
from typing import Any, NamedTuple

import yaml

from agent.core.identity.authority import advance, new_request, sign
from loadtest.harness import wrk
from loadtest.harness.processes import PROXY_CORE, Process, cpu_s, get, until
from loadtest.harness.upstream import Upstream
from loadtest.proxy.proxies import Proxy, ProxyEnvironment, SkippedProxy, find

IDENTITY = "spiffe://cluster.local/ns/bench/sa/bench"
ENVOY_TYPES = "type.googleapis.com/envoy.extensions"
CONNECTIONS = 32


class Scenario(NamedTuple):
    name: str
    roles: tuple[str, ...]
    """The proxies, from the upstream towards the client."""
    path: str
    target: float | None
    """The highest acceptable ratio to Envoy's CPU time."""


SCENARIOS = (
    Scenario("HTTP/1.1 over mTLS, 1 KiB", ("server", "client"), "/plain/1k", 0.6),
    Scenario("HTTP/1.1 over mTLS, 64 KiB", ("server", "client"), "/plain/64k", None),
    Scenario("TCP relay, 1 KiB", ("relay",), "/plain/1k", 1.0),
    Scenario("TCP relay, 64 KiB", ("relay",), "/plain/64k", None),
)


def add(commands: "argparse._SubParsersAction[argparse.ArgumentParser]") -> None:
    """``python -m loadtest mtls``."""
    parser = commands.add_parser("mtls", help="CPU per request over mTLS and the TCP relay beside Envoy; exit 1 if a target is missed")
    parser.add_argument("--rounds", type=int, default=5, help="interleaved rounds (5)")
    parser.add_argument("--seconds", type=int, default=3, help="length of a round (3)")
    parser.add_argument("--interpreted", action="store_true", help="measure the build without compiled modules")
    parser.add_argument("--agent-python", help="an interpreter with an installed agent, instead of a build of this checkout")
    parser.set_defaults(run=_run)


def _run(options: argparse.Namespace) -> int:
    print("| Scenario | Agent, µs | Envoy, µs | Ratio (range) | Target |\n|---|---|---|---|---|")
    missed = False
    for scenario in SCENARIOS:
        rounds = _measure(scenario, options)
        ratios = [ours / theirs for ours, theirs in rounds]
        agent_us, envoy_us = map(median, zip(*rounds, strict=True))
        ratio = f"{median(ratios):.2f} ({min(ratios):.2f}-{max(ratios):.2f})"
        print(f"| {scenario.name} | {agent_us:.0f} | {envoy_us:.0f} | {ratio} | {scenario.target or 'none'} |")
        missed |= scenario.target is not None and median(ratios) > scenario.target
    return int(missed)


def _measure(scenario: Scenario, options: argparse.Namespace) -> list[list[float]]:
    """The agent's and Envoy's microseconds per request in each round, after one round of warm-up."""
    with tempfile.TemporaryDirectory() as temporary, ExitStack() as stack:
        folder = Path(temporary)
        folder.chmod(0o755)  # for nginx's workers
        upstream = Upstream(folder)
        stack.callback(upstream.stop)
        place = ProxyEnvironment(folder, upstream.port, options.agent_python)
        files = certificates(folder)
        chains = [_start(stack, name, scenario, place, files) for name in ("agent-pure" if options.interpreted else "agent", "envoy")]
        return [[_load(chain, scenario, options.seconds) for chain in chains] for _ in range(options.rounds + 1)][1:]


def certificates(folder: Path) -> dict[str, str]:
    now = time.time()
    root = advance(None, now, 0, 86_400, 0).roots[0]
    key, request = new_request()
    texts = {"certificate": sign(root, request, IDENTITY, now, 86_400), "key": key.decode(), "authorities": root.certificate}
    for name, text in texts.items():
        (folder / name).write_text(text)
    return {name: str(folder / name) for name in texts}


def _start(stack: ExitStack, name: str, scenario: Scenario, place: ProxyEnvironment, files: dict[str, str]) -> list[Proxy]:
    chain, port = [], place.upstream_port
    for role in scenario.roles:
        (place.directory / role).mkdir(exist_ok=True)
        proxy = find(name, ProxyEnvironment(place.directory / role, port, place.agent_python))
        if isinstance(proxy, SkippedProxy):
            sys.exit(f"{name}: {proxy.reason}")
        path = proxy.log.with_name("envoy.yaml" if name == "envoy" else "agent.yaml")
        config = yaml.safe_load(path.read_text())
        (_configure_envoy if name == "envoy" else _configure_agent)(config, role, files)
        path.write_text(json.dumps(config))
        process = proxy.process = Process(proxy.command, PROXY_CORE, proxy.log, proxy.cwd)
        stack.callback(process.stop)
        chain.append(proxy)
        port = proxy.port
    until(lambda: get(port, scenario.path)[0] == 200, process, name, 90)
    return chain


def _configure_agent(config: dict[str, Any], role: str, files: dict[str, str]) -> None:
    listen, service = config["listen"], config["services"]["web"]
    config["drain"] = {"delay": 0}
    del service["cache"]
    if role == "relay":
        listen.update(tcp={"web": listen["egress"]}, egress=None)
    elif role == "client":
        config["identity"] = files
        service["identity"] = IDENTITY
    else:
        config["identity"] = {**files, "authorization": {"rules": [{"callers": [IDENTITY]}]}}
        config["application"] = config.pop("services")["web"]
        listen.update(ingress=listen["egress"], egress=None)


def _configure_envoy(config: dict[str, Any], role: str, files: dict[str, str]) -> None:
    """Like the agent: TLS 1.3, a check of the peer's identity, and that identity in a header."""
    chain, cluster = config["static_resources"]["listeners"][0]["filter_chains"][0], config["static_resources"]["clusters"][0]
    if role == "relay":
        relay = {"@type": f"{ENVOY_TYPES}.filters.network.tcp_proxy.v3.TcpProxy", "stat_prefix": "tcp", "cluster": "web"}
        chain["filters"] = [{"name": "envoy.filters.network.tcp_proxy", "typed_config": relay}]
        return
    manager = chain["filters"][0]["typed_config"]
    del manager["http_filters"][:-1]  # the cache
    tls: dict[str, object] = {
        "@type": f"{ENVOY_TYPES}.transport_sockets.tls.v3.{'Up' if role == 'client' else 'Down'}streamTlsContext",
        "common_tls_context": {
            "tls_params": {"tls_minimum_protocol_version": "TLSv1_3", "tls_maximum_protocol_version": "TLSv1_3"},
            "tls_certificates": [{"certificate_chain": {"filename": files["certificate"]}, "private_key": {"filename": files["key"]}}],
            "validation_context": {
                "trusted_ca": {"filename": files["authorities"]},
                "match_typed_subject_alt_names": [{"san_type": "URI", "matcher": {"exact": IDENTITY}}],
            },
        },
    }
    if role == "server":
        tls["require_client_certificate"] = True
        manager.update(forward_client_cert_details="SANITIZE_SET", set_current_client_cert_details={"uri": True})
    (cluster if role == "client" else chain)["transport_socket"] = {"name": "envoy.transport_sockets.tls", "typed_config": tls}


def _load(chain: list[Proxy], scenario: Scenario, seconds: int) -> float:
    before = sum(cpu_s(proxy.pid) for proxy in chain)
    counted = wrk.run(chain[-1].port, scenario.path, seconds, CONNECTIONS)
    if counted.errors or not counted.requests:
        raise RuntimeError(f"{chain[-1].name} failed requests: {counted}")
    return (sum(cpu_s(proxy.pid) for proxy in chain) - before) / counted.requests * 1e6
