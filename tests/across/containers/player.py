"""Runs in an application's pod, and uses each part of the platform once. The arguments are a unique number and the SQL router's address."""

import sys

import psycopg

from pilotfish import Sidecar


def main(number, router):
    text = f"move-{number}"
    with Sidecar() as sidecar:
        with sidecar.lock("turn"):
            sidecar.kv.put(text, text)
        assert sidecar.kv.get(text) is not None
        cards = sidecar.objects.namespace("cards")
        cards.put(text, text)
        assert cards.get(text) is not None
        persona = sidecar.persona(text)
        persona.remember(f"Ann owes {text}", embedding=[1, 0], user="ann")
        assert persona.recall(embedding=[1, 0], user="ann")[0].content == f"Ann owes {text}"
        assert persona.recall(query="owes", user="ann")[0].content == f"Ann owes {text}"
        with sidecar.rooms.join("log") as room:
            room.append("lines", text)
            room.flush()
        with sidecar.rooms.join("log") as room:
            assert text in room.array("lines")
    with psycopg.connect(f"postgresql://app:secret@{router}/app", autocommit=True, connect_timeout=20) as connection:
        connection.execute("INSERT INTO messages VALUES (%s, %s) ON CONFLICT DO NOTHING", (int(number), text))
        assert connection.execute("SELECT body FROM messages WHERE user_id = %s", (int(number),)).fetchone() == (text,)


if __name__ == "__main__":
    main(*sys.argv[1:])
