"""`pilotfish callers`: list who calls whom, and whether strict mTLS or a list of callers would refuse any of them."""

import argparse
from collections.abc import Iterator, Sequence
from typing import Final

import msgspec

from agent.cli.argument_types import duration
from agent.cli.callers.edges import Inbound, Outbound, Traffic, inbound_traffic, outbound_traffic
from agent.cli.callers.history import read_histories
from agent.cli.callers.pods import observe
from agent.cli.callers.sources import describe, name_pods
from agent.cli.callers.verdicts import NamespaceReport, Scope, Verdict, report
from agent.cli.kubectl import Kubectl, KubectlError, add_kubectl
from agent.cli.messages import fail
from agent.core.identity.policy import ANONYMOUS, pattern_problem

PODS_SHOWN: Final = 10


def _caller_list(text: str) -> list[str]:
    patterns = [pattern.strip() for pattern in text.split(",") if pattern.strip()]
    for pattern in patterns or [""]:
        if pattern != ANONYMOUS and (problem := pattern_problem(pattern)):
            raise argparse.ArgumentTypeError(problem)
    return patterns


def add_arguments(parser: argparse.ArgumentParser) -> None:
    add_kubectl(parser)
    parser.add_argument(
        "-n", "--namespace", action="append", default=[], metavar="NAME", help="repeatable (default: every namespace with an agent)"
    )
    parser.add_argument("--workload", metavar="NAME", help="only the pods of this Deployment, StatefulSet, DaemonSet or CronJob")
    parser.add_argument("--since", type=duration, default="1h", help="a caller is present if it has called within this time")
    parser.add_argument("--interval", type=duration, default="5s", help="time over which rates are measured")
    parser.add_argument("--strict", action="store_true", help="exit 1 unless every namespace can go strict")
    parser.add_argument(
        "--allow-callers", type=_caller_list, metavar="LIST", help="exit 1 unless this value of the annotation admits every present caller"
    )
    parser.add_argument("--json", action="store_true", help="print JSON")


def run(args: argparse.Namespace) -> int:
    kubectl = Kubectl(args.kubeconfig, args.context)
    try:
        kubectl.connect()
        pods = [pod for pod in observe(kubectl, args.namespace, args.interval) if args.workload in (None, pod.workload)]
    except KubectlError as error:
        return fail("callers", error)
    namespaces = sorted({*args.namespace, *(pod.namespace for pod in pods)})
    if not namespaces:
        return fail("callers", f"found no pod {f'of {args.workload}' if args.workload else 'with an agent'}")
    histories = read_histories(kubectl, namespaces)
    scopes = [Scope(name, args.workload, [pod for pod in pods if pod.namespace == name], histories.get(name)) for name in namespaces]
    reports = [report(scope, args.since, args.allow_callers) for scope in scopes]
    name_pods(kubectl, [source for one in reports for row in (*one.strict.refused, *one.strict.earlier) for source in row.sources])
    inbound, outbound = inbound_traffic(pods), outbound_traffic(pods)
    if args.json:
        print(msgspec.json.format(msgspec.json.encode({"inbound": inbound, "outbound": outbound, "namespaces": reports})).decode())
    else:
        sections = [_inbound_table(inbound), _outbound_table(outbound), *(_verdicts(one, args.workload) for one in reports)]
        print("\n\n".join(filter(None, map("\n".join, sections))))
    asked = [one.allow_callers for one in reports] + [one.strict for one in reports if args.strict]
    return int(any(verdict is not None and verdict.answer != "yes" for verdict in asked))


def _span(seconds: float) -> str:
    if seconds < 120:
        return f"{seconds:.0f} s"
    if seconds < 7200:
        return f"{seconds / 60:.0f} min"
    return f"{seconds / 3600:.0f} h"


def _last_call(row: Inbound) -> str:
    return "-" if row.idle_s is None else _ago(row.idle_s)


def _ago(seconds: float) -> str:
    return "now" if seconds < 1 else f"{_span(seconds)} ago"


def _figures(row: Traffic) -> tuple[str, ...]:
    return row.protocol, f"{row.per_s:.1f}", "-" if row.success_rate is None else f"{row.success_rate:.1%}", str(row.total)


def _table(heads: str, rows: Sequence[tuple[str, ...]]) -> list[str]:
    lines = [tuple(heads.split()), *rows]
    widths = [max(map(len, column)) for column in zip(*lines, strict=True)]
    return ["  ".join(map(str.ljust, line, widths, strict=False)).rstrip() for line in lines] if rows else []


def _inbound_table(rows: list[Inbound]) -> list[str]:
    def cells(row: Inbound) -> tuple[str, ...]:
        called = f"{row.namespace}/{row.workload}", row.port
        return *called, row.caller, "mTLS" if row.mtls else "plaintext", *_figures(row), str(row.denied), _last_call(row)

    return _table("WORKLOAD PORT CALLER SECURITY PROTOCOL PER_SECOND SUCCESS TOTAL DENIED LAST", list(map(cells, rows)))


def _outbound_table(rows: list[Outbound]) -> list[str]:
    cells = [(f"{row.namespace}/{row.workload}", row.service, *_figures(row)) for row in rows]
    return _table("WORKLOAD CALLS PROTOCOL PER_SECOND SUCCESS TOTAL", cells)


def _verdicts(found: NamespaceReport, workload: str | None) -> Iterator[str]:
    subject = f"{found.namespace}/{workload}" if workload else found.namespace
    yield from _verdict(subject, "go strict", found.strict, found.observed_s)
    if found.allow_callers is not None:
        yield from _verdict(subject, "take this allow-callers list", found.allow_callers, found.observed_s)
    if not found.pods:
        yield "  It has no pods."
    elif found.observed_s < round(found.since_s, 1):
        yield f"  Its callers are known for the last {_span(found.observed_s)} of {_span(found.since_s)}. Wait, or lower --since."
    for name, reason in list(found.unknown_pods.items())[:PODS_SHOWN]:
        yield f"  The callers of pod {name} are unknown: {reason}."
    if len(found.unknown_pods) > PODS_SHOWN:
        yield f"  So are those of {len(found.unknown_pods) - PODS_SHOWN} more pods, which --json lists."
    if found.callers:
        yield f"  Present callers: {','.join(found.callers)}"


def _verdict(subject: str, change: str, verdict: Verdict, observed_s: float) -> Iterator[str]:
    yield {
        "yes": f"{subject} can {change}: that would have refused no caller in the last {_span(observed_s)}.",
        "no": f"{subject} cannot {change} without refusing a present caller.",
        "unknown": f"{subject}: it is unknown whether it is safe to {change}.",
    }[verdict.answer]
    for label, rows in (("Refused", verdict.refused), ("Refused if it returns", verdict.earlier)):
        for row in rows:
            yield f"  {label}: {row.caller} at {row.workload}:{row.port} ({row.protocol}, last call {_last_call(row)})"
            yield from (f"    from {describe(source)}, {_ago(source.idle_s)}" for source in row.sources)
