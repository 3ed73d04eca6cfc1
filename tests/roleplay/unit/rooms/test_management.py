"""The HTTP API for a room's content, versions and participants."""

from unittest.mock import Mock

import pytest

from agent.documents.yjs.versions import RoomVersion
from agent.roleplay.rooms import management
from agent.roleplay.rooms.interfaces import CloseCode, RoomError
from agent.runtime.api.typed import TypedRoutes
from tests.roleplay.unit.rooms.rig import NOW, START, THREAD_S, Client, outage
from tests.roleplay.unit.rooms.updates import deletion, insertion, text_of

CONTENT = "GET /v1/room-content/inn"
SAVE = "POST /v1/room-versions/inn"
RESTORE = "POST /v1/room-versions/inn/restore"


class Records:
    """Of one room."""

    def __init__(self):
        self.snapshots = {"act": insertion("once"), "prologue": insertion("o")}
        self.requests = []
        self.removals = []

    async def remove_user(self, *removal):
        self.removals.append(removal)

    async def versions(self, name, deadline):
        self.deadline = deadline
        return [RoomVersion(version, NOW, len(snapshot)) for version, snapshot in self.snapshots.items()]

    async def save_version(self, name, version, snapshot, request, deadline):
        self.snapshots[version] = snapshot
        self.requests.append(request)
        return await self.versions(name, deadline)

    async def load_version(self, name, version, deadline):
        return [self.snapshots[version]] if version in self.snapshots else []

    async def delete_version(self, name, version, deadline):
        return self.snapshots.pop(version, None) is not None


@pytest.fixture(autouse=True)
def records(agent):
    records = Records()
    agent.stored.extend([insertion("once upon"), deletion(0, 5)])
    agent.do(TypedRoutes, agent.server, management.API, management.RoomManagement(agent.hub, records), agent.log)
    return records


def respond(agent, line, **fields):
    client = agent.request(line, **fields)
    agent.wait(1)
    return client


def test_rooms_and_versions_are_read_one_at_a_time(agent):
    room, version = agent.request(CONTENT), agent.request(f"{CONTENT}?version=act")
    agent.wait(THREAD_S)
    assert (room.json, version.status) == ({"content": {"t": "upon"}}, None)
    agent.wait(THREAD_S)
    assert (version.json, agent.room.clients) == ({"content": {"t": "once"}}, set())


def test_a_version_holds_no_deleted_content_and_stays_until_it_is_deleted(agent, records):
    saved = respond(agent, SAVE, version="finale").json
    snapshot = records.snapshots["finale"]
    assert saved == {"name": "finale", "created_at": NOW, "size": len(snapshot)}
    assert (text_of([snapshot]), b"once" in snapshot) == ("upon", False)
    assert respond(agent, "GET /v1/room-versions/inn").json["versions"][-1] == saved
    assert [respond(agent, "DELETE /v1/room-versions/inn?version=finale").json["deleted"] for _ in range(2)] == [True, False]


def test_storage_gets_the_requests_deadline_and_idempotency_key(agent, records):
    body = b'{"version": "finale"}'
    for key in (["Idempotency-Key: mine"], [], []):
        Client(agent, agent.server, f"{SAVE}?timeout=7s", [*key, "Content-Type: application/json", f"Content-Length: {len(body)}"], body)
    assert (records.requests[0], len(set(records.requests))) == ("mine", 3)
    assert records.deadline == pytest.approx(START + 7, abs=0.01)


def test_a_restore_is_an_edit_that_is_confirmed_only_once_it_is_durable(agent):
    participant = agent.join()
    agent.store.error = outage()
    response = respond(agent, RESTORE, version="act")
    assert (participant.text, response.status) == ("once", None)
    agent.store.error = None
    agent.wait(1)
    assert (response.json, text_of(agent.stored), participant.close_code) == ({"changed": True}, "once", None)


def test_restoring_the_present_content_changes_nothing(agent):
    respond(agent, SAVE, version="finale")
    assert respond(agent, RESTORE, version="finale").json == {"changed": False}


def test_concurrent_restores_do_not_double_the_text_or_reuse_a_client_id(agent, monkeypatch):
    monkeypatch.setattr(management, "secrets", Mock(randbits=Mock(side_effect=[1, 7, 7, 8])))
    agent.request(RESTORE, version="act")
    assert respond(agent, RESTORE, version="act").status == 200
    assert text_of(agent.stored) == "once"


def test_a_restore_never_revives_a_room_that_was_deleted_meanwhile(agent):
    response = agent.request(RESTORE, version="act")
    agent.do(agent.room.on_deleted)
    agent.wait(1)
    assert (response.status, agent.store.saved_at) == (409, [])


@pytest.mark.parametrize(("length", "status"), [(200, 404), (201, 400)])
def test_a_version_must_exist_and_have_a_valid_name(agent, length, status):
    assert respond(agent, RESTORE, version="v" * length).status == status


@pytest.mark.parametrize(
    ("code", "expected"),
    [
        (CloseCode.FORBIDDEN, (403, "region_restricted", "no")),
        (CloseCode.DELETED, (409, "conflict", "no")),
        (CloseCode.TOO_LARGE, (413, "too_large", "no")),
        (CloseCode.UNAVAILABLE, (503, "storage_unavailable", "unknown")),
    ],
)
def test_a_rooms_failure_becomes_an_http_error(agent, code, expected):
    agent.store.error = RoomError(code, "the cause")
    response = respond(agent, RESTORE, version="act")
    assert (response.status, response.json["error"], response.json["applied"]) == expected


@pytest.mark.parametrize("error", [RecursionError, UnicodeError])
def test_content_that_json_cannot_hold_gets_422(agent, monkeypatch, error):
    monkeypatch.setattr(management, "to_json", Mock(side_effect=error))
    assert respond(agent, CONTENT).status == 422


def test_a_thread_gives_up_when_its_request_has_ended(agent, monkeypatch):
    work = []
    monkeypatch.setattr(agent.loop, "run_in_executor", lambda executor, function: work.append(function) or agent.loop.create_future())
    agent.request(CONTENT).leave()
    with pytest.raises(TimeoutError):
        work[0]()


def test_a_removal_is_stored_with_its_time(agent, records):
    agent.time = lambda: NOW
    assert respond(agent, "DELETE /v1/room-participants/inn").status == 400
    assert respond(agent, "DELETE /v1/room-participants/inn?user=ann").json == {"removed_at": NOW}
    assert records.removals == [("inn", "ann", NOW)]


def test_openapi_describes_the_statuses_and_the_required_user(agent):
    paths = agent.request("GET /v1/openapi.json").json["paths"]
    assert list(paths["/v1/rooms/{name}"]["get"]["responses"]) == ["101", "400"]
    parameters = paths["/v1/room-participants/{name}"]["delete"]["parameters"]
    assert {parameter["name"] for parameter in parameters if parameter.get("required")} == {"name", "user"}
