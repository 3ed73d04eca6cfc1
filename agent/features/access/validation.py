"""Validates the `access` section."""

from datetime import date

from agent.framework.config import Settings
from agent.runtime.destinations.config import destination_problems


def validate(settings: Settings) -> list[tuple[str, str]]:
    config = settings.access
    if config is None:
        return []
    found = []
    digests = set()
    for index, token in enumerate(config.tokens):
        if token.name in ("", "anonymous") or token.name.startswith(("spiffe://", "/ns/")):
            found.append((f"tokens[{index}].name", f"found {token.name!r}, expected a name other than anonymous or a SPIFFE ID"))
        if token.sha256 in digests:
            found.append((f"tokens[{index}].sha256", "found a duplicate, expected a separate token for each entry"))
        digests.add(token.sha256)
        try:
            if token.expires:
                date.fromisoformat(token.expires)
        except ValueError:
            found.append((f"tokens[{index}].expires", f"found {token.expires!r}, expected a date such as 2027-01-31"))
    if (tls := config.tls) is not None:
        if not (tls.admin or tls.api):
            found.append(("tls", "found no listener, expected admin, api or both"))
        for name, address in (("admin", tls.admin), ("api", tls.api)):
            if address and address.startswith("unix:"):
                found.append((f"tls.{name}", f"found {address!r}, expected host:port"))
        if (tls.roles or tls.authorities) and not (tls.authorities and tls.trust_domain):
            found.append(("tls", "client certificates need both authorities and trust_domain"))
    if config.audit is not None:
        found += destination_problems(config.audit, "audit")
    return [(f"access.{path}", message) for path, message in found]
