"""Removes the headers with which a client could pass for a proxy that the server trusts.

Servers trust loopback, where they expect their own proxy, and an agent makes every client come from there.

- gunicorn takes `SCRIPT_NAME` and `PATH_INFO` from it. With those, the application serves another path than the one that routes and
  access rules have judged.
- gunicorn and Rack also read the scheme from headers other than `X-Forwarded-Proto`, and Werkzeug reads `X-Forwarded-Prefix`.
  These follow `headers.trust_forwarded`, like the forwarding headers that the agent writes itself.
"""

from typing import Final

from agent.core.http.fields import PROXY_ONLY, Field

_PATH_VARIABLES: Final = frozenset({b"script_name", b"path_info"})


def without_proxy_only(fields: list[Field], *, keeps_forwarded: bool, keeps_path_variables: bool) -> list[Field]:
    kept: list[Field] = []
    for field in fields:
        is_allowed = keeps_path_variables if field.name in _PATH_VARIABLES else keeps_forwarded
        if is_allowed or not field.flags & PROXY_ONLY:
            kept.append(field)
    return kept
