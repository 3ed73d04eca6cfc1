"""Registers the `injector` feature."""

from agent.framework.spec import FeatureSpec

SPEC = FeatureSpec(
    name="injector",
    enabled=lambda settings: settings.injector is not None,
    validate="agent.features.injector.validation:validate",
    metrics="agent.features.injector.metrics:METRICS",
    commands={
        "injector": ("agent.cli.commands.injector", "inject agents into pods: run the admission webhook, or patch a manifest"),
        "certificate": ("agent.cli.commands.certificate", "create or renew the injector's certificate"),
        "pod": ("agent.cli.commands.pod", "lifecycle steps of an injected pod: redirect, await, leave"),
    },
)
