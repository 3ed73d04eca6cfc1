"""Ordinary flows after a deletion or an erasure: nothing ordinary is refused, and nothing deleted returns.

Each flow is a generator. At each `yield` the agents' clock moves on, by a minute, a day and a year. The clients' clock starts five
minutes ahead, and then falls behind. With two regions, a flow deletes `here` and continues `there`.
"""

import json
import re
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial
from itertools import count

import pytest

from agent.cli.main import main
from tests.across.integration.typescript.conftest import application  # noqa: F401
from tests.harness.documents.regions import DocumentRegions
from tests.harness.process.wallclock import COMPILER, WallClocks
from tests.roleplay.integration.starting_again.interfaces import PERSONA, TIMEOUT_S, Http, Python, RefusedError, Tools, typescript

pytestmark = [pytest.mark.slow, pytest.mark.skipif(not COMPILER, reason="needs a C compiler")]

DELAYS_S = (60, 86_400, 365 * 86_400)
CHAT_WRITES = ("title", "greet")
OTHER_WRITES = ("remember", "character", "profile")
NUMBERS = count()


class Story:
    """One user's steps. Each text that is accepted must be stored, until it is deleted."""

    def __init__(self, here, there, exporter, api, folder):
        self.here, self.there = here, there
        self.user = f"user_{next(NUMBERS)}"
        self.api = api
        self.folder = folder
        self.exporter = exporter

    def do(self, interface, step, **arguments):
        return interface.step(step, user=self.user, **arguments)

    def write(self, interface, *steps, text):
        for step in steps:
            self.do(interface, step, text=f"{text}-{step}")

    def refuse(self, *steps, **arguments):
        for step in steps:
            with pytest.raises(RefusedError):
                self.do(self.there, step, text="late-write", **arguments)

    def expect(self, *texts):
        """An export also waits for the other region."""
        export = self.exporter.documents.export(self.user, wait_s=TIMEOUT_S)
        assert export.complete
        assert set(re.findall(r"\b(?:old|new|late)-\w+", json.dumps(export.documents))) == set(texts)

    def expect_new(self, *steps):
        self.expect(*(f"new-{step}" for step in steps))

    def as_time_passes(self, *job_steps, also=()):
        """After each move of the clock, a job from before the story is refused, and so are the steps in `also`."""
        age_s = 3600
        for delay_s in DELAYS_S:
            yield
            age_s += delay_s
            self.refuse(*job_steps, age_s=age_s)
            self.refuse(*also)

    def begin(self):
        self.write(self.here, "ask", *CHAT_WRITES, *OTHER_WRITES, text="old")
        self.expect(*(f"old-{step}" for step in ("ask", *CHAT_WRITES, *OTHER_WRITES)))
        self.do(self.there, "load")


def clear_a_chat(story):
    story.write(story.here, "ask", text="old")
    story.do(story.here, "clear")
    story.expect()
    yield from story.as_time_passes(*CHAT_WRITES)
    question = story.do(story.there, "ask", text="new-ask")
    story.do(story.there, "answer", text="new-answer", question=question)
    story.expect_new("ask", "answer")


def restart_with_a_streamed_greeting(story):
    story.write(story.here, *CHAT_WRITES, "ask", text="old")
    story.do(story.here, "clear")
    story.write(story.there, *CHAT_WRITES, text="new")
    yield from story.as_time_passes(*CHAT_WRITES)
    story.expect_new(*CHAT_WRITES)


def delete_and_create_again(story):
    story.begin()
    story.do(story.here, "clear")
    story.do(story.here, "delete_others")
    story.expect()
    yield from story.as_time_passes(*OTHER_WRITES, also=["save"])
    story.write(story.there, *OTHER_WRITES, text="new")
    story.refuse("save")
    story.expect_new(*OTHER_WRITES)


def reset_an_account(story):
    story.begin()
    story.do(story.here, "erase")
    story.do(story.here, "readmit")
    story.write(story.there, *OTHER_WRITES, *CHAT_WRITES, text="new")
    yield from story.as_time_passes(*OTHER_WRITES, *CHAT_WRITES, also=["save"])
    story.expect_new(*OTHER_WRITES, *CHAT_WRITES)


def erase_and_return(story):
    story.begin()
    story.do(story.here, "erase")
    yield from story.as_time_passes(also=["remember"])
    story.refuse("save", *OTHER_WRITES, *CHAT_WRITES)
    story.expect()
    story.write(story.here, "ask", text="old")
    story.do(story.here, "clear")  # she stays back, although she has no data
    story.write(story.there, *OTHER_WRITES, *CHAT_WRITES, text="new")
    story.refuse("save")
    story.expect_new(*OTHER_WRITES, *CHAT_WRITES)


def import_again(story):
    export = story.folder / f"{story.user}.jsonl"
    header = {"user_name": "Ann", "character_name": PERSONA, "create_date": "2023-6-19 @14h 19m 00s 000ms", "chat_metadata": {}}
    message = {"name": "Ann", "is_user": True, "send_date": "June 19, 2023 2:20pm", "mes": "old-import"}
    export.write_text("\n".join(map(json.dumps, (header, message))))

    def run_import(*options):
        target = ("--api", story.api, "--user", story.user, "--persona", PERSONA)
        assert main(["documents", "import-chats", *target, *options, str(export)]) == 0

    run_import()
    story.expect("old-import")
    story.do(story.here, "erase")
    yield from story.as_time_passes()
    run_import()
    story.refuse("remember")
    story.expect()
    run_import("--restore")
    story.write(story.there, "remember", text="new")
    story.expect("old-import", "new-remember")


FLOWS = (clear_a_chat, restart_with_a_streamed_greeting, delete_and_create_again, reset_an_account, erase_and_return, import_again)


class Deployment(DocumentRegions):
    def __init__(self, directory, *names):
        super().__init__(directory, *names, relayed=False, api={"timeout": "10s"})
        self.clocks = WallClocks(directory)
        self.wrapper = self.clocks.wrapper("agents")
        self.offset_s = 0
        self.move_clock(-300)

    def start(self, name):
        return super().start(name, wrapper=self.wrapper)

    def restart(self):
        for name, agent in self.agents.items():
            agent.stop()
            self.start(name)
        self.wait_connected()

    def move_clock(self, seconds):
        self.offset_s += seconds
        self.clocks.jump("agents", self.offset_s)


@pytest.fixture(scope="module", params=[["eu"], ["eu", "us"]], ids=["one agent", "two regions"])
def deployment(request, tmp_path_factory):
    with Deployment(tmp_path_factory.mktemp("regions"), *request.param) as regions:
        yield regions


def test_flows(deployment, application, tmp_path):  # noqa: F811
    interfaces = {"Python": Python, "HTTP": Http, "tools": Tools, "TypeScript": partial(typescript, application=application)}
    last = list(deployment.agents)[-1]
    exporter = deployment.client(last)
    with ExitStack() as stack, ThreadPoolExecutor() as pool:
        table = {}
        for name, connect in interfaces.items():
            clients = [stack.enter_context(connect(agent)) for agent in deployment.agents.values()]
            table[name] = [flow(Story(clients[0], clients[-1], exporter, deployment.api(last), tmp_path)) for flow in FLOWS]

        def advance(interface):
            """Each interface has a thread, because the flows mostly wait for the other region."""
            try:
                return {next(flow, "ended") for flow in table[interface]}
            except BaseException as error:
                error.add_note(f"through {interface}")
                raise

        for delay_s in DELAYS_S:
            assert list(pool.map(advance, table)) == [{None}] * len(table)
            deployment.move_clock(delay_s)
        deployment.restart()
        assert list(pool.map(advance, table)) == [{"ended"}] * len(table)


def test_an_answer_to_a_deleted_question_needs_no_start(deployment):
    """It is no row of the table, because the agent first waits half of its timeout for the question to arrive."""
    with Http(deployment.agents["eu"]) as client:
        question = client.ask("zoe", "I live on Elm Street")
        client.clear("zoe")
        deployment.move_clock(DELAYS_S[-1])
        client.greet("zoe", "Welcome")
        with pytest.raises(RefusedError, match="unknown_cause"):
            client.answer("zoe", "Elm Street, noted", question)
