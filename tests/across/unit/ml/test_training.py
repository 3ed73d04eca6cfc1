"""A ranker is deployed only if it beats the Markov chain, and agents drop one that turns out worse."""

import json
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from random import Random
from typing import Any

import pytest

from agent.cache.prefetch.cost_model import Budget, Price
from agent.cache.prefetch.planner import Planner
from agent.cache.prefetch.samples import EVALUATED_MIN, FEATURES
from agent.core.models.forest import Forest
from agent.ml.training import Rows, Trainer, calibrated_loss, divided, watch

NEVER = Forest(len(FEATURES), (-1,), (), (), (), (), (0.0,))
BY_ORDER = Forest(len(FEATURES), (0,), (1,), (1.5,), (-1,), (-2,), (0.05, 0.95))
"""Predicts that only second-order candidates are used."""


def rows(number: int, seed: int = 1) -> Rows:
    """Rows that the chain rates at 50 %, and that are used if their order is 2."""
    random = Random(seed)
    made = []
    for _ in range(number):
        order = random.choice((1.0, 2.0))
        made.append(((0.5, order, *(random.random() for _ in FEATURES[2:])), order == 2.0))
    return made


class Agent:
    """The admin port of an agent that prefetches for `web`."""

    def __init__(self) -> None:
        self.given: list[Any] = []
        self.ranker = ""
        self.rows = rows(2_000)
        agent = self

        class Handler(BaseHTTPRequestHandler):
            def do_GET(self) -> None:
                shown = {"web": {"ranker": agent.ranker, "dismissed": 0}}
                self._say(shown if self.path == "/prefetch" else {"rows": agent.rows})

            def do_POST(self) -> None:
                agent.given.append(json.loads(self.rfile.read(int(self.headers["Content-Length"]))))
                self._say({})

            def _say(self, document: Any) -> None:
                self.send_response(200)
                self.end_headers()
                self.wfile.write(json.dumps(document).encode())

            def log_message(self, *words: Any) -> None:
                """Suppress logging."""

        self.server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        threading.Thread(target=self.server.serve_forever, daemon=True).start()
        self.url = f"http://127.0.0.1:{self.server.server_port}"


@pytest.fixture
def agent() -> Any:
    found = Agent()
    yield found
    found.server.shutdown()
    found.server.server_close()


def test_only_a_better_ranker_is_deployed(agent: Agent) -> None:
    said: list[str] = []
    trainer = Trainer([agent.url], "web", lambda known: BY_ORDER, said.append)
    assert trainer.round()
    assert len(agent.given[-1][1]) == 1  # its one tree
    agent.ranker = "trained"
    assert not trainer.round()
    assert agent.given[-1] is None
    agent.ranker = ""  # the agent restarted
    assert not trainer.round()
    assert agent.given[-1] is not None
    assert [line.rsplit(": ", 1)[1] for line in said] == ["taken", "kept", "kept"]


def test_restarted_agents_get_the_last_ranker_without_training(agent: Agent) -> None:
    def train(known: Rows) -> Forest:
        if len(known) < 500:
            raise ValueError("too few")
        return BY_ORDER

    trainer = Trainer([agent.url], "web", train, lambda line: None)
    assert trainer.round()
    agent.rows = rows(10)
    assert not trainer.round()
    assert len(agent.given) == 2 and agent.given[1] == agent.given[0]
    agent.ranker = "trained"
    assert not trainer.round()
    assert len(agent.given) == 2


def test_uniform_rows_do_not_crash_the_trainer(agent: Agent) -> None:
    said: list[str] = []
    agent.rows = [((0.5,) * len(FEATURES), True)] * 1_000
    assert not Trainer([agent.url], "web", lambda known: BY_ORDER, said.append).round()
    assert said[0].startswith("web: not trained")


def test_bare_agent_address_works_and_bypasses_proxies(agent: Agent, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("http_proxy", "http://127.0.0.1:1")
    monkeypatch.delenv("no_proxy", raising=False)
    watch([agent.url.removeprefix("http://")], [], lambda known: BY_ORDER, 0.0, 1, None)
    assert len(agent.given) == 1


def test_an_agent_that_does_not_answer_is_named(capsys: pytest.CaptureFixture[str]) -> None:
    watch(["127.0.0.1:1"], [], lambda known: BY_ORDER, 0.0, 1, None)
    assert capsys.readouterr().err == "127.0.0.1:1 is unreachable\n"


def test_worse_ranker_is_never_deployed(agent: Agent) -> None:
    assert not Trainer([agent.url], "web", lambda known: NEVER, lambda line: None).round()
    assert agent.given == [None]


def test_holdout_rows_are_not_trained_on() -> None:
    earlier, later = divided(rows(500)), divided(rows(500) + rows(500, seed=2))
    assert not {row for row, _ in earlier[1]} & {row for row, _ in later[0]}
    known, judge = later
    assert calibrated_loss(BY_ORDER, known, judge) < 0.2 < 0.6 < calibrated_loss(None, known, judge)


def test_an_agent_dismisses_a_ranker_that_does_worse_than_its_chain() -> None:
    wrong = Forest(len(FEATURES), (0,), (3,), (0.5,), (-1,), (-2,), (0.01, 0.01))
    planner = Planner(lambda key: False, Price(0.0, 0.0), Budget(1e6, 1e12, 1_000_000), Random(1).randrange, ranker=wrong)
    random = Random(2)
    now = 0.0
    for number in range(8 * EVALUATED_MIN):
        now += 1.0
        # After a comes b, after c nearly anything: the chain tells the two apart, the ranker does not.
        first = random.choice((b"a", b"c"))
        then = b"b" if first == b"a" else b"%d" % random.randrange(6)
        for key in (first, then):
            for wanted in planner.visit(b"%d" % number, key, now, held=False, size=10, cost_ms=100.0):
                planner.fetched(wanted, now, 10, True)
        if planner.ranker is None:
            break
    assert planner.stats.dismissed == 1
