"""Uses the platform from an application's pod, through the SDK and stock clients, without any Pilotfish setting."""

import json
import select
import sys
import uuid

import psycopg
import requests

from pilotfish import Sidecar

MARKER = "the-dragon-sleeps"
"""In everything that is written, so that a packet capture can find it."""


def sql():
    return psycopg.connect("postgresql://postgres:unused@pilotfish-sql.pilotfish.svc/postgres", autocommit=True, connect_timeout=20)


def write(sidecar, kind, text):
    """Returns once the write is acknowledged."""
    if kind == "state":
        with sidecar.lock("turn"):
            sidecar.kv.put(f"moves/{text}", text)
    elif kind == "objects":
        sidecar.objects.namespace("cards").put(text, text)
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
