"""Copies requests to the services in their route's `mirror`."""

from typing import Final

from agent.core.http.head import RequestHead
from agent.core.routing.table import RouteTarget
from agent.proxy.body_tap import BodyTap
from agent.proxy.datapath import DataPath
from agent.proxy.plugins.mirror import MIRROR_BYTES_MAX, Mirrors

BODY_BYTES_MAX: Final = 1_048_576
_SENDERS: Final[dict[DataPath, Mirrors]] = {}


class MirrorTap(BodyTap):
    """Sends the copies once the body is complete. `inner` is another tap on the same body."""

    def __init__(self, path: DataPath, head: RequestHead, target: RouteTarget, services: list[str], inner: BodyTap | None) -> None:
        if path not in _SENDERS:
            _SENDERS[path] = Mirrors(path)
        self._sender = _SENDERS[path]
        self._head = head
        self._target = target
        self._services = services
        self._inner = inner
        self._pieces: list[bytes] = []
        self._size = 0

    def keep(self, piece: bytes) -> None:
        if self._size + len(piece) > BODY_BYTES_MAX or self._sender.bytes + len(piece) > MIRROR_BYTES_MAX:
            self._drop()
        elif self._services:
            self._pieces.append(piece)
            self._size += len(piece)
            self._sender.bytes += len(piece)

    def add(self, piece: bytes) -> None:
        if self._inner is not None:
            self._inner.add(piece)
        self.keep(piece)

    def end(self) -> None:
        if self._inner is not None:
            self._inner.end()
        head, target, services, body = self._head, self._target, self._services, b"".join(self._pieces)
        self._drop()
        path, authority = (head.target, head.authority) if target.rewrite is None else target.rewrite.apply(head.target, head.authority)
        headers: dict[str, str] = {}
        for field in head.fields:
            name, value = field.name.decode("latin-1"), field.value.decode("latin-1")
            headers[name] = headers[name] + ("; " if name == "cookie" else ", ") + value if name in headers else value
        headers["host"] = authority.decode("latin-1")
        for service in services:
            self._sender.send(service, head.method.decode("latin-1"), path.decode("latin-1"), headers, body, target.request_edits)

    def release(self) -> None:
        if self._inner is not None:
            self._inner.release()
        self._drop()

    def _drop(self) -> None:
        self._sender.bytes -= self._size
        self._services, self._pieces, self._size = [], [], 0
