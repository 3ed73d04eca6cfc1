"""`pilotfish certificate`: create or renew the injector's certificate. The chart runs it at installation and weekly."""

import argparse
import asyncio
import datetime
import os
import sys
import time
from typing import Final

from agent.cli.messages import fail
from agent.fleet.injector.renewal import API_SERVICES, WEBHOOKS, renew
from agent.fleet.kubernetes.client import Kubernetes, KubernetesError, own_cluster

RETRY_S: Final = 2.0
DEFAULT: Final = "pilotfish-injector"


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--namespace",
        default=os.environ.get("POD_NAMESPACE", "pilotfish"),
        help="injector's namespace (default: $POD_NAMESPACE, then pilotfish)",
    )
    parser.add_argument("--secret", default=f"{DEFAULT}-tls", help="Secret that stores the certificate")
    parser.add_argument("--webhook", default=DEFAULT, help="name of the MutatingWebhookConfiguration")
    parser.add_argument("--api-service", default="", help="publish the CA to this APIService instead of a webhook")
    parser.add_argument("--service", default=DEFAULT, help="Service to issue the certificate for")
    parser.add_argument("--api-server", default="", help="Kubernetes API URL (default: the in-cluster address)")
    parser.add_argument("--patience", "--timeout", type=float, default=120.0, help="seconds to keep retrying")


def run(args: argparse.Namespace) -> int:
    url = args.api_server or own_cluster(os.environ)
    if not url:
        return fail("certificate", "not in a cluster ($KUBERNETES_SERVICE_HOST is not set); --api-server is required", 2)
    return asyncio.run(_renew(args, url))


async def _renew(args: argparse.Namespace, url: str) -> int:
    names = [f"{args.service}.{args.namespace}.svc", f"{args.service}.{args.namespace}.svc.cluster.local"]
    end = time.monotonic() + args.patience
    caller, kind = (args.api_service, API_SERVICES) if args.api_service else (args.webhook, WEBHOOKS)
    cluster = Kubernetes(url)
    try:
        while True:
            try:
                done = await renew(cluster, args.namespace, args.secret, caller, names, datetime.datetime.now(datetime.UTC), kind)
                print(f"pilotfish certificate: {done}")
                return 0
            except KubernetesError as error:  # the webhook configuration is created after this job starts
                print(f"pilotfish certificate: {error}", file=sys.stderr)
                if time.monotonic() >= end:
                    return 1
            await asyncio.sleep(RETRY_S)
    finally:
        await cluster.close()
