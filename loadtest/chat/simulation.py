"""Runs the agents' real placement against modelled servers in virtual time."""

from collections.abc import Callable
from functools import partial
from heapq import heappop, heappush
from itertools import count
from random import Random

from agent.proxy.inference.core.placement import Placement, Placer
from agent.proxy.inference.core.prompt import read_prompt
from agent.proxy.inference.core.server_load import ServerLoad
from agent.proxy.routing.endpoint import OK
from agent.proxy.routing.predictive.cluster import PredictiveCluster
from agent.proxy.routing.predictive.estimator import Prediction
from loadtest.balancing.simulation import cluster_of
from loadtest.chat.engine import Engine, Job
from loadtest.chat.replay import SIDECARS, Result
from loadtest.chat.workload import Request


class Simulation:
    """`router` is `model_api`, or a policy that does not read prompts."""

    def __init__(self, router: str, speeds: list[float], metrics: bool, seed: int) -> None:
        self._now = 0.0
        self._events: list[tuple[float, int, Callable[[], None]]] = []
        self._order = count()
        self._random = Random(seed)
        self._metrics = metrics
        self._reads_prompts = router == "model_api"
        self._engines = [Engine(speed, self._call_later) for speed in speeds]
        policy = "ml_optimized" if self._reads_prompts else router
        self._sidecars = [(cluster_of(policy, len(speeds), self._random.getrandbits(64)), Placer()) for _ in range(SIDECARS)]
        self._times: dict[int, float] = {}

    def _call_later(self, seconds: float, callback: Callable[[], None]) -> None:
        heappush(self._events, (self._now + seconds, next(self._order), callback))

    def run(self, requests: list[Request]) -> Result:
        for number, request in enumerate(requests):
            self._call_later(request.at, partial(self._send, number, request))
        for second in range(int(requests[-1].at) if self._metrics and self._reads_prompts else 0):
            self._call_later(second, self._poll)
        while self._events:
            self._now, _, callback = heappop(self._events)
            callback()
        reused = sum(engine.reused_tokens for engine in self._engines) / sum(engine.prompt_tokens for engine in self._engines)
        return Result(reused, [seconds for _, seconds in sorted(self._times.items())])

    def _poll(self) -> None:
        for cluster, placer in self._sidecars:
            assert isinstance(cluster, PredictiveCluster)
            for endpoint, engine in zip(cluster.endpoints, self._engines, strict=True):
                placer.set_load(cluster, endpoint, ServerLoad(len(engine.batch), len(engine.queue), None), self._now)

    def _send(self, number: int, request: Request) -> None:
        started, prompt = self._now, read_prompt(request.body())
        assert prompt is not None
        cluster, placer = self._random.choice(self._sidecars)
        cluster.tick(started)
        cluster.in_flight += 1
        placement = prediction = None
        if isinstance(cluster, PredictiveCluster):
            placement = Placement(placer, cluster, prompt, -1, started) if self._reads_prompts else None
            cost = placement.request if placement else cluster.estimator.costs.classify(b"chat", prompt.size, -1.0)
            endpoint = cluster.pick_for(started, cost, -1, None, (), placement)
            assert endpoint is not None
            prediction = Prediction(cluster.estimator, endpoint, placement.begin(endpoint, started) if placement else cost)
            prediction.begin(started)
        else:
            endpoint = cluster.pick(started)
            assert endpoint is not None
        endpoint.begin(started)

        def first_token() -> None:
            self._times[number] = self._now - started
            if prediction:
                prediction.first_byte(self._now, OK)
            if placement:
                placement.first_token(self._now)

        def end() -> None:
            cluster.in_flight -= 1
            endpoint.finish(self._now, 0.001, OK)
            endpoint.record_body(self._now - started)
            if prediction:
                prediction.finish(self._now, OK)
            if placement:
                placement.finish(self._now, completed=True, tokens=request.generated if self._metrics else 1)

        blocks = [(message.name, message.tokens) for message in request.messages]
        self._engines[endpoint.port - 1].submit(Job(blocks, request.generated, first_token, end))
