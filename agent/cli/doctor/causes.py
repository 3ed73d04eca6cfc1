"""Rules that turn collected diagnostics into findings, most severe first."""

from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from typing import Final

from agent.cache.http.credentials import how_to_share
from agent.cache.peers.channel import LINKS_MAX
from agent.cli.agent_status import AgentStatus
from agent.cli.doctor import dependencies
from agent.cli.doctor.collect import Found, has_problem
from agent.cli.doctor.finding import Finding, failure, warning
from agent.proxy import flags

Rule = Callable[[Found], Iterable[Finding]]
OF_CLIENTS: Final = frozenset((flags.DOWNSTREAM_PROTOCOL_ERROR, flags.DOWNSTREAM_CLOSED, flags.DOWNSTREAM_TIMEOUT, flags.ONLY_IF_CACHED))
"""Response flags caused by the client."""
LAG_S: Final = 0.05
FLAGGED_SHARE: Final = 0.01
"""Agent-generated responses are reported above this fraction of a service's requests."""
HIT_RATIO_LOW: Final = 0.5
KEPT_APART_SHARE: Final = 0.1
"""A credential is reported above this fraction of a service's misses."""
CREDENTIALS_SHOWN: Final = 5
SKEW_S: Final = 0.5
RPC_SKEW_MAX_S: Final = 30.0
"""Members reject each other's requests beyond this clock skew."""
_PROBE_ADVICE: Final = {
    "": "check the endpoint's log",
    "connected": "it accepts connections: check its log and the health check path",
    "no answer": "the connection timed out: check firewalls and that the host is up",
}


def findings(found: Found) -> list[Finding]:
    """Return the findings, severe ones first, and otherwise in rule order: causes before consequences."""
    made = [finding for rule in RULES for finding in rule(found)]
    return sorted(made, key=lambda finding: not finding.grave)


def _there(found: Found) -> Iterator[Finding]:
    if "/status" in found.sent:
        reason = found.errors.get("/readyz", "").partition(": 503 ")[2]
        if reason:
            yield failure(
                f"the agent is not ready, so it gets no requests: {reason}", "see the findings below; the agent may also be shutting down"
            )
        return
    denial = found.errors.get("/status", "")
    if ": 401 " in denial or ": 403 " in denial:
        yield failure(f"the agent denied access: {denial}", "set $PILOTFISH_ACCESS_TOKEN to a token with the viewer role")
        return
    error = next(iter(found.errors.values()), "no answer")
    others = [f"pid {one['pid']} listens on {', '.join(map(str, one['ports'])) or 'nothing'}" for one in found.processes]
    hung = [one["pid"] for one in found.processes if found.port in one["ports"]]
    if hung:
        advice = "check whether the process is suspended (`ps`) or its log reports a blocking plugin; otherwise restart it"
        yield failure(f"the agent with pid {hung[0]} is listening but not responding: {error}", advice)
    elif others:
        yield failure(f"cannot reach an agent: {error}", f"other agents are running: {'; '.join(others)}. Pass --admin HOST:PORT")
    else:
        yield failure(f"no running agent is visible to this user: {error}", "start the agent and check its startup log")


def _unexpected(found: Found) -> Iterator[Finding]:
    for error in found.unexpected:
        advice = "its checks were skipped: pass an agent's address as --admin, and use the pilotfish command of that agent's version"
        yield failure(error, advice)


def _file(found: Found) -> Iterator[Finding]:
    if found.file is None:
        return
    for problem in found.file["problems"]:
        yield failure(f"the configuration file cannot be used: {problem}", f"`pilotfish check --config {found.file['path']}`")


def _configuration(status: AgentStatus) -> Iterator[Finding]:
    for problem in status.get("ineffective_settings", ()):
        yield failure(f"a setting matches no request: {problem}", "correct it, and confirm with `pilotfish check`")
    reload = status["reload"]
    if reload["result"] not in ("ok", "unchanged"):
        text = "; ".join(reload["problems"]) or reload["result"]
        yield failure(
            f"the agent is still using its previous configuration: {text}", "fix the file, or restart the agent if the change requires it"
        )


def _exposures(status: AgentStatus) -> Iterator[Finding]:
    for exposure in status.get("exposures", ()):
        yield warning(exposure, "see the manual's access control guide")


def _refused_writes(status: AgentStatus) -> Iterator[Finding]:
    for cause in status.get("refused_writes", ()):
        yield warning(cause, "writes without a condition are not affected")


def identity_problems(status: AgentStatus) -> Iterator[Finding]:
    identity = status["identity"]
    if identity and identity["renewal_error"]:
        problem_text = f"certificate renewal fails, with {max(identity['expires_in_s'], 0) / 3600:.1f} h left: {identity['renewal_error']}"
        yield failure(problem_text, "check that the injector runs, and that this pod can reach its port 15444")
    if identity and not identity["post_quantum"]:
        problem_text = f"mTLS has no post-quantum key exchange with {identity['openssl']}"
        yield warning(problem_text, "run the agent on OpenSSL 3.5 or later, as the Pilotfish image does")


def _memory(found: Found) -> Iterator[Finding]:
    if found.status is None or "memory_pressure" not in found.status:
        return
    usage, metrics = found.status["memory_pressure"], found.metrics
    problem_text = f"the agent uses {usage['used_bytes'] >> 20} MiB of its {usage['limit_bytes'] >> 20} MiB memory limit"
    for name, metric in (("replicated keys", "pilotfish_state_bytes"), ("slow readers", "pilotfish_slow_reader_bytes")):
        if mib := int(metrics.get(metric, 0)) >> 20:
            problem_text += f"; {name}: {mib} MiB"
    if rooms := int(metrics.get("pilotfish_rooms_loaded", 0)):
        problem_text += f"; loaded rooms: {rooms}"
    yield warning(problem_text, "raise the limit, lower cache sizes or delete keys; see docs/operations/memory.md")


def _machine(found: Found) -> Iterator[Finding]:
    machine, loop = found.machine, found.loop
    if loop and loop["lag_s"] > LAG_S:
        cause = f"the machine's load is {machine['load'][0]} on {machine['cpus']} processors"
        if machine["throttled_s"]:
            cause += f", and its container has been throttled for {machine['throttled_s']} s in total"
        yield failure(f"the agent's event loop lags by {loop['lag_s'] * 1000:.0f} ms: {cause}", "give the agent more CPU")
    if machine["memory_available_share"] < 0.05:
        yield failure("this machine is almost out of memory", "lower cache.size and objects.size, or find the process using the memory")
    if machine["disk_free_share"] < 0.05:
        yield failure("the disk is nearly full: log and consensus writes will soon fail", "free disk space")
    for process in found.processes:
        if process["files"] > 0.8 * process["files_max"]:
            text = f"pid {process['pid']} has {process['files']} files and connections open, of {process['files_max']}"
            yield failure(text, "raise the limit (LimitNOFILE, ulimit -n), or lower http.connections_max")


def _network(status: AgentStatus) -> Iterator[Finding]:
    if gateway := status["network"]:
        for problem in gateway.problems:
            yield Finding(problem.severe, problem.text, problem.advice)


def _socket_balancing(found: Found) -> Iterator[Finding]:
    if address := found.translated_service:
        problem_text = (
            f"Service addresses are translated before they reach the agent (`kubernetes` became {address}), as by Cilium's kube-proxy "
            "replacement, so routes, balancing and Service annotations do not apply"
        )
        yield failure(problem_text, "set socketLB.hostNamespaceOnly=true in Cilium's chart; see docs/operations/distributions.md")


def _endpoints(found: Found) -> Iterator[Finding]:
    for cluster in found.upstreams:
        rows = cluster["endpoints"]
        bad = [row for row in rows if has_problem(row)]
        if not rows:
            yield failure(f"{cluster['name']} has no endpoints", "check that its host names resolve, or that a cluster member announces it")
        for row in bad:
            probe_result = found.probes.get(row["address"], "")
            state = f"{row['failures']} of {row['requests']} attempts failed" if row["usable"] else "is not used"
            if not row["healthy"]:
                state = "fails its health check"
            elif row["breaker"] != "closed":
                state = f"is behind a breaker that is {row['breaker']}"
            elif row["ejected_for_s"] > 0:
                state = f"is ejected for {row['ejected_for_s']:.0f} s"
            advice = _PROBE_ADVICE.get(probe_result, f"connection test: {probe_result}. Check that it is running and the port is correct")
            severe = all(not one["usable"] or not one["healthy"] for one in rows)
            yield Finding(severe, f"{cluster['name']}: {row['address']} {state}", advice)


def _responses(status: AgentStatus) -> Iterator[Finding]:
    for name, row in status["services"].items():
        for flag, count in sorted(row["flags"].items(), key=lambda item: -item[1]):
            if flag not in OF_CLIENTS and count > FLAGGED_SHARE * row["requests"]:
                text = f"{name}: the agent itself answered {count} of {row['requests']} requests with {flag}: {flags.MEANING.get(flag, '')}"
                yield warning(text, f"docs/operations/troubleshooting.md, {flag}; `pilotfish why URL` explains a single request")
        outcomes = row["outcomes"]
        hits = outcomes.get("hit", 0) + outcomes.get("stale", 0)
        lookups = hits + outcomes.get("miss", 0) + outcomes.get("revalidated", 0)
        if lookups >= 1000 and hits < HIT_RATIO_LOW * lookups:
            yield _low_hit_ratio(f"{name}: the cache hit ratio is {hits / lookups:.0%}", row.get("kept_apart", {}), lookups - hits)


def _low_hit_ratio(text: str, kept_apart: dict[str, int], misses: int) -> Finding:
    names = [name for name, count in Counter(kept_apart).most_common(CREDENTIALS_SHOWN) if count > KEPT_APART_SHARE * misses]
    if names:
        return warning(f"{text}, and responses are kept apart by {', '.join(names)}", how_to_share(names))
    return warning(text, "`pilotfish why URL` says why a response is not stored; Set-Cookie and a missing lifetime are the usual reasons")


def _unmatched(found: Found) -> Iterator[Finding]:
    """Report requests that matched no service, which the per-service rows omit."""
    if found.status is None:
        return
    count = sum(value for name, value in found.metrics.items() if name.startswith("pilotfish_local_responses_total"))
    claimed = sum(row["requests"] for row in found.status["services"].values())
    if count > FLAGGED_SHARE * (count + claimed):
        problem_text = f"{count:.0f} of {count + claimed:.0f} requests matched no service and received 404 (NR)"
        advice = (
            "compare `hosts` and `routes` with the requests (`pilotfish why URL`), or forward unmatched requests: `egress: "
            "{ unmatched: pass }`"
        )
        yield Finding(count > claimed, problem_text, advice)


def _telemetry(found: Found) -> Iterator[Finding]:
    """Report lost access log lines and trace exports."""
    metrics = found.metrics
    lost = sum(metrics.get(f'pilotfish_access_log_lines_total{{result="{result}"}}', 0) for result in ("failed", "dropped"))
    if lost:
        yield failure(
            f"{lost:.0f} lines of the access log could not be written",
            "check the agent's log for a missing directory, a permission error or a full disk",
        )
    retried, refused = (metrics.get(f'pilotfish_tracing_exports_total{{result="{result}"}}', 0) for result in ("again", "refused"))
    accepted = metrics.get('pilotfish_tracing_exports_total{result="ok"}', 0)
    if retried + refused > accepted:
        problem_text = f"the trace collector accepted {accepted:.0f} of {accepted + retried + refused:.0f} exports"
        yield Finding(
            not accepted, problem_text, "check the agent's log, and that `tracing.endpoint` is an OTLP/HTTP port (4318, not 4317)"
        )


def _redis_rights(status: AgentStatus) -> Iterator[Finding]:
    """Report what keeps correct values from being served from L1, which no request would show as an error."""
    for tier in status["tiers"]:
        if denied := tier["denied_commands"]:
            text = f"{tier['name']}: Redis has denied {', '.join(denied)} in the last minute"
            yield failure(text, "give its user the rights in docs/guides/tiers.md#redis-requirements")
    coherence = status["coherence"]
    if coherence is None:
        return
    for name, tracking in coherence["tracking"].items():
        if tracking["refused"] and not tracking["of"]:
            text = f"{name}: Redis refuses client tracking, so objects are read from Redis instead of L1: {tracking['refused']}"
            advice = "allow PING, CLIENT TRACKING and CLIENT CACHING and restart the agent; see docs/guides/tiers.md#redis-requirements"
            yield warning(text, advice)
    if coherence["regions"] and not coherence["regions"]["trusted"]:
        text = "this region has not caught up with the others' invalidations, so shared objects are read from L3"
        yield warning(text, "check that the agents reach both tiers, and may run XADD and XRANGE in L3, and PTTL in L2")


def _parts(status: AgentStatus) -> Iterator[Finding]:
    yield from _redis_rights(status)
    for tier in status["tiers"]:
        if tier["problem"]:
            yield failure(f"{tier['name']}: {tier['problem']}", "check the Redis requirements in docs/guides/tiers.md")
        for node in tier["nodes"]:
            if node["reason"]:
                yield failure(
                    f"{tier['name']}: {node['address']}: {node['reason']}", "`pilotfish redis check`; docs/operations/troubleshooting.md"
                )
    lost = status["objects"]["writes_lost"] if status["objects"] else 0
    if lost:
        yield failure(f"{lost} object writes never reached their tier", "docs/guides/objects.md#data-types")
    for name, row in status["plugins"].items():
        if row["faults"]:
            off = "is disabled" if not row["enabled"] else "fails"
            yield Finding(not row["enabled"], f"the plugin {name} {off}: {row['last_fault']}", "fix the plugin, then restart the agent")


def _cluster_health(found: Found) -> Iterator[Finding]:
    if found.cluster_health is None:
        return
    if problem := found.cluster_health["problem"]:
        yield failure(problem, "docs/operations/cluster.md: members need one name and key, distinct ids, TCP and UDP")
    for each in found.cluster_health["failing_announcements"]:
        yield failure(
            f"{each} is not announced because its health check fails",
            "check that the application is listening and serves the `health` path under `announce`",
        )


def _cluster(found: Found) -> Iterator[Finding]:
    skew_s = found.cluster["gossip"].get("clock_skew_s", 0.0) if found.cluster else 0.0
    if skew_s > SKEW_S:
        text = f"another member's clock is {skew_s:.1f} s ahead of this one's"
        yield Finding(
            skew_s > RPC_SKEW_MAX_S,
            text,
            "synchronize clocks with NTP: cache entries dated in the future are ignored, and admin commands are rejected beyond 30 "
            "s of skew",
        )
    members = found.members
    unreachable = [row["name"] for row in members if row["state"] in ("suspect", "dead")]
    if unreachable:
        problem_text = f"{len(unreachable)} of {len(members)} members are unreachable: {', '.join(unreachable[:5])}"
        if len(unreachable) >= len(members) - 1:
            yield failure(problem_text, "check that they are running and that UDP is allowed in both directions on the cluster port")
        else:
            yield warning(problem_text, "`pilotfish cluster health`")
    peers = found.shared_cache["peers"] if found.shared_cache else {}
    disconnected = [f"{name} at {peer['address']}" for name, peer in peers.items() if not peer["connected"]]
    if disconnected and len(peers) <= LINKS_MAX:  # larger fleets connect on demand
        text = f"{len(disconnected)} of {len(peers)} cache peers are unreachable: {', '.join(disconnected[:5])}"
        yield warning(text, "check that TCP is allowed on the cluster.peers.bind port")


def _on_status(rule: Callable[[AgentStatus], Iterable[Finding]]) -> Rule:
    """Adapt a rule that reads only `/status`."""
    return lambda found: rule(found.status) if found.status else ()


RULES: Final[tuple[Rule, ...]] = (
    _there,
    _unexpected,
    _file,
    _on_status(_configuration),
    _on_status(dependencies.documents),
    _on_status(dependencies.shards),
    _on_status(_exposures),
    _on_status(_refused_writes),
    _on_status(identity_problems),
    _memory,
    _machine,
    _on_status(_network),
    _socket_balancing,
    _endpoints,
    _on_status(_parts),
    _on_status(dependencies.control_plane),
    _cluster_health,
    _cluster,
    lambda found: dependencies.consensus(found.consensus),
    _unmatched,
    _on_status(_responses),
    _telemetry,
)
