"""Uses the platform from an application's pod, through the SDK and stock clients, without any Pilotfish setting."""

import json
import select
import sys
import uuid
from urllib.parse import quote

import psycopg
import requests
from websockets.sync.client import connect

from pilotfish import Sidecar

MARKER = "the-dragon-sleeps"
"""In everything that is written, so that a packet capture can find it."""
SYNC_FROM_NOTHING = bytes([0, 0, 1, 0])
"""Yjs sync step 1 with an empty state vector."""
OBJECT_TTL_S = 3600
"""Longer than a test may run. With the default of five minutes, a slow run would count expired objects as lost."""


def sql():
    return psycopg.connect("postgresql://postgres:unused@pilotfish-sql.pilotfish.svc/postgres", autocommit=True, connect_timeout=20)


def write(sidecar, kind, text):
    """Returns once the write is acknowledged."""
    if kind == "state":
        with sidecar.lock("turn"):
            sidecar.kv.put(f"moves/{text}", text)
    elif kind == "objects":
        sidecar.objects.namespace("cards").put(text, text, ttl_s=OBJECT_TTL_S)
    elif kind == "persona":
        sidecar.persona(text).remember(text, user="guest")
    elif kind == "room":
        with sidecar.rooms.join("log") as room:
            room.append("lines", text)
            room.flush()
    elif kind == "roleplay":
        with requests.Session() as tab:
            tab.trust_env, app = False, "http://127.0.0.1:8080/api"
            tab.headers["Authorization"] = f"Bearer {tab.post(f'{app}/account', json={'name': 'Ranger'}, timeout=20).json()['token']}"
            message = tab.post(f"{app}/common/messages", json={"content": text}, timeout=20).json()["id"]
            assert '"done"' in tab.post(f"{app}/common/messages/{quote(message, '')}/replies", timeout=20).text
    elif kind == "browser":
        token = sidecar.rooms.token("log", "read", ttl_s=60)
        with connect(f"ws://pilotfish-rooms.pilotfish.svc/v1/rooms/log?token={token}", proxy=None) as browser:
            browser.send(SYNC_FROM_NOTHING)
            while MARKER.encode() not in browser.recv(20):
                pass
    elif kind == "sql":
        with sql() as connection:
            connection.execute("INSERT INTO messages VALUES (%s, %s)", (uuid.uuid4().int >> 65, text))
    elif kind == "tunnel":
        requests.post("http://pilotfish-gateway.pilotfish.svc:7001/", data=text, timeout=20).raise_for_status()


def is_stored(sidecar, kind, text):
    if kind == "state":
        return sidecar.kv.get(f"moves/{text}") is not None
    if kind == "objects":
        return sidecar.objects.namespace("cards").get(text) is not None
    if kind == "persona":
        return [memory.content for memory in sidecar.persona(text).recall(user="guest")] == [text]
    if kind == "room":
        with sidecar.rooms.join("log") as room:
            return text in room.array("lines")
    with sql() as connection:
        return bool(connection.execute("SELECT 1 FROM messages WHERE body = %s", (text,)).fetchone())


def main(action, kinds):
    """`write` prints one line per attempt until standard input closes. `missing` prints the lines of its input that were lost."""
    with Sidecar() as sidecar:
        if action == "missing":
            print(json.dumps([line for line in json.load(sys.stdin) if not is_stored(sidecar, line["kind"], line["text"])]))
            return
        while not select.select([sys.stdin], [], [], 0.5)[0]:
            for kind in kinds.split(","):
                result = {"kind": kind, "text": f"{MARKER}-{uuid.uuid4().hex}"}
                try:
                    write(sidecar, kind, result["text"])
                except Exception as error:
                    result["error"] = repr(error)
                print(json.dumps(result))


if __name__ == "__main__":
    main(*sys.argv[1:])
