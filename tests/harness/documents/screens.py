"""What an application shows that watches a chat, a user's notes and a scene, with either SDK."""

import asyncio
import json
import os
import subprocess
import sys
import threading
from contextlib import contextmanager

from pilotfish import AsyncSidecar

PYTHON = [sys.executable, "-m", __name__]
SCRIPT = """
    import { Sidecar } from "pilotfish-sdk";
    import { UserClient } from "pilotfish-sdk/browser";
    const { PILOTFISH_API, USER_TOKEN: token, TIMEOUT_S } = process.env;
    const options = { timeout_s: Number(TIMEOUT_S) };
    const client = token ? new UserClient({ ...options, url: `http://${PILOTFISH_API}`, token }) : new Sidecar(options);
    const show = (part, key, value) => console.log(JSON.stringify([part, key, value]));
    async function chat() {
      for await (const { reset, messages, deleted } of client.persona("mira").watch("ann/1")) {
        if (reset) show("chat", null, null);
        for (const { id, content } of messages) show("chat", id, content);
        for (const id of deleted) show("chat", id, null);
      }
    }
    async function notes() {
      for await (const { id, value } of client.documents.watch("notes", { prefix: "ann/" })) show("notes", id, value);
    }
    async function scene() {
      for await (const { sequence, data } of client.scene("inn").events()) show("scene", sequence, data);
    }
    await Promise.all([chat(), notes(), scene()]);
"""


@contextmanager
def screen(command, address, *, cwd=None, token="", timeout_s=60):
    """Yields a function that returns what the application shows now, and fails if it has ended."""
    shown = {"chat": {}, "notes": {}, "scene": {}}
    environment = os.environ | {"PILOTFISH_API": address, "USER_TOKEN": token, "TIMEOUT_S": str(timeout_s)}

    def read():
        for part, key, value in map(json.loads, process.stdout):
            items = {} if key is None else {**shown[part], key: value}
            shown[part] = {name: item for name, item in items.items() if item is not None}

    def current():
        assert process.poll() is None, "a watch has failed"
        return dict(shown)

    with subprocess.Popen(command, cwd=cwd, env=environment, stdout=subprocess.PIPE) as process:
        reader = threading.Thread(target=read)
        reader.start()
        try:
            yield current
        finally:
            process.kill()
            reader.join()


def write(sidecar, name, text=""):
    """Add something to each part."""
    sidecar.persona("mira").add_message("ann/1", "ann", text or name, id=name)
    sidecar.documents.document("notes", f"ann/{name}").put({"text": text or name})
    sidecar.scene("inn").post("ann", name)


def stored(sidecar):
    return {
        "chat": {message.id: message.content for message in sidecar.persona("mira").history("ann/1")},
        "notes": {note.id: note.value for note in sidecar.documents.scan("notes")},
        "scene": {event.sequence: event.data for event in sidecar.scene("inn").history()},
    }


def _show(part, key, value):
    print(json.dumps([part, key, value]), flush=True)


async def _main():
    async def chat():
        async for history in sidecar.persona("mira").watch_history("ann/1"):
            _show("chat", None, None)
            for message in history:
                _show("chat", message.id, message.content)

    async def notes():
        async for note in sidecar.documents.watch("notes", prefix="ann/"):
            _show("notes", note.id, note.value)

    async def scene():
        async for event in sidecar.scene("inn").events():
            _show("scene", event.sequence, event.data)

    async with AsyncSidecar(timeout_s=float(os.environ["TIMEOUT_S"])) as sidecar:
        await asyncio.gather(chat(), notes(), scene())


if __name__ == "__main__":
    asyncio.run(_main())
