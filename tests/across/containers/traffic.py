"""Runs in the pods of the upgrade test, with the SDK of either release. It repeats no request, so every failure shows.

server        stores each requested move in every part of the platform
client FOLDER requests moves until SIGTERM, and records each outcome in a file there
read          prints what each part has of the moves on standard input
"""

import json
import signal
import socket
import sys
import threading
import traceback
from datetime import UTC, datetime
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from itertools import count
from pathlib import Path

import psycopg

from pilotfish import Sidecar, Update

DATABASE = "postgresql://app:secret@pilotfish-sql.pilotfish.svc/app"
PAUSE_S = 0.2
TIMEOUT_S = 120


def store(sidecar, move):
    with sidecar.lock("turn"):
        sidecar.kv.put(f"moves/{move}", move)
    cards = sidecar.objects.namespace("cards")
    cards.put(move, move)
    assert cards.get(move) is not None
    sidecar.documents.document("moves", move).update(Update().increment("count", 1))
    persona = sidecar.persona("innkeeper")
    persona.add_message(f"ann/{move}", "ann", move)
    persona.remember(move, embedding=[1, 0], user=move)
    with sidecar.rooms.join("log") as room:
        room.append("lines", move)
        room.flush()
    with psycopg.connect(DATABASE, autocommit=True, connect_timeout=TIMEOUT_S) as connection:
        connection.execute("INSERT INTO messages VALUES (hashtextextended(%s, 0), %s)", (move, move))


def server():
    class Handler(BaseHTTPRequestHandler):
        def do_POST(self):
            try:
                store(sidecar, self.path.removeprefix("/"))
                status, body = 200, b""
            except Exception:
                status, body = 500, traceback.format_exc().encode()
            self.send_response(status)
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

    signal.signal(signal.SIGTERM, lambda *_: sys.exit(0))
    with Sidecar() as sidecar, ThreadingHTTPServer(("", 8080), Handler) as listener:
        listener.daemon_threads = False  # so that requests in flight finish
        listener.serve_forever()


def request(move):
    """An empty string, or why the request failed."""
    connection = HTTPConnection("game", timeout=TIMEOUT_S)
    try:
        connection.request("POST", f"/{move}")
        response = connection.getresponse()
        return "" if response.status == 200 else f"{response.status} {response.read().decode()}"
    except Exception as error:
        return repr(error)
    finally:
        connection.close()


def client(folder):
    stopping = threading.Event()
    signal.signal(signal.SIGTERM, lambda *_: stopping.set())
    with Path(folder, socket.gethostname()).open("a", buffering=1) as log:
        for number in count():
            move = f"{socket.gethostname()}-{number}"
            began = datetime.now(UTC)
            problem = request(move)
            took_s = (datetime.now(UTC) - began).total_seconds()
            log.write(json.dumps({"move": move, "began": began.isoformat(), "took_s": took_s, "problem": problem}) + "\n")
            if stopping.wait(PAUSE_S):
                return


def read():
    """A move that was stored twice appears twice."""
    moves = sys.stdin.read().split()
    with Sidecar() as sidecar, sidecar.rooms.join("log") as room, psycopg.connect(DATABASE) as connection:
        persona = sidecar.persona("innkeeper")
        documents = {move: sidecar.documents.document("moves", move).get() for move in moves}
        found = {
            "keys": [move for move in moves if sidecar.kv.get(f"moves/{move}") is not None],
            "documents": [move for move, document in documents.items() if document for _ in range(document.value["count"])],
            "messages": [message.content for move in moves for message in persona.history(f"ann/{move}")],
            "memories": [memory.content for move in moves for memory in persona.recall(embedding=[1, 0], user=move)],
            "room": list(room.array("lines")),
            "rows": [body for (body,) in connection.execute("SELECT body FROM messages")],
        }
    print(json.dumps(found))


if __name__ == "__main__":
    {"server": server, "client": client, "read": read}[sys.argv[1]](*sys.argv[2:])
