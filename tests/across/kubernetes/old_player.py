"""A program that runs with the last release's SDK. It takes the same commands as `player`."""

import json
import select
import sys
import time
import uuid

from pilotfish import Sidecar, SidecarError, Update

REGIONAL = ("state", "ledger")
"""`ledger` is a collection that is limited to one region."""
REPLICATED = ("persona", "room", "shop")


def item(sidecar, region, kind, text):
    if kind == "ledger":
        return sidecar.documents.document(f"ledger-{region}", text, consistency="strong")
    return sidecar.documents.document(kind, text)


def write(sidecar, region, kind, text):
    if kind == "state":
        with sidecar.lock("turn"):
            sidecar.kv.put(f"moves/{text}", text)
    elif kind == "persona":
        sidecar.persona(text).remember(text, user="guest")
    elif kind == "room":
        with sidecar.rooms.join("log") as room:
            room.append("lines", text)
            room.flush()
    else:
        document = item(sidecar, region, kind, text)
        document.put({"left": 2})
        document.update(Update().require("left", at_least=2).increment("left", -1))


def is_stored(sidecar, region, kind, text):
    if kind == "state":
        return sidecar.kv.get(f"moves/{text}") is not None
    if kind == "persona":
        return [memory.content for memory in sidecar.persona(text).recall(user="guest")] == [text]
    if kind == "room":
        with sidecar.rooms.join("log") as room:
            return text in room.array("lines")
    found = item(sidecar, region, kind, text).get()
    return found is not None and found.value == {"left": 1}


def main(action, region):
    with Sidecar(timeout_s=60) as sidecar:
        if action == "missing":
            print(json.dumps([line for line in json.load(sys.stdin) if not is_stored(sidecar, region, line["kind"], line["text"])]))
            return
        while not select.select([sys.stdin], [], [], 2)[0]:
            for kind in (*REGIONAL, *REPLICATED):
                result = {"kind": kind, "text": uuid.uuid4().hex, "at": time.strftime("%X")}
                try:
                    write(sidecar, region, kind, result["text"])
                except (SidecarError, OSError) as error:
                    result["error"] = repr(error)
                print(json.dumps(result))


if __name__ == "__main__":
    main(*sys.argv[1:])
