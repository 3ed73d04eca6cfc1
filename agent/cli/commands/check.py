"""`pilotfish check`: validate a configuration, or check a Kubernetes cluster, and print all problems."""

import argparse
import os
import sys
from pathlib import Path

from agent.app.config_env import redact_substitutions
from agent.app.settings import ConfigError, read
from agent.cli.kubectl import Kubectl, KubectlError, add_kubectl
from agent.cli.messages import fail


def add_arguments(parser: argparse.ArgumentParser) -> None:
    source = parser.add_mutually_exclusive_group(required=True)
    source.add_argument("file", nargs="?", type=Path, metavar="FILE", help="configuration file")
    source.add_argument("-c", "--config", type=Path, metavar="FILE", help="the same, as an option")
    source.add_argument("--kubernetes", action="store_true", help="check a cluster through kubectl; exit 1 if something is broken")
    cluster = parser.add_argument_group("with --kubernetes")
    add_kubectl(cluster)
    cluster.add_argument("-n", "--namespace", help="check only this namespace and the control plane")
    cluster.add_argument("--json", action="store_true", help="print JSON")


def run(args: argparse.Namespace) -> int:
    if args.kubernetes:
        return _check_cluster(args)
    if args.kubeconfig or args.context or args.namespace or args.json:
        return fail("check", "--kubeconfig, --context, --namespace and --json need --kubernetes", 2)
    return _check_file(args.file or args.config)


def _check_cluster(args: argparse.Namespace) -> int:
    from agent.cli.doctor.finding import print_findings
    from agent.cli.kubernetes_check.run import check_cluster

    try:
        findings = check_cluster(Kubectl(args.kubeconfig, args.context), args.namespace)
    except KubectlError as error:
        return fail("check", error, 2)
    print_findings(findings, args.json)
    return 1 if any(one.grave for one in findings) else 0


def _check_file(path: Path) -> int:
    try:
        loaded = read(path, os.environ)
    except ConfigError as error:
        for problem in error.problems:
            print(f"{error.source}: {problem}", file=sys.stderr)
        print(f"{len(error.problems)} problem(s)", file=sys.stderr)
        return 2
    from agent.app.access_warnings import access_warnings
    from agent.app.ineffective import ineffective_settings
    from agent.app.refused_writes import refused_writes
    from agent.proxy.plugins.loader import PluginError, build_plugin

    for warning in loaded.warnings:
        print(f"{path}: warning: {warning}", file=sys.stderr)
    settings = loaded.settings
    plugins = []
    problems = [str(problem) for problem in loaded.published]
    for index, plugin in enumerate(settings.plugins):
        try:
            plugins.append(build_plugin(plugin, f"plugins[{index}]"))
        except PluginError as error:
            problems.append(redact_substitutions(str(error)))
    problems = problems or ineffective_settings(settings, plugins)
    for message in problems:
        print(f"{path}: {message}", file=sys.stderr)
    if problems:
        return 2
    for message in access_warnings(settings, plugins) + refused_writes(settings):
        print(f"{path}: warning: {message}", file=sys.stderr)
    print(f"{path}: good; {len(settings.services)} service(s), egress {settings.listen.egress}, admin {settings.listen.admin}")
    return 0
