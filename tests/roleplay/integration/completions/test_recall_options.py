"""A request chooses its time zone, and whether its prompt may quote private chats."""

from datetime import datetime, time, timedelta
from zoneinfo import ZoneInfo

import openai
import pytest

from pilotfish import InvalidRequest, Sidecar
from tests.harness.agent import AgentProcess
from tests.harness.completions import ScriptedModel
from tests.roleplay.integration.completions.test_smoke_completions import User, user_says

DEFAULT_ZONE = "Pacific/Kiritimati"
OTHER_ZONE = "Pacific/Pago_Pago"
"""25 hours behind the default, so the two never have the same date."""


@pytest.fixture(scope="module")
def model():
    with ScriptedModel() as server:
        yield server


@pytest.fixture(scope="module")
def agent(model, tmp_path_factory):
    config = {**model.sections(), "documents": {"data": str(tmp_path_factory.mktemp("recall"))}, "chat": {"time_zone": DEFAULT_ZONE}}
    with AgentProcess(config) as process:
        yield process


@pytest.fixture(scope="module")
def sidecar(agent):
    with Sidecar(agent.addresses["api"][0], timeout_s=60) as client:
        client.persona("mira").remember("The inn has nine rooms.", lore=True)
        yield client


@pytest.mark.parametrize(
    ("headers", "has_lore", "has_private"),
    [
        ({}, True, True),
        ({"Pilotfish-Recall": "false"}, False, False),
        ({"X-OpenWebUI-Chat-Id": "channel:7"}, True, False),
        ({"X-OpenWebUI-Chat-Id": "channel:7", "Pilotfish-Recall": "true"}, True, True),
    ],
)
def test_a_shared_reply_quotes_nothing_private(agent, sidecar, model, headers, has_lore, has_private):
    ann = User(agent, sidecar)
    ann.say([], "I am getting a divorce.")
    ann.persona.remember("Fears the sea", user=ann.name)
    ann.say([], "Where shall we have lunch?", extra_headers=headers)
    assert [text in model.recalled for text in ("nine rooms", "divorce", "the sea")] == [has_lore, has_private, has_private]
    assert ann.history()[0].content == "Where shall we have lunch?"


@pytest.mark.parametrize("zone", ["", OTHER_ZONE])
def test_a_day_is_that_of_the_users_time_zone(agent, sidecar, model, zone):
    ann = User(agent, sidecar)
    day = datetime.now().date() - timedelta(10)
    midnight = datetime.combine(day, time(), ZoneInfo(zone or DEFAULT_ZONE)).timestamp()
    for topic, hours in {"kites": -1, "otters": 1, "violins": 23, "comets": 25}.items():
        moment = midnight + hours * 3600
        lines = [{"id": str(line), "author": ann.name, "time": moment + line, "content": f"More {topic}, {line}."} for line in range(10)]
        ann.persona.import_messages(f"{ann.name}/{topic}", lines, user=ann.name)
    question = f"What did we talk about on {day}?"

    def whole_chats(text):
        return [topic for topic in ("kites", "otters", "violins", "comets") if text.count(f"More {topic}") == 10]

    assert whole_chats(str(ann.persona.context(ann.name, question, time_zone=zone))) == ["otters", "violins"]
    ann.send([user_says(question)], extra_headers={"Pilotfish-Store": "false", **({"Pilotfish-Time-Zone": zone} if zone else {})})
    assert whole_chats(model.recalled) == ["otters", "violins"]
    assert model.recalled.count(f"On {day}:") == 2
    with ann.persona.turn(ann.name, question, time_zone=zone) as turn:
        assert whole_chats(str(turn.context)) == ["otters", "violins"]


@pytest.mark.parametrize("zone", ["Mars/Olympus", "../zoneinfo/UTC", "Europe", "+02:00", "x" * 300])
def test_an_unknown_time_zone_is_refused(agent, sidecar, zone):
    ann = User(agent, sidecar)
    with pytest.raises(openai.BadRequestError, match="IANA time zone"):
        ann.send([user_says("Hello.")], extra_headers={"Pilotfish-Time-Zone": zone})
    with pytest.raises(InvalidRequest, match="IANA time zone"):
        ann.persona.context(ann.name, "Hello.", time_zone=zone)
