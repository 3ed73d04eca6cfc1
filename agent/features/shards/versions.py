"""Makes a caller's WebSockets follow their keys when a rollout, or its rollback, gives those to another version."""

from agent.core.routing.table import RouteTable
from agent.features.shards.requests import close_when_quiet
from agent.proxy.callers import caller_of
from agent.proxy.datapath import DataPath
from agent.proxy.destination import keyed_draw
from agent.proxy.shards.reconnect import CallerSocket
from agent.proxy.shards.shard_set import ShardSet


class CallerSockets:
    """The WebSockets that this agent has forwarded to the owners of one shard set."""

    def __init__(self, shards: ShardSet) -> None:
        self._shards = shards
        self._routes: RouteTable | None = None
        self._moved: list[CallerSocket] = []

    def tick(self, now: float, path: DataPath) -> None:
        if path.table is not self._routes:
            self._routes = path.table
            sockets = [socket for socket in self._shards.caller_sockets if isinstance(socket, CallerSocket)]
            self._moved = []
            for socket in sockets:
                if socket.closed_at or _belongs_elsewhere(socket, path):
                    socket.note_move(now)
                    self._moved.append(socket)
                else:
                    socket.moved_at = 0.0
        self._moved = [socket for socket in self._moved if not socket.exchange.over]
        for socket in self._moved:
            close_when_quiet(socket, now)


def _belongs_elsewhere(socket: CallerSocket, path: DataPath) -> bool:
    """Whether the same request would now go to a service with other owners."""
    version = _version_for(socket, path)
    if not version:
        return False
    use = path.shard_uses.get(version)
    return use is None or use.shards is not socket.shards


def _version_for(socket: CallerSocket, path: DataPath) -> str:
    """Return the service that has the socket's key. Empty if chance or the route's own split decides."""
    service, exchange = socket.service, socket.exchange
    routes = path.table.services.get(service)
    if routes is None:
        return ""
    target = routes.match(exchange.head) or routes.default
    if target.split is None:
        return service
    if target.destinations != [service, path.shifted_to.get(service)]:
        return ""
    draw = keyed_draw(target.split_on, exchange.keyed_head(), path.shard_uses.get(service), caller_of(exchange))
    return target.pick_service(draw) if draw >= 0 else ""
