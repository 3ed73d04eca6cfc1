"""A chain of three services, `front` → `orders` → `payments`, in which `payments` stops answering.

`front` and `orders` have a fixed number of workers, as most application servers do. Their route `/menu` does not need `payments`.
"""

import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from http.client import HTTPConnection

import pytest

from tests.harness.agent import AgentProcess
from tests.harness.proxy.upstream import Upstream, response
from tests.harness.wait import BOUND_S, wait_until

WORKERS = 8
CHECKOUTS = 3 * WORKERS


def get(address, path):
    with closing(HTTPConnection(address, timeout=BOUND_S)) as connection:
        connection.request("GET", path)
        return connection.getresponse().status


class Service(Upstream):
    """Forwards the paths in `routes` to its dependency, and holds a worker meanwhile."""

    def __init__(self, dependency, *routes):
        super().__init__(self.serve)
        self.dependency, self.routes = dependency, routes
        self.workers = threading.Semaphore(WORKERS)

    def serve(self, request):
        with self.workers:
            return response(status=get(self.dependency, request.target) if request.target in self.routes else 200)


class Chain(ExitStack):
    """`policy` is the sidecars' configuration of each dependency, or None for no sidecars."""

    def __init__(self, policy):
        super().__init__()
        self.policy = policy
        self.recovered = threading.Event()

    def __enter__(self):
        self.payments = self.enter_context(Upstream(lambda request: self.recovered.wait(BOUND_S) and response()))
        orders = self.enter_context(Service(self.reach(self.payments), "/checkout"))
        self.front = self.enter_context(Service(self.reach(orders), "/checkout", "/menu"))
        self.clients = self.enter_context(ThreadPoolExecutor(CHECKOUTS + 1))
        self.callback(self.recovered.set)
        return self

    def reach(self, service):
        if self.policy is None:
            return service.address
        policy = self.policy if service is self.payments else {}
        sidecar = self.enter_context(AgentProcess({"services": {"next": {"hosts": ["*"], "endpoints": [service.address], **policy}}}))
        return "{}:{}".format(*sidecar.egress)

    def send(self, path):
        return self.clients.submit(get, self.front.address, path)


@pytest.mark.slow
@pytest.mark.parametrize("policy", [None, {}], ids=["no sidecars", "default settings"])
def test_without_a_bulkhead_the_stall_takes_every_worker(policy):
    with Chain(policy) as chain:
        checkouts = [chain.send("/checkout") for _ in range(CHECKOUTS)]
        wait_until(lambda: len(chain.payments.requests) == WORKERS, "every worker to wait for payments")
        menu = chain.send("/menu")
        wait_until(lambda: len(chain.front.requests) == CHECKOUTS + 1, "the requests to queue")
        assert not any(request.done() for request in (menu, *checkouts))


def test_bulkhead_keeps_other_routes_up_and_the_chain_recovers():
    with Chain({"limits": {"requests_max": WORKERS // 2}}) as chain:
        checkouts = [chain.send("/checkout") for _ in range(CHECKOUTS)]
        wait_until(lambda: sum(checkout.done() for checkout in checkouts) == CHECKOUTS - WORKERS // 2, "the excess to be refused")
        assert {checkout.result() for checkout in checkouts if checkout.done()} == {503}
        assert [chain.send("/menu").result() for _ in range(10)] == [200] * 10
        wait_until(lambda: len(chain.payments.requests) == WORKERS // 2, "the admitted requests")

        chain.recovered.set()
        assert [checkout.result() for checkout in checkouts].count(200) == WORKERS // 2
        assert [chain.send("/checkout").result() for _ in range(10)] == [200] * 10
