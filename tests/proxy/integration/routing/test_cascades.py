"""A chain of three services, `front` → `orders` → `payments`, in which `payments` stops answering.

`front` and `orders` have a fixed number of workers, as most application servers do. Their route `/menu` does not need `payments`.
"""

import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from http.client import HTTPConnection

import pytest

from agent.proxy.routing.concurrency import EVIDENCE
from tests.harness.agent import AgentProcess
from tests.harness.proxy.sidecars import sidecars
from tests.harness.proxy.upstream import Upstream, response
from tests.harness.wait import BOUND_S, wait_until

WORKERS = 8
CHECKOUTS = 3 * WORKERS
TIMEOUT_S = 1.0


def get(address, path, timeout_s=BOUND_S):
    with closing(HTTPConnection(address, timeout=timeout_s)) as connection:
        try:
            connection.request("GET", path)
            return connection.getresponse().status
        except TimeoutError:
            return 504


class Service(Upstream):
    """Forwards the paths in `routes` to its dependency, and holds a worker meanwhile."""

    def __init__(self, dependency, *routes):
        super().__init__(self.serve)
        self.dependency = dependency
        self.routes = routes
        self.workers = threading.Semaphore(WORKERS)
        self.timeout_s = BOUND_S
        self.calls = []
        self.results = []

    def serve(self, request):
        with self.workers:
            if request.target not in self.routes:
                return response()
            self.calls.append(request.target)
            status = get(self.dependency, request.target, self.timeout_s)
            self.results.append(status)
            return response(status=status)


def add_sidecar(stack, service, policy):
    """Send the service's inbound and outbound requests through an agent, and return its ingress address."""
    config = {
        "listen": {"ingress": "127.0.0.1:0"},
        "application": {"endpoints": [service.address]},
        "services": {"next": {"hosts": ["*"], "endpoints": [service.dependency], **policy}},
    }
    sidecar = stack.enter_context(AgentProcess(config))
    service.dependency = "{}:{}".format(*sidecar.egress)
    return sidecar.addresses["ingress"][0]


class Chain(ExitStack):
    """`policy` is the configuration of `payments` in the sidecar of `orders`, or None for no sidecars."""

    def __init__(self, policy):
        super().__init__()
        self.policy = policy
        self.healthy = threading.Event()

    def __enter__(self):
        self.payments = self.enter_context(Upstream(lambda request: self.healthy.wait(BOUND_S) and response()))
        self.orders = self.enter_context(Service(self.payments.address, "/checkout"))
        self.front = self.enter_context(Service(self.orders.address, "/checkout", "/menu"))
        if self.policy is not None:
            self.front.dependency = add_sidecar(self, self.orders, self.policy)
            self.entrance = add_sidecar(self, self.front, {})
        else:
            self.entrance = self.front.address
        self.clients = self.enter_context(ThreadPoolExecutor(CHECKOUTS + 2))
        self.callback(self.healthy.set)
        return self

    def send(self, path):
        return self.clients.submit(get, self.entrance, path)

    def statuses(self, path, count):
        return {self.send(path).result() for _ in range(count)}

    @contextmanager
    def stalled_under_load(self):
        """After some healthy traffic, `payments` stalls and `orders` times out, while clients keep coming."""
        self.healthy.set()
        assert self.statuses("/menu", 10) == {200}
        assert self.statuses("/checkout", 3 * EVIDENCE) == {200}
        self.healthy.clear()
        self.orders.timeout_s = TIMEOUT_S
        self.orders.calls.clear()
        self.orders.results.clear()
        self.front.results.clear()
        ended = threading.Event()

        def keep_sending(path):
            while not ended.wait(0.05):
                get(self.entrance, path)

        clients = [self.clients.submit(keep_sending, path) for path in CHECKOUTS * ["/checkout"] + ["/menu"]]
        try:
            yield
        finally:
            ended.set()
            self.orders.timeout_s = BOUND_S
            self.healthy.set()
            for client in clients:
                client.result()


class StrictChain(Chain):
    """Both ends of each hop have a sidecar, with strict mTLS between them."""

    def reach(self, service):
        client, _ = self.enter_context(sidecars(service.address))
        return "{}:{}".format(*client.egress)


@pytest.mark.slow
def test_without_sidecars_every_worker_keeps_waiting_for_the_dependency():
    with Chain(None) as chain, chain.stalled_under_load():
        wait_until(lambda: len(chain.orders.results) >= 2 * EVIDENCE, "many timeouts")
        chain.orders.timeout_s = BOUND_S
        wait_until(lambda: len(chain.orders.calls) - len(chain.orders.results) == WORKERS, "every worker to wait")
        assert set(chain.orders.results) == {504}


@pytest.mark.parametrize("chain_type", [Chain, pytest.param(StrictChain, marks=pytest.mark.slow)], ids=["plaintext", "strict mTLS"])
def test_default_settings_keep_other_routes_up_and_the_chain_recovers(chain_type):
    with chain_type({}) as chain:
        with chain.stalled_under_load():
            wait_until(lambda: 503 in chain.front.results, "front's sidecar to refuse checkouts")
            # From here on, a request that reaches payments holds its worker until the end.
            chain.orders.timeout_s = BOUND_S
            assert chain.statuses("/menu", 10) == {200}
        assert chain.statuses("/checkout", 10) == {200}


@pytest.mark.slow
def test_requests_max_protects_an_application_without_timeouts():
    with Chain({"limits": {"requests_max": WORKERS // 2}}) as chain:
        checkouts = [chain.send("/checkout") for _ in range(CHECKOUTS)]
        wait_until(lambda: sum(checkout.done() for checkout in checkouts) == CHECKOUTS - WORKERS // 2, "the excess to be refused")
        assert {checkout.result() for checkout in checkouts if checkout.done()} == {503}
        assert chain.statuses("/menu", 10) == {200}
        wait_until(lambda: len(chain.payments.requests) == WORKERS // 2, "the admitted requests")

        chain.healthy.set()
        assert [checkout.result() for checkout in checkouts].count(200) == WORKERS // 2
        assert chain.statuses("/checkout", 10) == {200}


@pytest.mark.slow
def test_abandoned_long_polls_of_a_healthy_application_are_never_refused():
    with Chain({}) as chain:
        chain.healthy.set()
        assert chain.statuses("/checkout", EVIDENCE + 10) == {200}
        chain.healthy.clear()
        polls = [chain.clients.submit(get, chain.orders.dependency, "/checkout", 0.3) for _ in range(4 * CHECKOUTS)]
        assert {poll.result() for poll in polls} == {504}
