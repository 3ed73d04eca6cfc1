"""Validates the pod fields that the injector relies on."""

from typing import Any

import msgspec
from msgspec import Struct

Texts = dict[str, str] | None


class _Named(Struct):
    name: str


class _Port(Struct):
    containerPort: int
    name: str | None = None


class _Header(Struct):
    name: str
    value: str


class _Target(Struct):
    port: int | str
    host: str | None = None
    path: str | None = None
    httpHeaders: list[_Header] | None = None


class _Grpc(Struct):
    port: int
    service: str | None = None


class _Probe(Struct):
    timeoutSeconds: int | None = None
    httpGet: _Target | None = None
    tcpSocket: _Target | None = None
    grpc: _Grpc | None = None


class _Lifecycle(Struct):
    postStart: _Probe | None = None
    preStop: _Probe | None = None


class _Resources(Struct):
    limits: dict[str, str | int | float] | None = None
    requests: dict[str, str | int | float] | None = None


class _EnvSource(Struct):
    prefix: str | None = None
    configMapRef: dict[str, Any] | None = None
    secretRef: dict[str, Any] | None = None


class _Capabilities(Struct):
    add: list[str] | None = None


class _Security(Struct):
    capabilities: _Capabilities | None = None


class _Container(Struct):
    name: str
    securityContext: _Security | None = None
    env: list[_Named] | None = None
    envFrom: list[_EnvSource] | None = None
    ports: list[_Port] | None = None
    resources: _Resources | None = None
    lifecycle: _Lifecycle | None = None
    startupProbe: _Probe | None = None
    livenessProbe: _Probe | None = None
    readinessProbe: _Probe | None = None


class _System(Struct):
    name: str


class _Dns(Struct):
    searches: list[str] | None = None


class _Spec(Struct):
    containers: list[_Container]
    securityContext: dict[str, Any] | None = None
    initContainers: list[_Container] | None = None
    volumes: list[_Named] | None = None
    dnsConfig: _Dns | None = None
    hostNetwork: bool | None = None
    hostPID: bool | None = None
    nodeSelector: Texts = None
    os: _System | None = None
    restartPolicy: str | None = None
    terminationGracePeriodSeconds: int | None = None
    shareProcessNamespace: bool | None = None
    resources: _Resources | None = None


class _Metadata(Struct):
    name: str | None = None
    annotations: Texts = None
    labels: Texts = None


class _Pod(Struct):
    spec: _Spec
    metadata: _Metadata | None = None


def shape_problem(pod: Any) -> str:
    """Return why the document is not a usable pod, or an empty string."""
    try:
        found = msgspec.convert(pod, _Pod)
    except (msgspec.ValidationError, RecursionError) as error:
        return f"not a pod: {error}"
    return "" if found.spec.containers else "not a pod: it has no containers"
