"""Services whose incidents the coordinator explains."""

from agent.fleet.coordinator.anomaly.detector import WARM_UP
from agent.fleet.coordinator.anomaly.incidents import LATE
from tests.harness.coordinator.other_services.base import Events, traffic
from tests.harness.wait import wait_until


class IncidentEvents(Events):
    EVENTS = ("incident_spreads",)

    def incident_spreads(self):
        """`edge` calls `cart`, which calls `payments`. First `payments` becomes slow, and later `cart` fails."""
        cart, payments = self._application("cart", delay_s=0.15), self._application("payments", delay_s=0.1)
        for service, callee in (("edge", cart), ("cart", payments)):
            services = {callee.name: {"hosts": ["*"], "endpoints": [callee.address]}}
            agent = self._agent(service, services=services)
            self._stack.enter_context(traffic(agent.url, users=2))
        self._wait_for_analyses(WARM_UP + 2)
        cart.delay_s, payments.delay_s = 0.65, 0.6
        wait_until(lambda: "payments" in self._causes("latency"), "the cause", interval_s=0.1)
        self._wait_for_analyses(LATE + 1)
        cart.fault = "errors"
        wait_until(lambda: "cart" in self._causes("errors"), "the later symptom", interval_s=0.1)
        assert "payments" in self._causes("errors")

    def _wait_for_analyses(self, analyses):
        times = set()

        def have_passed():
            edges = self._fleet.call("GET", "/v1/insights")["map"]
            times.update(edge["seen_at"] for edge in edges if edge["callee"] == "payments" and edge["latency_s"])
            return len(times) > analyses

        wait_until(have_passed, "analysis intervals", 180, interval_s=0.5)

    def _causes(self, metric):
        """Return the causes of the open incident in which `cart` has such a symptom."""
        for incident in self._fleet.call("GET", "/v1/insights")["incidents"]:
            symptoms = {(symptom["service"], symptom["metric"]) for symptom in incident["symptoms"]}
            if ("cart", metric) in symptoms and not incident["ended_at"]:
                return [cause["service"] for cause in incident["causes"]]
        return []
