"""End users do not see why storage has failed."""

import httpx
import pytest
from websockets.exceptions import ConnectionClosed
from websockets.sync.client import connect

from pilotfish import Sidecar
from tests.harness.agent import AgentProcess
from tests.harness.documents.live import LiveClient
from tests.harness.postgres.server import PostgresServer
from tests.harness.wait import wait_until

ROOMS = {"browser": {"listen": "127.0.0.1:0", "secrets": ["s" * 32]}}
CAUSE = "127.0.0.1"


@pytest.mark.slow
def test_only_backends_and_the_log_get_the_databases_error():
    def get(listener, **headers):
        url = f"http://{agent.addresses[listener][0]}/v1/documents/notes/ann"
        return httpx.get(url, headers=headers, timeout=60, trust_env=False)

    with PostgresServer() as server:
        settings = {"api": {"listen": "127.0.0.1:0"}, "documents": {"postgres": server.url()}, "rooms": ROOMS}
        with AgentProcess(settings) as agent, Sidecar(agent.addresses["api"][0], timeout_s=60) as backend:
            token, room_token = backend.user_token("ann", collections={"notes": "read"}), backend.rooms.token("hall", "read")
            public = agent.addresses["rooms"][0]
            server.stop()
            wait_until(lambda: CAUSE in get("api").text, "the backend to get the cause")
            response = get("rooms", Authorization=f"Bearer {token}")
            with LiveClient(public, token) as page:
                page.send(1, "documents/notes?limit=1")
                _, *frame = page.receive()
            with connect(f"ws://{public}/v1/rooms/hall?token={room_token}", proxy=None) as room, pytest.raises(ConnectionClosed):
                room.recv(60)
            for status, body in ((response.status_code, response.json()), frame):
                assert (status, body["error"], body["applied"]) == (503, "storage_unavailable", "no")
                assert CAUSE not in body["detail"]
            assert room.close_code == 1013 and CAUSE not in room.close_reason
            wait_until(lambda: any(one["event"] == "browser_request_failed" and CAUSE in one["error"] for one in agent.events), "the log")
