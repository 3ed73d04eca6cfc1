"""Checks what no running pod shows: templates whose pods the injector refuses, and annotations on objects that nothing reads."""

from collections.abc import Iterator, Mapping

from msgspec.structs import replace

from agent.app.registry import SIDECAR_PORTS
from agent.cli.kubernetes_check.objects import ClusterFinding, Object, annotations_of, error, labels_of, subject_of, template_of
from agent.cli.kubernetes_check.release import Release
from agent.fleet.injector.annotations import BadPod
from agent.fleet.injector.constants import INJECT, PREFIX, SERVICE_ANNOTATIONS
from agent.fleet.injector.pod import inject
from agent.fleet.injector.policy import Namespace, for_namespace


def check_templates(release: Release, namespaces: Mapping[str, Namespace], workloads: list[Object]) -> Iterator[ClusterFinding]:
    """A Deployment keeps its old pods while the new ones are refused."""
    for workload in workloads:
        namespace, template = namespaces.get(workload["metadata"]["namespace"]), template_of(workload)
        if namespace is None or not (release.selects(namespace.labels, labels_of(template)) or INJECT in annotations_of(template)):
            continue
        config, agent_config = for_namespace(release.config, release.agent_configs, namespace.name)
        if config.issuer is not None:
            config = replace(config, issuer=replace(config.issuer, trust_bundle="unused"))
        try:
            inject({"kind": "Pod", **template}, config, agent_config, ports=SIDECAR_PORTS, namespace=namespace)
        except BadPod as problem:
            if not str(problem).startswith(f"namespace {namespace.name}:"):  # which has its own finding
                yield error("annotation", subject_of(workload), f"its new pods get no agent: {problem}", "Correct the pod template.")


def check_misplaced(objects: list[Object]) -> Iterator[ClusterFinding]:
    """`objects` are of kinds whose annotations Pilotfish does not read. Some tools copy a template's annotations to its workload."""
    for item in objects:
        in_template = annotations_of(template_of(item))
        for name, text in sorted(annotations_of(item).items()):
            if name.startswith(PREFIX) and in_template.get(name) != text:
                do = f"Move it to the {'Service' if name in SERVICE_ANNOTATIONS else 'pod template'}."
                yield error("annotation", subject_of(item), f"annotation {name} has no effect on a {item['kind']}", do)
