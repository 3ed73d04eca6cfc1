"""Counts failures by endpoint and tells a service of them, at most once in a while."""

import json

from msgspec import Struct

from agent.hooks import Context, Duration, Plugin, UpstreamResult


class Config(Struct, frozen=True, forbid_unknown_fields=True):
    tell: str
    every: Duration = 10.0


class Alarm(Plugin):
    Config = Config

    def start(self, context: Context) -> None:
        self.context = context
        self.failures: dict[str, int] = {}
        self.next = 0.0

    def on_upstream_result(self, result: UpstreamResult) -> None:
        if result.outcome != "ok" and result.service != self.config.tell:
            self.context.count(result.outcome)
            self.failures[result.endpoint] = self.failures.get(result.endpoint, 0) + 1

    def on_tick(self, now: float) -> None:
        if self.failures and now >= self.next:
            self.next = now + self.config.every
            body = json.dumps({"agent": self.context.agent_id, "failures": self.failures}).encode()
            self.failures = {}
            if not self.context.send(self.config.tell, "POST", "/alarm", {"Content-Type": "application/json"}, body):
                self.context.log("alarm not sent")
