"""Registers the `injector` feature."""

from typing import TYPE_CHECKING

from agent.framework.spec import FeatureSpec

if TYPE_CHECKING:
    from agent.framework.config import Settings


SPEC = FeatureSpec(
    name="injector",
    enabled=lambda settings: settings.injector is not None,
    validate="agent.features.injector.spec:validate",
    metrics="agent.features.injector.metrics:METRICS",
    commands={
        "injector": ("agent.cli.commands.injector", "inject agents into pods: run the admission webhook, or patch a manifest"),
        "callers": ("agent.cli.commands.callers", "list who calls whom in a cluster, and whether a namespace can go strict"),
        "certificate": ("agent.cli.commands.certificate", "create or renew the injector's certificate"),
        "dependents": ("agent.cli.commands.dependents", "before an uninstall: fail while pods still have an agent"),
        "node-plugin": ("agent.cli.commands.node_plugin", "redirect injected pods' connections from their node"),
        "pod": ("agent.cli.commands.pod", "lifecycle steps of an injected pod: redirect, await-redirect, await, leave"),
    },
)


def validate(settings: Settings) -> list[tuple[str, str]]:
    from agent.fleet.injector.annotations import contradictions as injector_problems
    from agent.fleet.injector.annotations import unmatchable_callers
    from agent.fleet.injector.policy import enforce_problem
    from agent.proxy.addresses import parse_address

    config = settings.injector
    assert config is not None
    problems = injector_problems(config.defaults) + unmatchable_callers(config.defaults, config)
    found = [(f"injector.defaults.{field}", message) for field, message in problems]
    if problem := enforce_problem(config.enforce, config.defaults):
        found.append(("injector.enforce", problem))
    if parse_address(config.listen, 0) is None or config.listen.startswith("unix:"):
        found.append(("injector.listen", f"found {config.listen!r}, expected host:port or [v6]:port"))
    if config.discovery is not None:
        if config.api is None:
            found.append(("injector.discovery", "is set, but `injector.api` is not"))
        if parse_address(config.discovery.listen, 0) is None or config.discovery.listen.startswith("unix:"):
            found.append(("injector.discovery.listen", f"found {config.discovery.listen!r}, expected host:port or [v6]:port"))
    if issuer := config.issuer:
        if config.api is None:
            found.append(("injector.issuer", "is set, but `injector.api` is not"))
        if parse_address(issuer.listen, 0) is None or issuer.listen.startswith("unix:"):
            found.append(("injector.issuer.listen", f"found {issuer.listen!r}, expected host:port or [v6]:port"))
        if not 10 <= issuer.certificate_lifetime <= issuer.ca_lifetime / 6:
            expected = "at least 10s, and at most a sixth of ca_lifetime so that a rotation can finish"
            found.append(("injector.issuer.certificate_lifetime", f"found {issuer.certificate_lifetime:g}s, expected {expected}"))
    elif config.defaults.mtls != "disabled":
        found.append(("injector.defaults.mtls", "is set, but `injector.issuer` is not"))
    if config.secret_files and (config.api is None or not config.defaults.secret):
        found.append(("injector.secret_files", "needs `injector.api` and `injector.defaults.secret`"))
    if not config.ip_families:
        found.append(("injector.ip_families", "found none, expected ipv4, ipv6 or both"))
    return found
