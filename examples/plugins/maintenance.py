"""Answers 503 while a file is there."""

from pathlib import Path

from msgspec import Struct

from agent.hooks import Answer, Context, Plugin, RequestView


class Config(Struct, frozen=True, forbid_unknown_fields=True):
    file: str
    retry_after_s: int = 120


class Maintenance(Plugin):
    Config = Config

    def start(self, context: Context) -> None:
        self.on_tick(0.0)

    def on_tick(self, now: float) -> None:
        self.closed = Path(self.config.file).exists()  # once a second, not once a request

    def on_request(self, request: RequestView) -> Answer | None:
        if not self.closed or request.path == "/healthz":
            return None
        headers = {"Retry-After": str(self.config.retry_after_s), "Content-Type": "text/plain", "Cache-Control": "no-store"}
        return Answer(503, headers, b"Back soon.\n", "maintenance")
