"""`pilotfish dependents`: fail while pods have an agent that needs this release. The chart runs it before `helm uninstall`."""

import argparse
import asyncio
import os
from typing import Any, Final
from urllib.parse import urlencode, urlsplit

from agent.cli.messages import fail
from agent.fleet.injector.constants import AGENT, INJECTED
from agent.fleet.injector.workload import workload_name
from agent.fleet.kubernetes.client import Kubernetes, KubernetesError, own_cluster
from agent.fleet.kubernetes.reflector import PAGE_SIZE

SHOWN_MAX: Final = 20


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--injector", required=True, metavar="HOST", help="the name by which agents reach the injector")
    parser.add_argument("--advice", default="", metavar="TEXT", help="printed after the list")


def run(args: argparse.Namespace) -> int:
    try:
        workloads = sorted(asyncio.run(_dependents(args.injector)))
    except KubernetesError as error:
        return fail("dependents", error)
    if workloads:
        more = f", and {len(workloads) - SHOWN_MAX} more" if len(workloads) > SHOWN_MAX else ""
        print(f"These workloads still have Pilotfish agents: {', '.join(workloads[:SHOWN_MAX])}{more}. {args.advice}")
    return int(bool(workloads))


async def _dependents(injector: str) -> set[str]:
    api = Kubernetes(own_cluster(os.environ))
    query = {"labelSelector": INJECTED, "limit": str(PAGE_SIZE)}
    found: set[str] = set()
    try:
        while True:
            page = await api.ask("GET", f"/api/v1/pods?{urlencode(query)}")
            dependents = [pod["metadata"] for pod in page["items"] if _depends_on(pod, injector)]
            found |= {f"{metadata['namespace']}/{workload_name(metadata)}" for metadata in dependents}
            if not page["metadata"].get("continue"):
                return found
            query["continue"] = page["metadata"]["continue"]
    finally:
        await api.close()


def _depends_on(pod: dict[str, Any], injector: str) -> bool:
    if pod["metadata"].get("deletionTimestamp") or pod["status"].get("phase") in ("Succeeded", "Failed"):
        return False
    containers = (*(pod["spec"].get("initContainers") or ()), *pod["spec"]["containers"])
    variables = [variable for container in containers if container["name"] == AGENT for variable in container.get("env") or ()]
    return any(one["name"] == "PILOTFISH_DISCOVERY_SERVER" and urlsplit(one.get("value", "")).hostname == injector for one in variables)
