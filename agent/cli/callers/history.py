"""Reads what the injector has recorded of the callers of former pods."""

from contextlib import suppress

from agent.cli.kubectl import Kubectl, KubectlError
from agent.cli.kubernetes_check.release import find_webhooks
from agent.fleet.injector.caller_history import KEY, CallerHistory, read_history
from agent.fleet.injector.records import record_name


def read_histories(kubectl: Kubectl, namespaces: list[str]) -> dict[str, CallerHistory]:
    """Those that exist and that the role may read."""
    found = {}
    with suppress(KubectlError):
        services = [webhook["webhooks"][0]["clientConfig"].get("service") for webhook in find_webhooks(kubectl)]
        for service in filter(None, services):
            for namespace in namespaces:
                record = kubectl.find("configmap", service["namespace"], record_name(service["name"], namespace)) or {}
                if (history := read_history((record.get("data") or {}).get(KEY, ""))) is not None:
                    found[namespace] = history
    return found
