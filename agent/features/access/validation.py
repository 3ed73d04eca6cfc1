"""Validates the `access` section."""

from datetime import date

from agent.core.identity.policy import pattern_problem
from agent.documents.destinations.config import destination_problems
from agent.framework.access_config import AccessMembers
from agent.framework.config import Settings
from agent.framework.exposure import has_certificate


def _member_problems(config: AccessMembers, settings: Settings) -> list[tuple[str, str]]:
    found = [("members.data_agents", problem) for pattern in config.data_agents if (problem := pattern_problem(pattern))]
    if not config.data_agents:
        found.append(("members.data_agents", "found none, expected the identities of the agents that store documents"))
    is_shared_store = settings.documents is not None and settings.documents.role != "client" and settings.cluster is not None
    if is_shared_store and not has_certificate(settings):
        found.append(("members", "needs a certificate: configure `identity` or `cluster.tls`"))
    return found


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
    if config.members is not None:
        found += _member_problems(config.members, settings)
    if config.audit is not None and (config.audit.url or not config.audit.directory):
        found += destination_problems(config.audit, "audit")
    return [(f"access.{path}", message) for path, message in found]
