"""Chat clients that take turns through the completions endpoint of a region with two owners."""

import re
import threading
import time
from collections import deque
from functools import partial
from itertools import count

import httpx

from tests.harness.chat_clients.client import model_says, user_says
from tests.harness.completions import ScriptedModel
from tests.harness.faults.cell import KEYS, RequestError
from tests.harness.faults.documents import NAMES, SharedDatabase
from tests.harness.wait import BOUND_S

ENDPOINTS = ("eu", "eu-3")
"""A client agent, and the owner that no fault stops."""
REPLY_S = 0.5
"""So that a fault also strikes in the middle of replies."""


class Turns(SharedDatabase):
    """The model must answer every turn. One counts as failed if it was late or not stored, and the next must then store it."""

    def sections(self):
        self._model = self.enter_context(ScriptedModel())
        return {name: self._model.sections()[name] for name in ("services", "completions")}

    request_with_defaults = None

    def clients(self):
        self._http = self.enter_context(httpx.Client(timeout=BOUND_S, trust_env=False))
        self._numbers = count()
        users = NAMES[: KEYS * len(ENDPOINTS)]
        self._transcripts = {user: [] for user in users}
        self._chats = {user: set() for user in users}
        shares = {agent: deque(users[place :: len(ENDPOINTS)]) for place, agent in enumerate(ENDPOINTS)}
        return {f"{agent} turns": partial(self._take_turn, agent, share) for agent, share in shares.items()}

    def _take_turn(self, agent, users, timeout_s):
        began = time.monotonic()
        response = self._complete(agent, users[0])
        outcomes = [response.headers["Pilotfish-Stored"], *re.findall("Pilotfish-Stored: (.*)", response.text)]
        if outcomes[-1] != "true":
            raise RequestError(f"Pilotfish-Stored: {outcomes[-1]}")
        self._chats[users[0]].add(response.headers["Pilotfish-Chat"])
        if time.monotonic() - began > REPLY_S + 2 * timeout_s:  # for its beginning and its end
            raise RequestError("the turn was late")
        users.rotate()

    def _complete(self, agent, user):
        number = next(self._numbers)
        resumed = threading.Event()
        self._model.replies.append([f"Stall {number} sells", resumed, " lamps and rope."])
        threading.Timer(REPLY_S, resumed.set).start()
        transcript = self._transcripts[user]
        transcript.append(user_says(f"What does the market offer on day {number}?"))
        body = {"model": "mira", "user": user, "stream": True, "messages": transcript}
        response = self._http.post(f"http://{self.region.api(agent)}/v1/chat/completions", json=body)
        reply = "".join(re.findall(r'"content": "(.*?)"', response.text))
        assert re.fullmatch(r"Stall \d+ sells lamps and rope\.", reply), f"the model's answer is missing: {response.text}"
        transcript.append(model_says(reply))
        return response

    def verify(self):
        for user, transcript in self._transcripts.items():
            assert len(self._chats[user]) == 1, f"the chat of {user} was split: {self._chats[user]}"
            query = {"conversation": min(self._chats[user]), "limit": 1000, "timeout": "30s"}
            page = self._http.get(f"http://{self.region.api('eu')}/v1/personas/mira/messages", params=query).json()
            stored = [message["content"] for message in page["messages"]]
            sent = [message["content"] for message in transcript]
            assert stored == sent, f"{user} has sent {sent}, but the store has {stored}"
