"""A KEDA external scaler that reports whether a service is active and how many replicas it needs.

The messages are those of `externalscaler.proto` (kedacore/keda, `pkg/scalers/externalscaler`, Apache-2.0), described here field by field,
so that neither generated code nor a compiler is needed. Imported only where `coordinator.scaling.keda` is set: it needs the extra `keda`.
"""

import asyncio
from collections.abc import AsyncIterator, Callable
from pathlib import Path
from typing import Any, Final

import grpc
from google.protobuf import descriptor_pb2, descriptor_pool, message_factory

from agent.fleet.coordinator.scaling.config import KedaScaler, ScalingTls
from agent.fleet.coordinator.scaling.policy import ScalingStatus
from agent.fleet.coordinator.scaling.status_cache import StatusCache, in_namespace
from agent.fleet.coordinator.store.interfaces import StoreError

PACKAGE: Final = "externalscaler"
METRIC: Final = "pilotfish-replicas"
POLL_S: Final = 1.0
"""How often a stream polls for changes."""
STREAMS_MAX: Final = 1_000
_KIND: Final = descriptor_pb2.FieldDescriptorProto
_KINDS: Final = {"string": _KIND.TYPE_STRING, "int64": _KIND.TYPE_INT64, "double": _KIND.TYPE_DOUBLE, "bool": _KIND.TYPE_BOOL}
MESSAGES: Final[dict[str, tuple[str, ...]]] = {
    "ScaledObjectRef": ("string name", "string namespace", "repeated ScaledObjectRef.ScalerMetadataEntry scalerMetadata"),
    "IsActiveResponse": ("bool result",),
    "GetMetricSpecResponse": ("repeated MetricSpec metricSpecs",),
    "MetricSpec": ("string metricName", "int64 targetSize", "double targetSizeFloat"),
    "GetMetricsRequest": ("ScaledObjectRef scaledObjectRef", "string metricName"),
    "GetMetricsResponse": ("repeated MetricValue metricValues",),
    "MetricValue": ("string metricName", "int64 metricValue", "double metricValueFloat"),
}
"""Fields are listed in field-number order."""


def _file_descriptor() -> Any:
    file = descriptor_pb2.FileDescriptorProto(name="pilotfish/externalscaler.proto", package=PACKAGE, syntax="proto3")
    for name, fields in MESSAGES.items():
        _fill(file.message_type.add(name=name), fields)
    entry = file.message_type[0].nested_type.add(name="ScalerMetadataEntry")
    _fill(entry, ("string key", "string value"))
    entry.options.map_entry = True
    return file


def _fill(message: Any, fields: tuple[str, ...]) -> None:
    for number, field in enumerate(fields, 1):
        *repeated, kind, name = field.split()
        label = _KIND.LABEL_REPEATED if repeated else _KIND.LABEL_OPTIONAL
        if kind in _KINDS:
            message.field.add(name=name, number=number, label=label, type=_KINDS[kind])
        else:
            message.field.add(name=name, number=number, label=label, type=_KIND.TYPE_MESSAGE, type_name=f".{PACKAGE}.{kind}")


_POOL: Final = descriptor_pool.DescriptorPool()
_POOL.Add(_file_descriptor())
_MESSAGE_TYPES: Final[dict[str, Any]] = {
    name: message_factory.GetMessageClass(_POOL.FindMessageTypeByName(f"{PACKAGE}.{name}")) for name in MESSAGES
}


class Scaler:
    """Implements the four RPCs. The service name is the trigger's `metadata.service`, or else the scaled object's name."""

    def __init__(self, status_cache: StatusCache, names: tuple[str, ...] = ()) -> None:
        self._status_cache = status_cache
        self._names = names
        self._streams = 0

    async def is_active(self, request: Any, context: Any) -> Any:
        return _MESSAGE_TYPES["IsActiveResponse"](result=(await self._status(request, context)).replicas > 0)

    async def stream_is_active(self, request: Any, context: Any) -> AsyncIterator[Any]:
        """Send the current state, then each change."""
        if self._streams >= STREAMS_MAX:
            await context.abort(grpc.StatusCode.RESOURCE_EXHAUSTED, f"there are {STREAMS_MAX} streams already")
        self._streams += 1
        try:
            last_sent: bool | None = None
            while True:
                active = (await self._status(request, context)).replicas > 0
                if active != last_sent:
                    last_sent = active
                    yield _MESSAGE_TYPES["IsActiveResponse"](result=active)
                await asyncio.sleep(POLL_S)
        finally:
            self._streams -= 1

    async def get_metric_spec(self, request: Any, context: Any) -> Any:
        """Independent of any decision: KEDA needs the spec to create the HPA."""
        await self._authorize(context)
        spec = _MESSAGE_TYPES["MetricSpec"](metricName=METRIC, targetSize=1, targetSizeFloat=1.0)
        return _MESSAGE_TYPES["GetMetricSpecResponse"](metricSpecs=[spec])

    async def get_metrics(self, request: Any, context: Any) -> Any:
        replicas = (await self._status(request.scaledObjectRef, context)).replicas
        value = _MESSAGE_TYPES["MetricValue"](metricName=METRIC, metricValue=replicas, metricValueFloat=float(replicas))
        return _MESSAGE_TYPES["GetMetricsResponse"](metricValues=[value])

    async def _authorize(self, context: Any) -> None:
        if self._names:
            common_names = {name.decode() for name in context.auth_context().get("x509_common_name", ())}
            if not common_names.intersection(self._names):
                await context.abort(grpc.StatusCode.PERMISSION_DENIED, "the certificate's common name is not allowed")

    async def _status(self, request: Any, context: Any) -> ScalingStatus:
        """Return the service's status, or abort the RPC. KEDA then keeps the replica count or uses the trigger's fallback."""
        await self._authorize(context)
        service = request.scalerMetadata.get("service") or request.name
        try:
            found = in_namespace(await self._status_cache.standings(), request.namespace).get(service)
        except StoreError as error:
            await context.abort(grpc.StatusCode.UNAVAILABLE, str(error))
        if found is None:
            await context.abort(grpc.StatusCode.NOT_FOUND, f"no fresh decision of the coordinator for {service!r} in this namespace")
        assert found is not None
        return found


async def serve(config: KedaScaler, status_cache: StatusCache, listening: Callable[[int], None]) -> None:
    """Serve until cancelled. `listening` receives the bound port. Raises OSError if it cannot listen or read a file."""
    scaler = Scaler(status_cache, config.tls.names if config.tls is not None else ())
    unary, stream = grpc.unary_unary_rpc_method_handler, grpc.unary_stream_rpc_method_handler
    methods = {
        "IsActive": (unary, scaler.is_active, "ScaledObjectRef"),
        "StreamIsActive": (stream, scaler.stream_is_active, "ScaledObjectRef"),
        "GetMetricSpec": (unary, scaler.get_metric_spec, "ScaledObjectRef"),
        "GetMetrics": (unary, scaler.get_metrics, "GetMetricsRequest"),
    }
    handlers = {
        name: kind(
            method,
            request_deserializer=_MESSAGE_TYPES[request_type].FromString,
            response_serializer=lambda answer: answer.SerializeToString(),
        )
        for name, (kind, method, request_type) in methods.items()
    }
    server = grpc.aio.server(options=(("grpc.max_receive_message_length", 65_536), ("grpc.so_reuseport", 0)))
    server.add_generic_rpc_handlers((grpc.method_handlers_generic_handler(f"{PACKAGE}.ExternalScaler", handlers),))
    try:
        if config.tls is None:
            port = server.add_insecure_port(config.listen)
        else:
            port = server.add_secure_port(config.listen, _credentials(config.tls))
    except RuntimeError as error:
        raise OSError(f"coordinator.scaling.keda.listen: {config.listen}: {error}") from None
    await server.start()
    listening(port)
    try:
        await asyncio.Event().wait()
    finally:
        await server.stop(1.0)


def _credentials(tls: ScalingTls) -> Any:
    """Build credentials that reload changed files at each handshake."""
    paths = [Path(path) for path in (tls.certificate, tls.key, tls.authorities) if path]
    seen: list[int] = []

    def load() -> Any:
        seen[:] = [path.stat().st_mtime_ns for path in paths]
        pairs = [(Path(tls.key).read_bytes(), Path(tls.certificate).read_bytes())]
        return grpc.ssl_server_certificate_configuration(pairs, Path(tls.authorities).read_bytes() if tls.authorities else None)

    def fetch() -> Any:
        try:
            return None if seen == [path.stat().st_mtime_ns for path in paths] else load()
        except OSError:  # a file is being replaced; the next handshake retries
            return None

    return grpc.dynamic_ssl_server_credentials(load(), fetch, bool(tls.authorities))
