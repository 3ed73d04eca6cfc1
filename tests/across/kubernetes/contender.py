"""Competes with a pod in another region, through the SDK. Each input line is a JSON list of an action and its arguments."""

import contextlib
import json
import subprocess
import sys
import time

from pilotfish import Sidecar, SidecarError, Update


class Actions:
    def __init__(self, local, shared):
        self._scopes = {"local": local, "global": shared}
        self._cards = local.objects.namespace("cards")
        self._held = None

    def lock(self, scope):
        self._held = self._scopes[scope].lock("crown", wait_s=0).acquire()
        return self._held.token

    def unlock(self):
        self._held.release()

    def put_key(self, value):
        self._scopes["local"].kv.put("king", value)

    def get_key(self):
        return self._scopes["local"].kv.get("king").text

    def _item(self, collection, name):
        return self._scopes["local"].documents.document(collection, name, consistency="strong")

    def stock(self, collection, name, count):
        self._item(collection, name).put({"left": count})

    def left(self, collection, name):
        return self._item(collection, name).get().value["left"]

    def buy(self, collection, name):
        self._item(collection, name).update(Update().require("left", at_least=1).increment("left", -1))

    def put_object(self, value):
        """Returns when it was acknowledged, on a clock that all pods share."""
        self._cards.put("ace", value)
        return time.monotonic()

    def get_object(self):
        started = time.monotonic()
        found = self._cards.get("ace")
        return {"started": started, "value": found and found.value, "layer": found and found.layer}


class Contender:
    """The test's end. A response has `result`, or the exception's name as `error`."""

    def __init__(self, process):
        self._process = process

    def send(self, *words):
        print(json.dumps(words), file=self._process.stdin, flush=True)

    def receive(self):
        return json.loads(self._process.stdout.readline())

    def attempt(self, *words):
        self.send(*words)
        return self.receive()

    def call(self, *words):
        response = self.attempt(*words)
        assert "error" not in response, response
        return response["result"]


@contextlib.contextmanager
def contender(pod):
    with pod.execute("app", ["python", "-m", __spec__.name], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        yield Contender(process)


def main():
    with Sidecar(timeout_s=30) as local, Sidecar(scope="global", timeout_s=30) as shared:
        actions = Actions(local, shared)
        for line in sys.stdin:
            action, *arguments = json.loads(line)
            try:
                print(json.dumps({"result": getattr(actions, action)(*arguments)}))
            except SidecarError as error:
                print(json.dumps({"error": type(error).__name__, "detail": str(error)}))


if __name__ == "__main__":
    main()
