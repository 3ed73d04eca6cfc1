"""Adds the security headers that a response lacks."""

from agent.hooks import Plugin, RequestView, ResponseChanges, ResponseView

WANTED = {"X-Content-Type-Options": "nosniff", "Referrer-Policy": "no-referrer", "X-Frame-Options": "DENY"}


class SecurityHeaders(Plugin):
    def on_response(self, request: RequestView, response: ResponseView) -> ResponseChanges | None:
        missing = {name: value for name, value in WANTED.items() if response.header(name) is None}
        return ResponseChanges(set_headers=missing) if missing else None
