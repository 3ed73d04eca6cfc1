"""Uses the platform from an application's pod, through the SDK and stock clients, without any Pilotfish setting."""

import json
import select
import sys
import uuid

import psycopg
import requests
from websockets.sync.client import connect

from pilotfish import Sidecar

MARKER = "the-dragon-sleeps"
"""In everything that is written, so that a packet capture can find it."""
SYNC_FROM_NOTHING = bytes([0, 0, 1, 0])
"""Yjs sync step 1 with an empty state vector."""


def sql():
    return psycopg.connect("postgresql://postgres:unused@pilotfish-sql.pilotfish.svc/postgres", autocommit=True, connect_timeout=20)


def write(sidecar, kind, text):
    """Returns once the write is acknowledged."""
    if kind == "state":
        with sidecar.lock("turn"):
            sidecar.kv.put(f"moves/{text}", text)
    elif kind == "objects":
        sidecar.objects.namespace("cards").put(text, text)
    elif kind == "persona":
        sidecar.persona(text).remember(text)
    elif kind == "room":
        with sidecar.rooms.join("log") as room:
            room.append("lines", text)
            room.flush()
    elif kind == "roleplay":
        with connect("ws://127.0.0.1:8080/play", origin="http://127.0.0.1:8080", proxy=None) as tab:
            tab.send(text)
            while not any(line["text"] == text for line in json.loads(tab.recv(20)).get("story", ())):
                pass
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
        return [memory.content for memory in sidecar.persona(text).recall()] == [text]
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
