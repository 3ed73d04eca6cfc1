"""Users play long stories against a small window, through every interface. Each message has a word of its own to search for."""

import asyncio
import itertools
import json
import os
import subprocess
from contextlib import ExitStack
from pathlib import Path
from random import Random

import agents
import httpx
import pytest
from agents.run import CallModelData, ModelInputData

from pilotfish import AsyncSidecar, Sidecar
from pilotfish.adapters.openai_agents import PilotfishSession
from tests.across.integration.typescript.conftest import application  # noqa: F401 - a fixture
from tests.harness.agent import AgentProcess
from tests.harness.completions import ScriptedModel

WINDOW_TOKENS = 2000
SCENERY = ["the river road", "a cold wind", "the guards", "my sister", "an old lantern", "smoke in the hills", "雨の夜", "le château"]
GROUP = "tavern"


def tokens_of(messages):
    return sum(4 + len(message["content"].encode()) // 4 for message in messages)


class Story:
    def __init__(self, seed, address, sidecar, model, http, node):
        self.random = Random(seed)
        self.address, self.model, self.http, self.node = address, model, http, node
        self.sidecar = sidecar
        self.numbers = itertools.count()
        self.pins = {"ann": {}, "bo": {}}
        self.private = {"ann": set(), "bo": set()}
        self.forgotten = set()

    def text(self, user=None):
        word = f"w{next(self.numbers)}x"
        if user:
            self.private[user].add(word)
        return f"{word} " + ", ".join(self.random.choices(SCENERY, k=self.random.choice([1, 8, 20, 60])))

    # -- each interface takes a turn, and returns its prompt

    def by_endpoint(self, persona, user, question, reply, regenerate):
        self.model.replies.append(reply)
        headers = {"Pilotfish-Chat": "inn", "Pilotfish-Regenerate": str(regenerate)}
        body = {
            "model": persona.name,
            "user": user,
            "messages": [{"role": "user", "content": question}],
            "stream": self.random.random() < 0.5,
        }
        response = self.http.post("chat/completions", json=body, headers=headers)
        assert (response.status_code, response.headers["Pilotfish-Stored"]) == (200, "true"), response.text
        assert "Pilotfish-Pins-Left-Out" not in response.headers
        return self.model.request["messages"]

    def by_python(self, persona, user, question, reply, regenerate):
        with persona.turn(user, question, conversation=f"{user}/inn", regenerate=regenerate) as turn:
            turn.reply.write(reply)
        return turn.messages

    def by_typescript(self, persona, user, question, reply, regenerate, **more):
        turn = {"persona": persona.name, "user": user, "question": question, "reply": reply, "regenerate": regenerate, **more}
        print(json.dumps(turn), file=self.node.stdin, flush=True)
        return json.loads(self.node.stdout.readline())

    def by_vercel(self, *turn):
        """It stores the question first, so recall ranks another set of messages."""
        return self.by_typescript(*turn, uses_adapter=True)

    def by_context(self, persona, user, question, reply, _):
        messages = persona.context(user, question, conversation=f"{user}/inn").messages
        asked = persona.add_message(f"{user}/inn", user, question)
        persona.add_message(f"{user}/inn", persona.name, reply, reply_to=asked, user=user)
        return messages

    def by_session(self, persona, user, question, reply, _):
        async def run():
            async with AsyncSidecar(self.address, timeout_s=60) as sidecar:
                session = PilotfishSession(sidecar.persona(persona.name), f"{user}/inn", user=user)
                item = {"role": "user", "content": question}
                data = await session.add_context(CallModelData(ModelInputData([item], None), agents.Agent("mira"), None))
                await session.add_items([item, {"role": "assistant", "content": reply}])
                return [{"role": "system", "content": data.instructions}, *data.input]

        return asyncio.run(run())

    # -- steps

    def check(self, messages, wanted, secret):
        prompt = "\n".join(message["content"] for message in messages)
        words = set(prompt.split())
        assert tokens_of(messages) <= WINDOW_TOKENS
        assert [one["role"] for one in messages] == ["system", *["user", "assistant"] * (len(messages) // 2 - 1), "user"]
        assert [text for text in wanted if text not in prompt] == []
        assert words & (secret | self.forgotten) == set()

    def private_turn(self, persona, user):
        in_node = [self.by_typescript, self.by_vercel] if self.node else []
        interface = self.random.choice([self.by_endpoint, self.by_python, self.by_context, self.by_session, *in_node])
        history = persona.history(f"{user}/inn", 4)
        is_answered = len(history) == 4 and [one.author == user for one in history[-2:]] == [True, False]
        regenerate = is_answered and interface in (self.by_endpoint, self.by_python, self.by_typescript) and self.random.random() < 0.2
        question = history[-2].content if regenerate and self.random.random() < 0.5 else self.text(user)
        earlier = history[:-2] if regenerate else history
        reply = self.text(user)
        is_comparable = not regenerate and interface != self.by_vercel
        expected = persona.context(user, question, conversation=f"{user}/inn").messages if is_comparable else None
        messages = interface(persona, user, question, reply, regenerate)
        assert expected in (None, messages), interface
        last_reply = [one.content for one in earlier if one.author != user][-1:]
        (other,) = self.private.keys() - {user}
        self.check(messages, [question, *last_reply, *self.pins[user].values()], self.private[other])
        stored = [one.content for one in persona.history(f"{user}/inn", 3)]
        assert stored == [*(one.content for one in earlier[-1:]), question, reply]

    def group_turn(self, persona, user):
        question = self.text()
        last = [one.content for one in persona.history(GROUP, 1)]
        speaker = self.random.choice(["", "oren"])
        with persona.turn(user, question, conversation=GROUP, shared=True, name=user.title(), speaker=speaker) as turn:
            turn.reply.write(self.text())
        self.check(turn.messages, [f"{user.title()}: {question}", *last], self.private["ann"] | self.private["bo"])

    def pin(self, persona, user):
        pins = self.pins[user]
        if len(pins) == 4:
            forgotten = self.random.choice(sorted(pins))
            persona.forget(forgotten)
            self.forgotten.add(pins.pop(forgotten).split()[0])
        fact = self.text(user)[:60].strip()
        pins[persona.remember(fact, user=user, importance=1)] = fact

    def rewrite(self, persona, user):
        """Edit, delete, forget or branch from one of the latest messages."""
        chat = f"{user}/inn"
        plain = [one for one in persona.history(chat, 40) if one.content and not one.alternatives]
        if not plain:
            return
        message = self.random.choice(plain)
        change = self.random.choice(["edit", "delete", "forget", "branch"])
        if change == "branch":
            message = plain[-self.random.randint(1, min(len(plain), 6))]
            persona.add_alternative(chat, message.id, message.author, self.text(user), branch=True)
            return
        self.forgotten.add(message.content.split()[0])
        if change == "edit":
            persona.edit_message(chat, message.id, content=self.text(user))
        elif change == "delete":
            persona.delete_message(chat, message.id)
        else:
            body = {"conversation": chat, "message": message.id}
            self.http.post(f"memory/{persona.name}/forget", params={"user": user}, json=body).raise_for_status()

    def play(self, turns):
        persona = self.sidecar.persona("mira")
        while turns:
            step = self.random.choices([self.private_turn, self.group_turn, self.pin, self.rewrite], [20, 4, 1, 3])[0]
            step(persona, self.random.choices(["ann", "bo"], [3, 1])[0])
            turns -= step in (self.private_turn, self.group_turn)


def start_node(folder, address):
    command = ["node", "--input-type=module", "--eval", Path(__file__).with_name("turns.mjs").read_text()]
    environment = {**os.environ, "PILOTFISH_API": address}
    return subprocess.Popen(command, cwd=folder, env=environment, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)


@pytest.mark.parametrize(("seed", "turns", "uses_node"), [(1, 60, False), pytest.param(2, 300, True, marks=pytest.mark.slow)])
def test_no_turn_fails_and_each_prompt_has_what_it_must(tmp_path, request, seed, turns, uses_node):
    with ExitStack() as stack:
        model = stack.enter_context(ScriptedModel())
        sections = model.sections(oren={"prompt": "You are Oren."})
        sections["completions"]["window_tokens"] = WINDOW_TOKENS
        address = stack.enter_context(AgentProcess({**sections, "documents": {"data": str(tmp_path)}})).addresses["api"][0]
        node = stack.enter_context(start_node(request.getfixturevalue("application"), address)) if uses_node else None
        http = stack.enter_context(httpx.Client(base_url=f"http://{address}/v1", timeout=60, trust_env=False))
        Story(seed, address, stack.enter_context(Sidecar(address, timeout_s=60)), model, http, node).play(turns)
