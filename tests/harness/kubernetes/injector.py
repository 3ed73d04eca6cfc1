"""A real injector process, and a client that acts as the API server: HTTPS, AdmissionReview and JSON Patch."""

import base64
import datetime
import http.client
import json
import os
import socket
import ssl
import subprocess
import sys
import threading
from pathlib import Path
from typing import Any

import jsonpatch  # type: ignore[import-untyped]
import yaml

from agent.fleet.injector.renewal import IssuedCertificates, issue
from tests.harness.agent import build_directory
from tests.harness.wait import wait_until

SERVICE = "pilotfish-injector.pilotfish.svc"


class InjectorProcess:
    """A context manager. `config` is its section `injector`; certificate and port are its own."""

    _killed = False

    def __init__(self, folder: Path, **config: Any) -> None:
        self.folder = folder
        self.config = {"listen": "127.0.0.1:0", "certificate": str(folder / "tls.crt"), "key": str(folder / "tls.key"), **config}
        self.events: list[dict[str, Any]] = []
        self.port = 0
        self.authority = b""

    def certify(self, made: IssuedCertificates | None = None) -> None:
        """Install a new certificate atomically through a symlink, as the kubelet does."""
        made = made or issue([SERVICE], datetime.datetime.now(datetime.UTC))
        fresh = self.folder / f"..{os.urandom(4).hex()}"
        fresh.mkdir()
        (fresh / "tls.crt").write_bytes(made.certificate)
        (fresh / "tls.key").write_bytes(made.key)
        (self.folder / "..new").symlink_to(fresh)
        (self.folder / "..new").replace(self.folder / "..data")
        for name in ("tls.crt", "tls.key"):
            if not (self.folder / name).is_symlink():
                (self.folder / name).symlink_to(f"..data/{name}")
        self.authority = made.authority

    def __enter__(self) -> InjectorProcess:
        self.certify()
        path = self.folder / "injector.yaml"
        path.write_text(yaml.safe_dump({"injector": self.config}))
        words = [sys.executable, "-m", "agent", "injector", "--config", str(path)]
        self.process = subprocess.Popen(words, cwd=build_directory(), stderr=subprocess.PIPE, text=True)
        threading.Thread(target=self._collect, daemon=True).start()
        ready = wait_until(lambda: self.event("ready") or ({} if self.process.poll() is None else {"listen": ":0"}), "the injector")
        self.port = int(ready["listen"].rpartition(":")[2])
        return self

    def kill(self) -> None:
        self._killed = True
        self.process.kill()

    def __exit__(self, *error: object) -> None:
        self.process.terminate()
        code = self.process.wait(60)
        assert error[0] is not None or self._killed or code == 0, self.events

    def _collect(self) -> None:
        assert self.process.stderr is not None
        for line in self.process.stderr:
            self.events.append(json.loads(line) if line.startswith("{") else {"event": "text", "text": line})

    def event(self, name: str) -> dict[str, Any] | None:
        return next((event for event in reversed(self.events) if event.get("event") == name), None)

    def ask(self, path: str, body: bytes | None = None) -> tuple[int, bytes]:
        """Send a request as the API server does: by service name, trusting only this injector's CA."""
        context = ssl.create_default_context(cadata=self.authority.decode())
        with (
            socket.create_connection(("127.0.0.1", self.port), 20) as plain,
            context.wrap_socket(plain, server_hostname=SERVICE) as secured,
        ):
            connection = http.client.HTTPConnection(SERVICE)
            connection.sock = secured
            connection.request("POST" if body is not None else "GET", path, body, {"Content-Type": "application/json"})
            answer = connection.getresponse()
            return answer.status, answer.read()

    def review(self, pod: Any, operation: str = "CREATE", kind: str = "Pod", namespace: str = "shop") -> dict[str, Any]:
        """The response to a whole review."""
        request = {
            "uid": "705ab4f5-6393-11e8-b7cc-42010a800002",
            "kind": {"group": "", "version": "v1", "kind": kind},
            "resource": {"group": "", "version": "v1", "resource": "pods"},
            "requestKind": {"group": "", "version": "v1", "kind": kind},
            "requestResource": {"group": "", "version": "v1", "resource": "pods"},
            "namespace": namespace,
            "operation": operation,
            "userInfo": {"username": "system:serviceaccount:kube-system:replicaset-controller", "groups": ["system:authenticated"]},
            "object": pod,
            "oldObject": None,
            "dryRun": False,
            "options": {"kind": "CreateOptions", "apiVersion": "meta.k8s.io/v1"},
        }
        review = {"apiVersion": "admission.k8s.io/v1", "kind": "AdmissionReview", "request": request}
        status, body = self.ask("/inject?timeout=10s", json.dumps(review).encode())
        assert status == 200, body
        answer = json.loads(body)
        assert (answer["apiVersion"], answer["kind"]) == ("admission.k8s.io/v1", "AdmissionReview")
        assert answer["response"]["uid"] == request["uid"]
        return answer["response"]  # type: ignore[no-any-return]


def applied(pod: Any, response: dict[str, Any]) -> Any:
    """The pod with the injector's patch applied."""
    assert (response["allowed"], response["patchType"]) == (True, "JSONPatch")
    return jsonpatch.apply_patch(pod, json.loads(base64.b64decode(response["patch"])))
