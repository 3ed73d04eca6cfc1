"""Starts proxies in a row: a pair of sidecars with mTLS, one proxy, or one TCP relay. Also the Node servers that go behind them."""

import json
import shutil
import socket
import sys
import time
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import Any

import yaml

from agent.fleet.identity.authority import advance, new_request, sign
from loadtest.harness.processes import CLIENT_CORE, PROXY_CORE, Process, free_port, get, until
from loadtest.proxy.proxies import Proxy, ProxyEnvironment, SkippedProxy, find

IDENTITY = "spiffe://cluster.local/ns/bench/sa/bench"
ENVOY_TYPES = "type.googleapis.com/envoy.extensions"
PAIR = ("server", "client")
RELAY = ("relay",)
SINGLE = ("single",)
NODE_SCRIPTS = Path(__file__).parents[1] / "node"


class Settings:
    """What a scenario adds to the proxies' configurations. `environ` is for its wrk script."""

    def __init__(self, folder: Path, upstream_port: int) -> None:
        self.environ: dict[str, str] = {}

    def configure_agent(self, config: dict[str, Any], role: str) -> None:
        """Edit the configuration."""

    def configure_envoy(self, config: dict[str, Any], role: str) -> None:
        """Edit the configuration."""

    def haproxy_rules(self, role: str) -> list[str]:
        """Further lines for its `listen` section."""
        return []

    def warm_up_requests(self) -> int:
        return 1

    def verify(self, chain: list[Proxy]) -> None:
        """Raise RuntimeError unless the settings took effect under the load."""


def node_server(stack: ExitStack, kind: str, folder: Path) -> int:
    """Start node/server.mjs and return its port."""
    if shutil.which("node") is None:
        sys.exit("needs Node.js")
    port = free_port()
    process = Process(["node", str(NODE_SCRIPTS / "server.mjs"), kind, str(port)], CLIENT_CORE, folder / "node.log")
    stack.callback(process.stop)
    until(partial(_accepts, port), process, "the upstream")
    return port


def _accepts(port: int) -> bool:
    with socket.create_connection(("127.0.0.1", port)):
        return True


def certificates(folder: Path) -> dict[str, str]:
    now = time.time()
    root = advance(None, now, 0, 86_400, 0).roots[0]
    key, request = new_request()
    texts = {"certificate": sign(root, request, IDENTITY, now, 86_400), "key": key.decode(), "authorities": root.certificate}
    for name, text in texts.items():
        (folder / name).write_text(text)
    return {name: str(folder / name) for name in texts}


def start(
    stack: ExitStack,
    name: str,
    roles: tuple[str, ...],
    place: ProxyEnvironment,
    files: dict[str, str],
    prefix: tuple[str, ...] = (),
    settings: Settings | None = None,
) -> list[Proxy]:
    """Start one proxy for each role, from the upstream towards the client. `prefix` goes before each command."""
    chain, port = [], place.upstream_port
    for role in roles:
        (place.directory / role).mkdir(exist_ok=True)
        proxy = find(name, ProxyEnvironment(place.directory / role, port, place.agent_python))
        if isinstance(proxy, SkippedProxy):
            sys.exit(f"{name}: {proxy.reason}")
        path = proxy.log.with_name("envoy.yaml" if name == "envoy" else "agent.yaml")
        config = yaml.safe_load(path.read_text())
        (_configure_envoy if name == "envoy" else _configure_agent)(config, role, files)
        if settings is not None:
            (settings.configure_envoy if name == "envoy" else settings.configure_agent)(config, role)
        path.write_text(json.dumps(config))
        chain.append(launch(stack, proxy, prefix))
        port = proxy.port
    return chain


def launch(stack: ExitStack, proxy: Proxy, prefix: tuple[str, ...] = ()) -> Proxy:
    process = proxy.process = Process([*prefix, *proxy.command], PROXY_CORE, proxy.log, proxy.cwd)
    stack.callback(process.stop)
    until(partial(_is_ready, proxy), process, proxy.name, 90)
    return proxy


def _is_ready(proxy: Proxy) -> bool:
    return get(proxy.admin_port, proxy.ready_path)[0] == 200


def _configure_agent(config: dict[str, Any], role: str, files: dict[str, str]) -> None:
    listen, service = config["listen"], config["services"]["web"]
    config["drain"] = {"delay": 0}
    del service["cache"]
    if role == "relay":
        listen.update(tcp={"web": listen["egress"]}, egress=None)
    elif role == "client":
        config["identity"] = files
        service["identity"] = IDENTITY
    elif role == "server":
        config["identity"] = {**files, "authorization": {"rules": [{"callers": [IDENTITY]}]}}
        config["application"] = config.pop("services")["web"]
        listen.update(ingress=listen["egress"], egress=None)


def _configure_envoy(config: dict[str, Any], role: str, files: dict[str, str]) -> None:
    """Like the agent: the client's HTTP version, TLS 1.3, a check of the peer's identity, and that identity in a header.

    Everything optional is off, although the agent keeps its retries and ejection, so that no setting of ours slows Envoy down.
    """
    chain, cluster = config["static_resources"]["listeners"][0]["filter_chains"][0], config["static_resources"]["clusters"][0]
    del cluster["outlier_detection"], cluster["lb_policy"]
    if role == "relay":
        relay = {"@type": f"{ENVOY_TYPES}.filters.network.tcp_proxy.v3.TcpProxy", "stat_prefix": "tcp", "cluster": "web"}
        chain["filters"] = [{"name": "envoy.filters.network.tcp_proxy", "typed_config": relay}]
        return
    manager = chain["filters"][0]["typed_config"]
    del manager["http_filters"][:-1]  # the cache
    manager.update(codec_type="AUTO", upgrade_configs=[{"upgrade_type": "websocket"}])
    del manager["use_remote_address"]
    manager["route_config"]["virtual_hosts"][0]["routes"][0]["route"] = {"cluster": "web", "timeout": "0s"}
    cluster["circuit_breakers"] = {"thresholds": [dict.fromkeys(("max_connections", "max_pending_requests", "max_requests"), 1 << 20)]}
    cluster["typed_extension_protocol_options"] = {
        "envoy.extensions.upstreams.http.v3.HttpProtocolOptions": {
            "@type": f"{ENVOY_TYPES}.upstreams.http.v3.HttpProtocolOptions",
            "use_downstream_protocol_config": {"http_protocol_options": {}, "http2_protocol_options": {}},
        }
    }
    if role == "single":
        return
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
