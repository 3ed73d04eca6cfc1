"""Validates `listen.tcp` and `listen.tls`."""

from agent.framework.config import Settings


def validate(settings: Settings) -> list[tuple[str, str]]:
    listen = settings.listen
    found = [
        (f"listen.tcp.{name}", f"found {name!r}, expected the name of a service") for name in listen.tcp if name not in settings.services
    ]
    if listen.tls is not None and listen.ingress is None:
        found.append(("listen.tls", "is set, but listen.ingress is not"))
    if listen.tls is not None and not listen.tls.certificate:
        found.append(("listen.tls.certificate", "found nothing, expected a PEM file"))
    return found
