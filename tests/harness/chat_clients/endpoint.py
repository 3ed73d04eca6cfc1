"""One user's way to a real agent's completions endpoint, with the methods of `MemoryStore`."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import httpx

from pilotfish import Sidecar
from tests.harness.chat_clients.memory_store import PERSONA, Outcome


class Endpoint(ExitStack):
    def __init__(self, address, model, user):
        super().__init__()
        self.user = user
        self._model = model
        self._http = self.enter_context(httpx.Client(base_url=f"http://{address}/v1", timeout=60, trust_env=False))
        self.persona = self.enter_context(Sidecar(address, timeout_s=60)).persona(PERSONA)

    def complete(self, messages, steps, chat="", store="unless_background"):
        headers = {"Pilotfish-Chat": chat, "Pilotfish-Store": "false" if store == "never" else ""}
        return self._post(messages, steps, headers, stream=True)

    def complete_twice(self, *arguments):
        with ThreadPoolExecutor() as pool:
            calls = [pool.submit(self.complete, *arguments) for _ in range(2)]
        return [call.result() for call in calls]

    def complete_unstreamed(self, messages, steps, chat):
        return self._post(messages, steps, {"X-OpenWebUI-Chat-Id": chat}, stream=False)

    def _post(self, messages, steps, headers, *, stream):
        self._model.replies.append(steps)
        body = {"model": PERSONA, "user": self.user, "stream": stream, "messages": messages}
        response = self._http.post("/chat/completions", json=body, headers=headers)
        assert response.status_code == 200 and "Pilotfish-Stored: false" not in response.text, response.text
        return Outcome(response.headers["Pilotfish-Stored"], response.headers.get("Pilotfish-Chat", ""), self._model.recalled)

    def histories(self, text=lambda message: message.content):
        chats = {chat.id: self.persona.history(chat.id, 1000) for chat in self.persona.conversations(user=self.user)}
        return {name: [(one.author, text(one)) for one in messages] for name, messages in chats.items()}
