"""Finds the installed releases of the chart, starting from their webhooks."""

from dataclasses import dataclass
from typing import Final

from agent.app.settings import ConfigError, parse
from agent.cli.kubectl import Kubectl, KubectlError
from agent.cli.kubernetes_check.objects import Object, labels_of, selects
from agent.fleet.injector.config import InjectorConfig
from agent.fleet.injector.pod import PASS_ALL

_RELEASE_LABELS: Final = ("app.kubernetes.io/name", "app.kubernetes.io/instance")
VERSION_LABEL: Final = "app.kubernetes.io/version"


@dataclass(frozen=True)
class Release:
    namespace: str
    injector: str
    """The name of the injector's Deployment, Service and ConfigMap."""
    webhook: Object
    """Its MutatingWebhookConfiguration."""
    workloads: list[Object]
    config: InjectorConfig
    agent_configs: tuple[str, str]
    """For agents inside and outside the fleet."""

    @property
    def subject(self) -> str:
        return f"{self.namespace}/deployment/{self.injector}"

    def selects(self, namespace_labels: dict[str, str], pod_labels: dict[str, str]) -> bool:
        """Whether the API server sends such a pod to the injector, whatever its annotations."""
        return any(
            selects(hook.get("namespaceSelector"), namespace_labels) and selects(hook.get("objectSelector"), pod_labels)
            for hook in self.webhook["webhooks"]
            if not hook.get("matchConditions")
        )


def find_webhooks(kubectl: Kubectl) -> list[Object]:
    return list(filter(_has_our_webhook, kubectl.items("mutatingwebhookconfigurations")))


def _has_our_webhook(configuration: Object) -> bool:
    return any(hook["name"].endswith(".pilotfish.io") for hook in configuration.get("webhooks") or ())


def load_release(kubectl: Kubectl, webhook: Object) -> Release:
    """Raises KubectlError."""
    service = webhook["webhooks"][0]["clientConfig"].get("service")
    if service is None:
        raise KubectlError("its webhook names no Service")
    namespace, name = service["namespace"], service["name"]
    config_map = kubectl.find("configmap", namespace, name)
    if config_map is None:
        raise KubectlError(f"its webhook remains, but the ConfigMap {namespace}/{name} is gone")
    files = config_map.get("data") or {}
    try:
        config = parse(files.get("injector.yaml", ""), {}, "injector.yaml").injector or InjectorConfig()
    except ConfigError as error:
        version = labels_of(webhook).get(VERSION_LABEL, "unknown")
        raise KubectlError(f"this command cannot read the configuration of version {version}: {error.problems[0]}") from None
    selector = ",".join(f"{label}={labels_of(webhook).get(label, '')}" for label in _RELEASE_LABELS)
    found = kubectl.items("deployments,statefulsets,daemonsets", "--all-namespaces", f"--selector={selector}")
    workloads = [one for one in found if one["metadata"]["namespace"] == namespace or one["kind"] == "DaemonSet"]
    return Release(
        namespace, name, webhook, workloads, config, (files.get(config.agent_config, PASS_ALL), files.get(config.alone_config, PASS_ALL))
    )
