"""Lets an `HTTP_PROXY` from `envFrom` win over the agent's, as one in `env` does.

The injector cannot read a pod's ConfigMaps and Secrets, so the kubelet decides: it takes the last definition of a name, and skips an
optional reference to a missing key. Only the webhook does this, because `kubectl apply` rejects or drops repeated names in a manifest.
`--patch` reads the objects that its manifest contains instead.
"""

from collections.abc import Iterator, Mapping
from typing import Any, Final

from agent.fleet.injector.application import PROXY

_NAMES: Final = ("HTTP_PROXY", "http_proxy")
_KEY_REFERENCES: Final = {"configMapRef": "configMapKeyRef", "secretRef": "secretKeyRef"}
_KINDS: Final = {"configMapKeyRef": "ConfigMap", "secretKeyRef": "Secret"}

Objects = Mapping[tuple[str, str], set[str]]
"""The keys of a namespace's ConfigMaps and Secrets, by kind and name."""


def keep_inherited_proxy(original: dict[str, Any], injected: dict[str, Any]) -> None:
    """Extend the containers of the `injected` pod whose proxy variables the `original` did not have."""
    chosen = {one["name"] for one in _containers(original) if any(variable["name"] in _NAMES for variable in one.get("env") or ())}
    for container in _containers(injected):
        if _uses_agent(container) and container["name"] not in chosen and (overrides := list(_overrides(container))):
            container["env"] += [*overrides, {"name": "http_proxy", "value": "$(HTTP_PROXY)"}]


def sets_proxy(injected: dict[str, Any]) -> bool:
    """Whether injection has pointed a container with `envFrom` at the agent."""
    return any(_uses_agent(container) and container.get("envFrom") for container in _containers(injected))


def resolve_inherited_proxy(pod: dict[str, Any], objects: Objects) -> list[str]:
    """Move each proxy that `objects` define into its container's `env`. Returns the objects that are missing, as KIND/NAME."""
    missing: dict[str, None] = {}
    for container in _containers(pod):
        env = container.get("env") or []
        if any(variable["name"] in _NAMES for variable in env):
            continue
        for override in _overrides(container):
            ((field, reference),) = override["valueFrom"].items()
            keys = objects.get((_KINDS[field], reference["name"]))
            if keys is None:
                missing[f"{_KINDS[field]}/{reference['name']}"] = None
            elif reference["key"] in keys:
                container["env"] = [*env, override, {"name": "http_proxy", "value": "$(HTTP_PROXY)"}]
    return list(missing)


def _uses_agent(container: dict[str, Any]) -> bool:
    return {"name": "HTTP_PROXY", "value": PROXY["HTTP_PROXY"]} in (container.get("env") or ())


def _containers(pod: dict[str, Any]) -> list[dict[str, Any]]:
    return [*(pod["spec"].get("initContainers") or ()), *pod["spec"]["containers"]]


def _overrides(container: dict[str, Any]) -> Iterator[dict[str, Any]]:
    for source in container.get("envFrom") or ():
        prefix = source.get("prefix") or ""
        keys = [name.removeprefix(prefix) for name in _NAMES if name.startswith(prefix) and name != prefix]
        for kind, reference in _KEY_REFERENCES.items():
            if name := (source.get(kind) or {}).get("name"):
                for key in keys:
                    yield {"name": "HTTP_PROXY", "valueFrom": {reference: {"name": name, "key": key, "optional": True}}}
