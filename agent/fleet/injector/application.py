"""Adjusts the application's containers: proxy variables, shutdown delay and probes."""

import secrets
from collections.abc import Iterable
from typing import Any, Final
from urllib.parse import quote

from agent.fleet.injector import constants
from agent.fleet.injector.config import SidecarConfig
from agent.fleet.kubernetes.declared_probes import GRPC_PATH, HOOK_HEADER, HTTPS_PATH, PORT_PATH, TCP_PATH, Probe

_EGRESS: Final = f"http://127.0.0.1:{constants.EGRESS_PORT}"
_DIRECT: Final = "localhost,127.0.0.1,::1,169.254.169.254,169.254.170.23,metadata.google.internal"
"""Loopback and the cloud credential endpoints. AWS, Azure and Google reject proxied requests (X-Forwarded-For) there."""
PROXY: Final = {"HTTP_PROXY": _EGRESS, "http_proxy": _EGRESS, "NO_PROXY": _DIRECT, "no_proxy": _DIRECT}
"""Set in both cases: curl reads the lower-case name, Go both, and some clients only the upper-case one."""
_INHERITED: Final = f"$(NO_PROXY),$(no_proxy),{_DIRECT}"
"""Keeps a value from `envFrom`, which `env` overrides. The kubelet leaves an undefined reference as it is, and that matches no host."""
PROBES: Final = ("startupProbe", "livenessProbe", "readinessProbe")
HOOKS: Final = ("postStart", "preStop")
HOOK_TIMEOUT_S: Final = 3600
"""Hooks declare no timeout."""
GRACE_S: Final = 30
"""The default `terminationGracePeriodSeconds`."""


def set_proxy_env(container: dict[str, Any]) -> list[str]:
    """Set the proxy variables, unless the container has its own proxy. Return the names of conflicting variables."""
    env = list(container.get("env") or ())
    existing = {one["name"]: one for one in env}
    conflicts = [name for name in ("HTTP_PROXY", "http_proxy") if name in existing and _value(env, name) != PROXY[name]]
    if not conflicts:
        env = [_extend_no_proxy(one) if one["name"] in ("NO_PROXY", "no_proxy") else one for one in env]
        existing = {one["name"]: one for one in env}
        # Copy a value set in one case to the other, which a client may read first.
        values = PROXY | dict.fromkeys(("NO_PROXY", "no_proxy"), _INHERITED) if container.get("envFrom") else PROXY
        added = {
            name: existing.get(name.swapcase(), {"name": name, "value": value}) for name, value in values.items() if name not in existing
        }
        container["env"] = [*env, *({**variable, "name": name} for name, variable in added.items())]
    return conflicts


def _extend_no_proxy(variable: dict[str, Any]) -> dict[str, Any]:
    """Append the direct hosts to an existing NO_PROXY, so cloud credentials keep working with the new proxy."""
    value = variable.get("value")
    if not value:
        return variable if variable.get("valueFrom") else {**variable, "value": _DIRECT}
    if value.strip() == "*":
        return variable
    known = {name.strip() for name in value.split(",")}
    return {**variable, "value": ",".join([value, *(name for name in _DIRECT.split(",") if name not in known)])}


def _value(env: Iterable[dict[str, Any]], name: str) -> Any:
    return next((one.get("value") for one in env if one["name"] == name), None)


def stop_later(container: dict[str, Any], sidecar: SidecarConfig, grace_s: int, has_sleep: bool) -> None:
    """Add a preStop delay, so callers learn of the shutdown before the container is signalled.

    `has_sleep` selects the native sleep action (Kubernetes 1.30). Otherwise the image's `sleep` is used; without one, there is no delay.
    """
    delay_s = min(int(sidecar.stop_delay), grace_s // 2)
    lifecycle = container.get("lifecycle") or {}
    if delay_s < 1 or lifecycle.get("preStop"):
        return
    action = {"sleep": {"seconds": delay_s}} if has_sleep else {"exec": {"command": ["sleep", str(delay_s)]}}
    container["lifecycle"] = {**lifecycle, "preStop": action}


def rewrite_probes(container: dict[str, Any], port: int) -> None:
    """Point probes and hooks of the redirected port at the agent's probe listener. On the ingress listener, a cached, rate-limited or
    rejected response would be mistaken for the application's health."""
    names = {one.get("name") for one in container.get("ports") or () if one.get("containerPort") == port} - {None}
    for owner, kind, handler, target in _requests_to_pod(container):
        if target["port"] in {*names, constants.PROBE_PORT} or str(target["port"]) == str(port):
            _replace_request(owner, kind, handler, _as_http(handler, target))


def rewrite_all_probes(container: dict[str, Any]) -> None:
    """The same for every port: the kubelet has no mTLS identity."""
    numbers = {one.get("name"): one.get("containerPort") for one in container.get("ports") or ()}
    for owner, kind, handler, target in _requests_to_pod(container):
        port = str(numbers.get(target["port"], target["port"]))
        if port == str(constants.PROBE_PORT) and handler == "httpGet":
            _replace_request(owner, kind, handler, target)  # an earlier injection may have left a hook without a token
        elif port.isdecimal() and port not in map(str, constants.OWN_PORTS):
            request = _as_http(handler, target)
            _replace_request(owner, kind, handler, {**request, "path": PORT_PATH + port + _path(request)})


def _requests_to_pod(container: dict[str, Any]) -> list[tuple[dict[str, Any], str, str, dict[str, Any]]]:
    """Return (owner, kind, handler, target) for each probe and lifecycle hook that the kubelet sends to the pod's address."""
    return [
        (owner, kind, handler, target)
        for owner, kinds in ((container, PROBES), (container.get("lifecycle") or {}, HOOKS))
        for kind in kinds
        for handler in ("httpGet", "tcpSocket", "grpc")
        if (target := (owner.get(kind) or {}).get(handler)) and not target.get("host")
    ]


def _replace_request(owner: dict[str, Any], kind: str, handler: str, request: dict[str, Any]) -> None:
    """Send the request to the probe listener. A hook has side effects, so it gets a token that the workload's manifest does not reveal."""
    request = {**request, "port": constants.PROBE_PORT}
    headers = request.get("httpHeaders") or []
    if kind in HOOKS and all(header["name"] != HOOK_HEADER for header in headers):
        request["httpHeaders"] = [*headers, {"name": HOOK_HEADER, "value": secrets.token_hex(16)}]
    owner[kind] = {**{name: value for name, value in owner[kind].items() if name != handler}, "httpGet": request}


def _kubelet_actions(container: dict[str, Any]) -> list[dict[str, Any]]:
    hooks = [(container.get("lifecycle") or {}).get(kind) or {} for kind in HOOKS]
    return [*(container.get(kind) or {} for kind in PROBES), *({**hook, "timeoutSeconds": HOOK_TIMEOUT_S} for hook in hooks)]


def _as_http(handler: str, target: dict[str, Any]) -> dict[str, Any]:
    if handler == "tcpSocket":
        return {"path": TCP_PATH}
    if handler == "grpc":
        return {"path": GRPC_PATH + quote(target.get("service") or "", safe="")}
    if target.get("scheme") == "HTTPS":
        return {**target, "scheme": "HTTP", "path": HTTPS_PATH + _path(target)}
    return target


def _path(target: dict[str, Any]) -> str:
    return "/" + str(target.get("path") or "").partition("#")[0].removeprefix("/")


def declared_probes(containers: Iterable[dict[str, Any]]) -> tuple[Probe, ...]:
    """The rewritten probes. Identical requests share the longest timeout; the kubelet still enforces each probe's own."""
    timeouts: dict[tuple[str, tuple[tuple[str, str], ...]], int] = {}
    for probe in (action for container in containers for action in _kubelet_actions(container)):
        target = probe.get("httpGet")
        if target and not target.get("host") and target["port"] == constants.PROBE_PORT:
            request = _path(target), tuple((one["name"], one["value"].strip()) for one in target.get("httpHeaders") or ())
            timeouts[request] = max(timeouts.get(request, 1), probe.get("timeoutSeconds") or 1)
    return tuple(Probe(path, headers, timeout_s) for (path, headers), timeout_s in timeouts.items())
