"""Tracks the endpoints that cluster members announce, with a fallback for when this agent is partitioned.

A member's endpoints are removed immediately if it leaves, or if it fails while other peers are alive. If no peer is alive, this agent may
be the isolated one, so endpoints lost within `keep_s` are restored. Local health checks, ejection and breakers then govern them, as for
configured endpoints.
"""

from typing import Final

from agent.proxy.routing.endpoint import EndpointSpec

Announced = dict[str, list[EndpointSpec]]
"""By service."""
FAILED: Final = "dead"
PRESENT: Final = ("alive", "suspect")


class Directory:
    """Endpoints by service and member. `now` is monotonic seconds."""

    def __init__(self, keep_s: float) -> None:
        self.keep_s = keep_s
        self.isolated = False
        self._present: dict[tuple[str, str, str], EndpointSpec] = {}
        """By service, member and address."""
        self._lost: dict[tuple[str, str, str], tuple[EndpointSpec, float]] = {}
        """Endpoints of failed members, with the time they were lost."""

    def update(self, announced: dict[str, list[tuple[str, EndpointSpec]]], states: dict[str, str], now: float) -> None:
        """Apply the (member, endpoint) pairs announced for each service, and the other members' `states`."""
        present = {(service, member, spec.address): spec for service, rows in announced.items() for member, spec in rows}
        for key, spec in self._present.items():
            if key not in present:
                self._lost[key] = (spec, now)
        self._present = present
        self.poll(states, now)

    def poll(self, states: dict[str, str], now: float) -> None:
        """Re-evaluate isolation and expire lost endpoints. Runs periodically and on each `update`."""
        alive = any(state in PRESENT for state in states.values())
        failed = FAILED in states.values()
        self.isolated = not alive and (failed or (self.isolated and not states))
        for key, (_, since) in list(self._lost.items()):
            # If the member is present or has left, the endpoint was withdrawn. An unknown member counts as failed.
            if key in self._present or now - since >= self.keep_s or states.get(key[1], FAILED) != FAILED:
                del self._lost[key]

    def endpoints(self) -> Announced:
        """Return the endpoints to use now."""
        found: dict[str, dict[str, EndpointSpec]] = {}
        for key in sorted(self._present):
            found.setdefault(key[0], {}).setdefault(key[2], self._present[key])
        if self.isolated:
            for key in sorted(self._lost):
                found.setdefault(key[0], {}).setdefault(key[2], self._lost[key][0])
        return {service: list(specs.values()) for service, specs in found.items()}

    @property
    def kept(self) -> int:
        """How many endpoints of failed members are in use."""
        return len(self._lost) if self.isolated else 0
