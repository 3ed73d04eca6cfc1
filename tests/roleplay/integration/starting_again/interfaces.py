"""The steps of the flows, as each interface's manual writes them. A step raises `RefusedError` for a conflict.

A step with `age_s` belongs to a job that began that long ago. `load` and `save` are the halves of one edit of the profile.
"""

import asyncio
import json
import subprocess
import time
from contextlib import ExitStack, contextmanager

import httpx

from agent.cli.main import main
from pilotfish import Conflict, Sidecar
from pilotfish.adapters.langgraph import PilotfishStore
from pilotfish.distributed import DistributedSystemsManager
from tests.harness.programs import require_program

PERSONA = "innkeeper"
TIMEOUT_S = 60


class RefusedError(Exception):
    pass


def started_at(age_s):
    return age_s and time.time() - age_s


class Python(ExitStack):
    def __init__(self, agent):
        super().__init__()
        self.address = agent.addresses["api"][0]
        self.sidecar = self.enter_context(Sidecar(self.address, timeout_s=TIMEOUT_S))
        self.innkeeper = self.sidecar.persona(PERSONA)
        self._loaded = {}

    def step(self, name, **arguments):
        try:
            return getattr(self, name)(**arguments)
        except Conflict as error:
            raise RefusedError(error.code) from None

    def _persona(self, age_s):
        return self.innkeeper.since(started_at(age_s)) if age_s else self.innkeeper

    def ask(self, user, text):
        return self.innkeeper.add_message(f"{user}/inn", "Ann", text, user=user)

    def answer(self, user, text, question):
        self.innkeeper.add_message(f"{user}/inn", "Innkeeper", text, reply_to=question, user=user)

    def greet(self, user, text, age_s=None):
        with self._persona(age_s).stream_message(f"{user}/inn", PERSONA, user=user) as reply:
            reply.write(text)

    def title(self, user, text, age_s=None):
        self._persona(age_s).set_conversation_metadata(f"{user}/inn", {"title": text}, user=user)

    def remember(self, user, text, age_s=None):
        self._persona(age_s).remember(text, id=f"{user}/fact", user=user)

    def character(self, user, text, age_s=None):
        self._persona(age_s).set_character(prompt=text, user=user)

    def profile(self, user, text, age_s=None):
        self.sidecar.documents.document("profiles", user, started_at=started_at(age_s)).put({"text": text})

    def load(self, user):
        self._loaded[user] = self.sidecar.documents.document("profiles", user)
        assert self._loaded[user].get()

    def save(self, user, text):
        self._loaded[user].put({"text": text})

    def clear(self, user):
        self.innkeeper.delete_conversation(f"{user}/inn")

    def delete_others(self, user):
        self.innkeeper.forget(f"{user}/fact")
        self.innkeeper.delete_character(user=user)
        self.sidecar.documents.document("profiles", user).delete()

    def erase(self, user):
        assert self.sidecar.documents.erase(user, wait_s=TIMEOUT_S).complete

    def readmit(self, user):
        self.sidecar.documents.readmit(user)


class Http(Python):
    def _send(self, method, path, body=None, age_s=None, started=None, **query):
        started = f"{age_s}s" if age_s else started
        headers = {"Pilotfish-Started": started} if started else {}
        url = f"http://{self.address}/v1/{path}"
        response = httpx.request(method, url, json=body, params=query, headers=headers, timeout=TIMEOUT_S, verify=False)
        if response.status_code == 409:
            raise RefusedError(response.json()["error"])
        assert response.status_code == 200, response.text
        return response

    def _message(self, user, author, age_s=None, **fields):
        body = {"conversation": f"{user}/inn", "author": author, "user": user, **fields}
        return self._send("POST", f"personas/{PERSONA}/messages", body, age_s).json()["id"]

    def ask(self, user, text):
        return self._message(user, "Ann", content=text)

    def answer(self, user, text, question):
        self._message(user, "Innkeeper", content=text, reply_to=question)

    def greet(self, user, text, age_s=None):
        reply = self._message(user, PERSONA, age_s, streaming=True)
        self._send(
            "POST", f"personas/{PERSONA}/stream", {"offset": 0, "text": text, "end": "complete"}, conversation=f"{user}/inn", id=reply
        )

    def title(self, user, text, age_s=None):
        self._send(
            "PUT", f"personas/{PERSONA}/conversations", {"metadata": {"title": text}, "user": user}, age_s, conversation=f"{user}/inn"
        )

    def remember(self, user, text, age_s=None):
        self._send("POST", f"personas/{PERSONA}/memories", {"id": f"{user}/fact", "content": text, "user": user}, age_s)

    def character(self, user, text, age_s=None):
        self._send("PUT", f"personas/{PERSONA}/character", {"prompt": text}, age_s, user=user)

    def profile(self, user, text, age_s=None):
        self._send("PUT", f"documents/profiles/{user}", {"text": text}, age_s)

    def load(self, user):
        self._loaded[user] = self._send("GET", f"documents/profiles/{user}").headers["Pilotfish-Started"]

    def save(self, user, text):
        self._send("PUT", f"documents/profiles/{user}", {"text": text}, started=self._loaded[user])

    def clear(self, user):
        self._send("DELETE", f"personas/{PERSONA}/conversations", conversation=f"{user}/inn")

    def erase(self, user):
        assert self._send("DELETE", f"subjects/{user}", wait=f"{TIMEOUT_S}s").json()["complete"]

    def readmit(self, user):
        self._send("POST", f"subjects/{user}/return")


class Tools(Python):
    """The command line, the manager and the LangGraph store, for the steps that they have."""

    def __init__(self, agent):
        super().__init__(agent)
        addresses = {"api": self.address, "admin": agent.addresses["admin"]}
        self._manager = self.enter_context(DistributedSystemsManager({"sidecar": addresses})).ai_consensus_manager

    def _command(self, *arguments):
        assert main(["documents", *arguments, "--api", self.address]) == 0

    def remember(self, user, text, age_s=None):
        asyncio.run(self._manager.propose_ai_memory_update(PERSONA, f"{user}/fact", text, user_id=user, started_at=started_at(age_s)))

    def character(self, user, text, age_s=None):
        PilotfishStore(self.sidecar, user_at=0, started_at=started_at(age_s)).put((user,), "pet", {"text": text})

    def delete_others(self, user):
        self.innkeeper.forget(f"{user}/fact")
        PilotfishStore(self.sidecar, user_at=0).delete((user,), "pet")
        self._command("delete", "profiles", user)

    def erase(self, user):
        self._command("erase", user, "--wait", str(TIMEOUT_S))

    def readmit(self, user):
        self._command("readmit", user)


SCRIPT = """
import assert from "node:assert/strict";
import { createInterface } from "node:readline";
import { Conflict, Sidecar } from "pilotfish-sdk";

const sidecar = new Sidecar({ timeout_s: 60 });
const innkeeper = sidecar.persona("innkeeper");
const startedAt = (age_s) => (age_s ? Date.now() / 1000 - age_s : undefined);
const persona = (age_s) => (age_s ? innkeeper.since(startedAt(age_s)) : innkeeper);
const loaded = {};
const steps = {
  ask: ({ user, text }) => innkeeper.addMessage(`${user}/inn`, "Ann", text, { user }),
  answer: ({ user, text, question }) => innkeeper.addMessage(`${user}/inn`, "Innkeeper", text, { user, reply_to: question }),
  async greet({ user, text, age_s }) {
    const reply = await persona(age_s).streamMessage(`${user}/inn`, "innkeeper", { user });
    reply.write(text);
    await reply.finish();
  },
  title: ({ user, text, age_s }) => persona(age_s).setConversationMetadata(`${user}/inn`, { title: text }, { user }),
  remember: ({ user, text, age_s }) => persona(age_s).remember(text, { id: `${user}/fact`, user }),
  character: ({ user, text, age_s }) => persona(age_s).setCharacter({ prompt: text, user }),
  profile: ({ user, text, age_s }) => sidecar.documents.document("profiles", user, { started_at: startedAt(age_s) }).put({ text }),
  load: ({ user }) => (loaded[user] = sidecar.documents.document("profiles", user)).get().then(assert.ok),
  save: ({ user, text }) => loaded[user].put({ text }),
  clear: ({ user }) => innkeeper.deleteConversation(`${user}/inn`),
  async delete_others({ user }) {
    await innkeeper.forget(`${user}/fact`);
    await innkeeper.deleteCharacter({ user });
    await sidecar.documents.document("profiles", user).delete();
  },
  erase: async ({ user }) => assert.ok((await sidecar.documents.erase(user, { wait_s: 60 })).complete),
  readmit: ({ user }) => sidecar.documents.readmit(user),
};
for await (const line of createInterface({ input: process.stdin })) {
  const step = JSON.parse(line);
  try {
    console.log(JSON.stringify({ result: await steps[step.name](step) }));
  } catch (error) {
    if (!(error instanceof Conflict)) throw error;
    console.log(JSON.stringify({ refused: error.code }));
  }
}
await sidecar.close();
"""


class TypeScript:
    def __init__(self, process):
        self._process = process

    def step(self, name, **arguments):
        print(json.dumps({"name": name, **arguments}), file=self._process.stdin, flush=True)
        response = json.loads(self._process.stdout.readline())
        if "refused" in response:
            raise RefusedError(response["refused"])
        return response.get("result")


@contextmanager
def typescript(agent, application):
    command = [require_program("node"), "--input-type=module", "--eval", SCRIPT]
    environ = {"PILOTFISH_API": agent.addresses["api"][0]}
    with subprocess.Popen(command, cwd=application, env=environ, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
        yield TypeScript(process)
