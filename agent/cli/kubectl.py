"""Reaches Kubernetes through the operator's `kubectl`, which handles every kind of kubeconfig and credential plugin."""

import argparse
import json
import subprocess
from collections.abc import Collection
from functools import cached_property
from typing import Any, Final

TIMEOUT_S: Final = 180
"""Long enough to sign in with a browser."""


class KubectlError(Exception):
    """`kubectl` is missing, or has failed."""


def add_kubectl(parser: argparse._ActionsContainer) -> None:
    parser.add_argument("--kubeconfig", metavar="FILE", help="kubeconfig file (default: as for kubectl)")
    parser.add_argument("--context", metavar="NAME", help="kubeconfig context (default: the current one)")


class Kubectl:
    """Every method raises KubectlError."""

    def __init__(self, kubeconfig: str | None = None, context: str | None = None) -> None:
        options = {"kubeconfig": kubeconfig, "context": context}
        self._command = ["kubectl", *(f"--{name}={value}" for name, value in options.items() if value is not None)]

    def connect(self) -> None:
        """Make a first request with the terminal attached, since a credential plugin may prompt."""
        self.run("get", "--raw=/api", stderr=None)

    def run(self, *arguments: str, stdin: str | None = None, stderr: int | None = subprocess.PIPE) -> str:
        command = [*self._command, *arguments]
        try:
            done = subprocess.run(
                command, input=stdin, stdout=subprocess.PIPE, stderr=stderr, encoding="utf-8", timeout=TIMEOUT_S, check=False
            )
        except OSError as error:
            raise KubectlError(f"cannot run kubectl, which must be on PATH: {error.strerror}") from None
        except subprocess.TimeoutExpired:
            raise KubectlError(f"kubectl {arguments[0]} did not finish within {TIMEOUT_S} s") from None
        if done.returncode:
            raise KubectlError(" ".join((done.stderr or "kubectl cannot reach the cluster").split()))
        return done.stdout

    def items(self, kinds: str, *options: str) -> list[dict[str, Any]]:
        """The objects of the comma-separated kinds."""
        return list(json.loads(self.run("get", kinds, "--output=json", *options))["items"])

    def custom_items(self, group: str, plurals: Collection[str], *options: str) -> list[dict[str, Any]]:
        """The objects of those kinds of an API group that are installed."""
        versions = [version for version in self._api_versions if version.startswith(f"{group}/")]
        installed = {one["name"] for version in versions for one in json.loads(self.run("get", f"--raw=/apis/{version}"))["resources"]}
        kinds = [f"{plural}.{group}" for plural in plurals if plural in installed]
        return self.items(",".join(kinds), *options) if kinds else []

    @cached_property
    def _api_versions(self) -> list[str]:
        return self.run("api-versions").split()

    def find(self, kind: str, namespace: str, name: str) -> dict[str, Any] | None:
        text = self.run("get", kind, f"--namespace={namespace}", "--output=json", "--ignore-not-found", "--", name)
        return json.loads(text) if text.strip() else None
