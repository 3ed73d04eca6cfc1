"""API server validation: each version's schema, plus the pod rules that schemas do not express."""

import functools
import re
from collections.abc import Iterator
from typing import Any

from jsonschema.validators import Draft202012Validator
from kubernetes_validate.utils import all_versions, schema_contents
from referencing import Registry, Resource

from agent.fleet.kubernetes.quantities import amount

VERSIONS = ("1.27", "1.29", "1.33", "1.37")
"""From before native sidecars to the newest version."""
CHART_VERSIONS = ("1.30", "1.33", "1.37")


@functools.cache
def _registry(folder: str, version: str) -> Any:
    return Resource.from_contents(schema_contents(f"{folder}/_definitions.json", version)) @ Registry()


@functools.cache
def _validator(version: str, kind: str, api: str) -> Draft202012Validator:
    known = next(each for each in all_versions() if each.startswith(version + "."))
    folder = f"kubernetes-json-schema/v{known}-local-strict"
    group = re.sub(r"^([^./]*)(?:\.[^/]*)?/", r"\1-", api)
    schema = schema_contents(f"{folder}/{kind.lower()}-{group}.json", version)
    return Draft202012Validator(schema, registry=Resource.from_contents(schema) @ _registry(folder, version))


def problems(document: Any, version: str) -> list[str]:
    """A document's validation errors in this Kubernetes version. Raises FileNotFoundError for kinds that are not built in."""
    found = _validator(version, document["kind"], document["apiVersion"]).iter_errors(document)
    told = [f"{'.'.join(map(str, error.absolute_path))}: {error.message[:300]}" for error in found]
    return told or (list(broken_rules(document)) if document["kind"] == "Pod" else [])


def broken_rules(pod: Any) -> Iterator[str]:
    """Rules of pkg/apis/core/validation that an added container could break."""
    spec = pod["spec"]
    init, beside = spec.get("initContainers") or [], spec.get("containers") or []
    yield from _twice([one["name"] for one in (*init, *beside)], "containers")
    yield from _twice([one["name"] for one in spec.get("volumes") or ()], "volumes")
    volumes = {one["name"] for one in spec.get("volumes") or ()}
    grace_s = spec.get("terminationGracePeriodSeconds")
    for container in (*init, *beside):
        name = container["name"]
        yield from _twice([one["mountPath"] for one in container.get("volumeMounts") or ()], f"{name}: mounts")
        yield from _twice([one["name"] for one in container.get("ports") or () if one.get("name")], f"{name}: ports")
        for mount in container.get("volumeMounts") or ():
            if mount["name"] not in volumes:
                yield f"{name}: mounts {mount['name']}, which is no volume"
        ends = container in init and container.get("restartPolicy") != "Always"
        if ends and (container.get("lifecycle") or any(container.get(f"{kind}Probe") for kind in ("startup", "readiness", "liveness"))):
            yield f"{name}: an init container that ends has neither hooks nor probes"
        sleep = (((container.get("lifecycle") or {}).get("preStop") or {}).get("sleep") or {}).get("seconds")
        if sleep is not None and not 0 < sleep <= (30 if grace_s is None else grace_s):
            yield f"{name}: sleeps for {sleep} s of {grace_s}"
        yield from _unfit_resources(name, container.get("resources") or {}, spec.get("resources") or {})
    if sum(len(key) + len(value) for key, value in (pod["metadata"].get("annotations") or {}).items()) > 256 * 1024:
        yield "annotations: more than 256 KiB"


def _twice(names: list[str], what: str) -> Iterator[str]:
    for name in {name for name in names if names.count(name) > 1}:
        yield f"{what}: {name} is there twice"


def _unfit_resources(name: str, own: Any, whole: Any) -> Iterator[str]:
    for kind, text in (own.get("requests") or {}).items():
        limit = (own.get("limits") or {}).get(kind)
        if limit is not None and (amount(text) or 0) > (amount(limit) or 0):
            yield f"{name}: asks for {text} of {kind}, and may have {limit}"
    for kind, text in (own.get("limits") or {}).items():
        most = (whole.get("limits") or {}).get(kind)
        if most is not None and (amount(text) or 0) > (amount(most) or 0):
            yield f"{name}: may have {text} of {kind}, the pod {most}"
