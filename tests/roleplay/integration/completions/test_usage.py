"""The ledger has what each user's turns have cost, and a plan limits that."""

import json
import os
import re
import subprocess
import threading
from collections import Counter, defaultdict
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from datetime import UTC, datetime
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from random import Random

import agents
import httpx
import openai
import pytest

from agent.cli.main import main
from pilotfish import InvalidRequest, PlanExceeded, Sidecar, SidecarError
from tests.across.integration.typescript.conftest import application  # noqa: F401 - a fixture
from tests.harness.agent import AgentProcess
from tests.harness.completions import ScriptedModel, event
from tests.harness.documents.regions import DocumentRegions
from tests.harness.wait import wait_until

POLICY_ERROR = {"error": {"message": "flagged", "code": "content_policy_violation"}}


class Handler(BaseHTTPRequestHandler):
    """The last word of the user's text says what to do. As at OpenAI, a stream reports its usage only on request."""

    def log_message(self, *_):
        pass

    def do_POST(self):
        body = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        order = re.findall(r"\w+", body["messages"][-1]["content"])[-1]
        model = f"{body['model']}-2026"
        with suppress(ConnectionError):
            if order == "refuse":
                self.begin(400, "application/json", json.dumps(POLICY_ERROR).encode())
            elif order == "fail" and body["model"] != "spare":
                self.begin(500, "application/json", b"{}")
            elif body.get("stream"):
                self.stream(body, model, order)
            else:
                choice = {"index": 0, "message": {"role": "assistant", "content": "Aye."}, "finish_reason": "stop"}
                self.begin(200, "application/json", json.dumps({"model": model, "choices": [choice], "usage": self.bill(model)}).encode())

    def begin(self, status, content_type, start):
        self.send_response(status)
        self.send_header("Content-Type", content_type)
        self.end_headers()
        self.wfile.write(start)

    def stream(self, body, model, order):
        self.begin(200, "text/event-stream", event(model=model, choices=[{"index": 0, "delta": {"content": "Aye."}}]))
        if order == "hold":
            self.rfile.read()
            return
        usage = self.bill(model)
        self.wfile.write(event(model=model, choices=[{"index": 0, "delta": {}, "finish_reason": "stop"}]))
        if body.get("stream_options", {}).get("include_usage"):
            self.wfile.write(event(model=model, choices=[], usage=usage))
        self.wfile.write(b"data: [DONE]\n\n")

    def bill(self, model):
        read, written = int(self.headers["Content-Length"]) // 3, self.server.random.randint(1, 90)
        with self.server.lock:
            self.server.totals[self.headers["X-User-Id"], model].update(calls=1, tokens=read + written)
        return {"prompt_tokens": read, "completion_tokens": written, "total_tokens": read + written}


class Provider(ThreadingHTTPServer):
    request_queue_size = 64

    def __init__(self):
        super().__init__(("127.0.0.1", 0), Handler)
        self.address = f"127.0.0.1:{self.server_port}"
        self.random = Random(1)
        self.lock = threading.Lock()
        self.totals = defaultdict(Counter)
        threading.Thread(target=self.serve_forever, args=(0.05,), daemon=True).start()

    def sections(self):
        sections = ScriptedModel.sections(self)
        sections["services"]["spare"] = {"endpoints": [self.address], "model_api": {"model": "spare", "metrics_path": ""}}
        sections["services"]["llm"]["model_api"]["fallback"] = "spare"
        return sections

    def totals_of(self, user):
        return {model: (total["calls"], total["tokens"]) for (name, model), total in self.totals.items() if name == user}


def reported(sidecar, user):
    """The calls and tokens of each model that are no estimates."""
    totals = defaultdict(Counter)
    for row in sidecar.usage(user):
        totals[row.model].update(calls=row.calls - row.estimated_calls, tokens=row.input_tokens + row.output_tokens - row.estimated_tokens)
    return {model: (total["calls"], total["tokens"]) for model, total in totals.items() if total["calls"]}


def estimated_calls(sidecar, user):
    return sum(row.estimated_calls for row in sidecar.usage(user))


def post(http, user, text, *, stream=True, chat="inn", **headers):
    body = {"model": "mira", "user": user, "stream": stream, "messages": [{"role": "user", "content": text}]}
    fields = {f"Pilotfish-{name}": value for name, value in {"Chat": chat, **headers}.items()}
    return http.stream("POST", "chat/completions", json=body, headers=fields)


def say(http, user, text, **options):
    """Leaves a held stream after its first event."""
    with post(http, user, text, **options) as response:
        if text.endswith("hold"):
            next(response.iter_bytes())
        else:
            response.read()
        return response


def http_client(address):
    return httpx.Client(base_url=f"http://{address}/v1", timeout=60, trust_env=False)


@pytest.fixture(scope="module")
def provider():
    with Provider() as server:
        yield server
        server.shutdown()


@pytest.fixture(scope="module")
def agent(provider, tmp_path_factory):
    with AgentProcess({**provider.sections(), "documents": {"data": str(tmp_path_factory.mktemp("usage"))}}) as process:
        yield process


@pytest.fixture(scope="module")
def sidecar(agent):
    with Sidecar(agent.addresses["api"][0], timeout_s=60) as client:
        yield client


@pytest.fixture(scope="module")
def http(agent):
    with http_client(agent.addresses["api"][0]) as client:
        yield client


@pytest.mark.parametrize("stream", [True, False])
def test_a_reply_has_its_usage_and_the_model_that_answered(provider, sidecar, http, stream):
    user = f"ann-{stream}"
    assert b"usage" not in say(http, user, "Hello").content
    assert say(http, user, "Now fail", stream=stream).status_code == 200
    metadata = sidecar.persona("mira").history(f"{user}/inn")[-1].metadata
    assert (metadata["generated_by"], metadata["usage"]["total_tokens"]) == ("spare-2026", provider.totals_of(user)["spare-2026"][1])
    assert reported(sidecar, user) == provider.totals_of(user) and estimated_calls(sidecar, user) == 0


def test_a_stop_is_estimated_a_refusal_is_free_and_an_unstored_turn_counts(provider, sidecar, http):
    assert say(http, "bo", "Please refuse").status_code == 400
    assert sidecar.usage("bo") == []
    say(http, "bo", "Now hold")
    wait_until(lambda: estimated_calls(sidecar, "bo") == 1, "the stopped call's charge")
    (row,) = sidecar.usage("bo")
    assert row.estimated_tokens == row.input_tokens + row.output_tokens and row.input_tokens > 0 and row.output_tokens == 1
    assert sidecar.persona("mira").history("bo/inn")[-1].metadata["usage"]["estimated"] is True
    say(http, "bo", "Hello", chat="aside", Store="false")
    wait_until(lambda: reported(sidecar, "bo") == provider.totals_of("bo") != {}, "the unstored call's charge")


@pytest.mark.parametrize(
    ("usage", "tokens"),
    [
        ({"prompt_tokens": 50, "completion_tokens": 10}, (50, 10)),
        ({"input_tokens": 5, "cache_read_input_tokens": 45, "output_tokens": 10}, (50, 10)),
        ({"inputTokens": 50, "outputTokens": 10}, (50, 10)),
    ],
)
def test_an_applications_own_call_counts_once(sidecar, usage, tokens):
    user = f"cy-{next(iter(usage))}"
    with sidecar.persona("mira").turn(user, "Hello") as turn:
        turn.reply.write("Aye.")
        turn.reply.finish(metadata={"model": "own", "usage": usage})
    assert [(row.model, row.calls, row.input_tokens, row.output_tokens) for row in sidecar.usage(user)] == [("own", 1, *tokens)]


def test_a_regeneration_in_a_group_counts_for_the_user_who_asks_for_it(sidecar):
    mira = sidecar.persona("mira")
    for user, text, tokens in (("pia", "Hello", 5), ("quin", None, 7)):
        with mira.turn(user, text, conversation="square", shared=True, regenerate=text is None) as turn:
            turn.reply.write("Aye.")
            turn.reply.finish(metadata={"usage": {"prompt_tokens": tokens, "completion_tokens": 1}})
    assert [[row.input_tokens for row in sidecar.usage(user)] for user in ("pia", "quin")] == [[5], [7]]
    assert "requested_by" not in mira.history("square")[-1].metadata


def test_a_turn_without_reported_usage_is_estimated(sidecar):
    with sidecar.persona("mira").turn("di", "Hello") as turn:
        turn.reply.write("12345678")
    (row,) = sidecar.usage("di")
    assert (row.calls, row.estimated_calls, row.output_tokens) == (1, 1, 2) and row.input_tokens > 0


@pytest.mark.parametrize("is_reported", [True, False])
def test_a_reply_counts_once_although_its_chat_is_deleted(sidecar, is_reported):
    mira, user = sidecar.persona("mira"), f"deleter-{is_reported}"
    with mira.turn(user, "Hello") as turn:
        turn.reply.write("Well met, traveller.")
        mira.delete_conversation(turn.conversation)
        if is_reported:
            assert turn.reply.finish(metadata={"usage": {"input_tokens": 50, "output_tokens": 5}}) == "deleted"
    (row,) = wait_until(lambda: sidecar.usage(user), "the charge")
    assert (row.calls, row.estimated_calls, row.output_tokens) == (1, int(not is_reported), 5)


def test_a_call_without_a_reply_can_be_added(sidecar):
    sidecar.add_usage("runner", agents.Usage(input_tokens=50, output_tokens=5), model="small")
    with pytest.raises(InvalidRequest, match="usage: found"):
        sidecar.add_usage("runner", {"tokens": 55})
    assert wait_until(lambda: reported(sidecar, "runner"), "the charge") == {"small": (1, 55)}


def test_a_plan_refuses_before_anything_is_stored(provider, sidecar, http):
    assert say(http, "ed", "Hello", Plan="1/day").status_code == 200
    refused = say(http, "ed", "Again", Plan="1000000/day, 1/month")
    assert (refused.status_code, refused.json()["error"]["code"], refused.headers["X-Should-Retry"]) == (429, "plan_exceeded", "false")
    with pytest.raises(PlanExceeded, match="1 tokens a day"):
        sidecar.persona("mira").turn("ed", "Again", conversation="ed/inn", plan="1/day").__enter__()
    assert len(sidecar.persona("mira").history("ed/inn")) == 2 and provider.totals_of("ed")["small-2026"][0] == 1
    assert say(http, "ed", "Upgraded", Plan="1000000/day").status_code == 200
    assert say(http, "other", "Hello", Plan="1/day").status_code == 200


@pytest.mark.parametrize("plan", ["many", "5/week", "-1/day", "5/day, 6/day"])
def test_a_malformed_plan_is_an_error(sidecar, http, plan):
    assert say(http, "fay", "Hello", Plan=plan).status_code == 400
    with pytest.raises(InvalidRequest, match="plan"):
        sidecar.user_token("fay", conversations={"mira": "write"}, plan=plan)


def test_a_user_cannot_leave_the_plan_in_their_key(agent, sidecar):
    key = sidecar.user_token("gus", conversations={"mira": "write"}, api_key=True, plan="1/month")
    with openai.OpenAI(base_url=f"http://{agent.addresses['rooms'][0]}/v1", api_key=key) as client:
        request = {"model": "mira", "messages": [{"role": "user", "content": "Hello"}]}
        client.chat.completions.create(**request)
        for headers in ({}, {"Pilotfish-Plan": "1000000/month"}, {"Pilotfish-Store": "false"}):
            with pytest.raises(openai.APIStatusError) as refusal:
                client.chat.completions.create(**request, extra_headers=headers)
            assert refusal.value.status_code in (403, 429)
    assert [row.calls for row in sidecar.usage("gus")] == [1]


def test_the_command_export_and_erasure_cover_the_ledger(agent, provider, sidecar, http, capsys):
    say(http, "hal", "Hello")
    say(http, "hal2", "Hello")
    assert main(["usage", "hal", "--by", "month", "--json", "--api", agent.addresses["api"][0]]) == 0
    (row,) = json.loads(capsys.readouterr().out)
    assert (row["model"], row["input_tokens"] + row["output_tokens"]) == ("small-2026", provider.totals_of("hal")["small-2026"][1])
    month = datetime.strptime(row["period"], "%Y-%m").replace(tzinfo=UTC)
    assert sidecar.usage("hal", month=f"{month.year - 1}-01") == []
    exported = sidecar.documents.export("hal", wait_s=0).documents
    assert [one["id"] for one in exported if one["collection"] == "model-usage"] == [f"hal/{row['period']}"]
    sidecar.documents.erase("hal")
    assert sidecar.usage("hal") == [] and len(sidecar.usage("hal2")) == 1


NODE_SCRIPT = """
import { PlanExceeded, Sidecar } from "pilotfish-sdk";
const sidecar = new Sidecar({ timeout_s: 60 });
const begin = () => sidecar.persona("mira").turn("ida", "Hello", { plan: "60/day" });
const turn = await begin();
turn.reply.write("Aye.");
await turn.reply.finish({ metadata: { model: "own", usage: { inputTokens: 50, outputTokens: 10 } } });
const refused = await begin().catch((error) => error instanceof PlanExceeded);
const [row] = await sidecar.usage("ida", { by: "month" });
console.log(JSON.stringify([refused, row.model, row.input_tokens, row.output_tokens]));
await sidecar.close();
"""


@pytest.mark.slow
def test_the_typescript_sdk_has_usage_and_plans(agent, request):
    environment = {**os.environ, "PILOTFISH_API": agent.addresses["api"][0]}
    command = ["node", "--input-type=module", "--eval", NODE_SCRIPT]
    folder = request.getfixturevalue("application")
    output = subprocess.run(command, cwd=folder, env=environment, stdout=subprocess.PIPE, check=True, timeout=120).stdout
    assert json.loads(output) == [True, "own", 50, 10]


@pytest.mark.slow
def test_the_ledger_equals_the_providers_totals_across_regions_and_a_kill(tmp_path):
    users = [f"user{number}" for number in range(8)]
    stops = Counter()

    def play(user, seed, turns):
        random = Random(f"{user}{seed}")
        with http_client(regions.api("eu")) as eu, http_client(regions.api("us")) as us:
            for number in range(turns):
                order = random.choices(["go", "fail", "hold", "refuse"], [15, 2, 2, 1])[0]
                stops[user] += order == "hold"
                region, http = random.choice([("eu", eu), ("us", us)])
                stream = order == "hold" or random.random() < 0.7
                response = say(http, user, f"Turn {seed} {number} {order}", stream=stream, chat=region)
                assert response.status_code == (400 if order == "refuse" else 200), response.text

    def is_settled(sidecar):
        return all((reported(sidecar, user), estimated_calls(sidecar, user)) == (provider.totals_of(user), stops[user]) for user in users)

    with Provider() as provider, ThreadPoolExecutor(len(users)) as pool:
        sections = provider.sections() | {"api": {"timeout": "60s"}}
        del sections["rooms"]
        with DocumentRegions(tmp_path, "eu", "us", **sections) as regions:
            list(pool.map(lambda user: play(user, 1, 63), users))
            wait_until(lambda: is_settled(regions.client("eu")), "the first turns' charges", 60, interval_s=1)
            with http_client(regions.api("eu")) as http, post(http, "user0", "Now hold", chat="killed") as held:
                next(chunks := held.iter_bytes())
                regions.agents["eu"].kill()
                chunks.close()
            regions.start("eu")
            regions.wait_connected()
            with http_client(regions.api("eu")) as http:
                assert say(http, "user0", "Hello", Plan="1/month").status_code == 429
            list(pool.map(lambda user: play(user, 2, 62), users))
            for region in ("eu", "us"):
                sidecar = regions.client(region)
                wait_until(lambda sidecar=sidecar: is_settled(sidecar), f"all charges in {region}", 60, interval_s=1)
            assert sidecar.persona("mira").history("user0/killed")[-1].metadata["usage"]["estimated"] is True
        provider.shutdown()
    assert {model for _, model in provider.totals} == {"small-2026", "spare-2026"} and stops.total() > 50


def test_the_ledger_stays_in_the_regions_of_the_chats(tmp_path):
    documents = {"collections": {"personas": {"regions": ["eu"]}}}
    with DocumentRegions(tmp_path, "eu", "us", documents=documents) as regions:
        eu, us = regions.client("eu"), regions.client("us")
        with eu.persona("mira").turn("ann", "Hello") as turn:
            turn.reply.write("Well met.")
        wait_until(lambda: eu.usage("ann"), "the charge")
        eu.documents.document("notes", "later").put({"text": "It follows the charge"})
        wait_until(lambda: us.documents.document("notes", "later").get(), "replication")
        for collection in ("model-usage", "refused-messages"):
            with pytest.raises(SidecarError, match="restricted to eu"):
                list(us.documents.scan(collection))
        assert "model-usage" not in {document["collection"] for document in us.documents.export("ann").documents}
