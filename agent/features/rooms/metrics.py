"""Metrics of collaboration rooms."""

from typing import Final

from agent.framework.metrics import COUNTER, GAUGE, MetricDefinitions

METRICS: Final[MetricDefinitions] = {
    "pilotfish_rooms_loaded": (GAUGE, (), "Rooms in memory"),
    "pilotfish_room_connections": (GAUGE, (), "Clients connected to rooms"),
    "pilotfish_room_unsaved_bytes": (GAUGE, (), "Room edits that are not durable yet"),
    "pilotfish_room_updates": (COUNTER, (), "Updates from this agent's clients that changed a room"),
    "pilotfish_room_storage_errors": (COUNTER, (), "Failed attempts to load or save a room"),
    "pilotfish_room_closes": (COUNTER, ("code",), "Room connections that the agent closed, by WebSocket close code"),
    "pilotfish_browser_requests": (COUNTER, ("outcome",), "HTTP requests to the browser listener: allowed, or the error code of a refusal"),
}
