"""Handles AdmissionReview requests (admission.k8s.io/v1)."""

import base64
import json
from collections.abc import Callable
from typing import Any, Final

import msgspec

from agent.fleet.injector.annotations import BadPod, Unprotected
from agent.fleet.injector.config import InjectorConfig
from agent.fleet.injector.constants import PREFIX
from agent.fleet.injector.discovery.declared import declared_by
from agent.fleet.injector.discovery.objects import Service
from agent.fleet.injector.findings import Finding, namespace_findings
from agent.fleet.injector.pod import Injected
from agent.fleet.injector.policy import Namespace

API_VERSION: Final = "admission.k8s.io/v1"
WARNING_LENGTH_MAX: Final = 256
"""The API server truncates longer warnings."""


def patch(before: Any, after: Any, path: str = "") -> list[dict[str, Any]]:
    """Return the JSON Patch (RFC 6902) that turns `before` into `after`. Lists are replaced whole, since their items have no identity."""
    if before == after and type(before) is type(after):
        return []
    if not (isinstance(before, dict) and isinstance(after, dict)):
        return [{"op": "replace", "path": path, "value": after}]
    operations: list[dict[str, Any]] = []
    for key in before.keys() | after.keys():
        pointer = f"{path}/{key.replace('~', '~0').replace('/', '~1')}"
        if key not in after:
            operations.append({"op": "remove", "path": pointer})
        elif key not in before:
            operations.append({"op": "add", "path": pointer, "value": after[key]})
        else:
            operations.extend(patch(before[key], after[key], pointer))
    return sorted(operations, key=lambda step: str(step["path"]))


class BadReview(Exception):
    """The request is not a valid AdmissionReview."""


def answer(review: Any, inject: Callable[[Any, str], Injected], refuses: bool) -> tuple[dict[str, Any], str]:
    """Return the response review and the outcome.

    The outcome is injected or left (unchanged). An invalid pod is refused if `refuses` is true, and otherwise admitted without an agent.
    `inject` receives a pod and its namespace. Raises BadReview.
    """
    request = _request(review)
    response: dict[str, Any] = {"uid": request["uid"], "allowed": True}
    outcome = "left"
    kind = request.get("kind")
    if request.get("operation") == "CREATE" and isinstance(kind, dict) and (kind.get("group") or "", kind.get("kind")) == ("", "Pod"):
        try:
            result = inject(request.get("object"), str(request.get("namespace") or ""))
        except BadPod as error:
            outcome = _handle_bad_pod(response, f"pilotfish: {error}", refuses or isinstance(error, Unprotected))
        else:
            operations = patch(request["object"], result.pod)
            if operations:
                response |= {"patchType": "JSONPatch", "patch": base64.b64encode(json.dumps(operations).encode()).decode()}
                outcome = "injected"
            if result.warnings:
                response["warnings"] = [text[:WARNING_LENGTH_MAX] for text in result.warnings]
    return {"apiVersion": API_VERSION, "kind": "AdmissionReview", "response": response}, outcome


def answer_namespace(review: Any, config: InjectorConfig) -> dict[str, Any]:
    """Refuse a change of a Namespace's annotations that would make the injector refuse its pods. Raises BadReview."""
    request = _request(review)
    try:
        new, old = (msgspec.convert((request.get(key) or {}).get("metadata", {}), Namespace) for key in ("object", "oldObject"))
    except AttributeError, msgspec.ValidationError:
        raise BadReview("found no Namespace in the request") from None
    return _verdict(request, namespace_findings(new, config), has_changed=_ours(new.annotations) != _ours(old.annotations))


def answer_service(review: Any) -> dict[str, Any]:
    """Refuse a change of a Service's annotations that has a mistake. Raises BadReview."""
    request = _request(review)
    try:
        new = msgspec.convert(request.get("object"), Service)
        old = msgspec.convert(request.get("oldObject"), Service | None)
    except msgspec.ValidationError:
        raise BadReview("found no Service in the request") from None
    new.metadata.namespace = str(request.get("namespace") or "")
    new.metadata.name = new.metadata.name or "generated"
    findings = [Finding("InvalidAnnotation", problem) for problem in declared_by(new, {}).problems]
    return _verdict(request, findings, has_changed=old is None or _ours(new.metadata.annotations) != _ours(old.metadata.annotations))


def _verdict(request: dict[str, Any], findings: list[Finding], *, has_changed: bool) -> dict[str, Any]:
    """An older mistake only gives a warning, so that it blocks no other edit and no controller."""
    response: dict[str, Any] = {"uid": request["uid"], "allowed": True}
    mistakes = [finding for finding in findings if finding.reason == "InvalidAnnotation" and has_changed]
    if mistakes:
        _handle_bad_pod(response, f"pilotfish: {'; '.join(finding.message for finding in mistakes)}", refuses=True)
    if warnings := [f"pilotfish: {finding.message}"[:WARNING_LENGTH_MAX] for finding in findings if finding not in mistakes]:
        response["warnings"] = warnings
    return {"apiVersion": API_VERSION, "kind": "AdmissionReview", "response": response}


def _ours(annotations: dict[str, str]) -> dict[str, str]:
    return {name: text for name, text in annotations.items() if name.startswith(PREFIX)}


def _request(review: Any) -> dict[str, Any]:
    request = review.get("request") if isinstance(review, dict) else None
    if not isinstance(request, dict) or not isinstance(request.get("uid"), str):
        raise BadReview("found no request with a uid, expected an AdmissionReview")
    if review.get("apiVersion") != API_VERSION:
        raise BadReview(f"found apiVersion {review.get('apiVersion')!r:.60}, expected {API_VERSION}")
    return request


def _handle_bad_pod(response: dict[str, Any], problem: str, refuses: bool) -> str:
    if refuses:
        response |= {"allowed": False, "status": {"code": 422, "reason": "Invalid", "message": problem}}
        return "refused"
    response["warnings"] = [f"{problem}; it gets no agent"[:WARNING_LENGTH_MAX]]
    return "admitted"
