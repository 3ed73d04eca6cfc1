"""Metrics of collaboration rooms."""

from typing import TYPE_CHECKING, Final

from agent.framework.metrics import MetricDefinitions, MetricSource

if TYPE_CHECKING:
    from agent.roleplay.browser.gateway import UserGateway
    from agent.roleplay.rooms.hub import RoomHub


METRICS: Final[MetricDefinitions] = {}
HUB: MetricSource[RoomHub] = MetricSource(METRICS)
GATEWAY: MetricSource[UserGateway] = MetricSource(METRICS)

HUB.gauge("pilotfish_rooms_loaded", "Rooms in memory", lambda hub: len(hub.rooms))
HUB.gauge("pilotfish_room_connections", "Clients connected to rooms", lambda hub: sum(len(room.clients) for room in hub.rooms.values()))
HUB.gauge(
    "pilotfish_room_unsaved_bytes",
    "Room edits that are not durable yet",
    lambda hub: sum(room.saver.unsaved_bytes for room in hub.rooms.values()),
)
HUB.counter("pilotfish_room_updates", "Updates from this agent's clients that changed a room", lambda hub: hub.stats.updates)
HUB.counter("pilotfish_room_storage_errors", "Failed attempts to load or save a room", lambda hub: hub.stats.storage_errors)
HUB.counter(
    "pilotfish_room_closes",
    "Room connections that the agent closed, by WebSocket close code",
    lambda hub: [(str(code), count) for code, count in sorted(hub.stats.closes.items())],
    by="code",
)
GATEWAY.counter(
    "pilotfish_browser_requests",
    "HTTP requests to the browser listener: allowed, or the error code of a refusal",
    lambda gateway: sorted(gateway.outcomes.items()),
    by="outcome",
)
