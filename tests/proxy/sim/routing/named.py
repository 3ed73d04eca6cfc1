"""Scenarios in which a release once did worse than its baselines."""

from dataclasses import replace

from tests.proxy.sim.routing.scenarios import BadReplica, Burst, Pause, Restart, Route, Scenario, Slowdown, Stuck

LOCAL = Route("local", 3, 0.002, 2.0, "GET", is_local=True)

RESTARTS_IN_TURN = Scenario(24, (Route("main", 24, 0.01, 2.0, batch=12),), replicas=2, restarts=(Restart(0, 1, 4), Restart(1, 13, 10)))
RESTART_UNDER_LOAD = Scenario(30, (Route("main", 30, 0.1, 3.0, batch=12),), replicas=2, replica_workers=2, restarts=(Restart(0, 3, 2),))
SLOWDOWN = Scenario(42, (Route("main", 25, 1.0, 60.0, jitter=0.0),), slowdown=Slowdown(5, 18, 100, 19))
LONG_POLLS = Scenario(30, (Route("poll", 30, 0.02, 8.0, "GET", polls_from_s=3, idle_s=40),))
STUCK_ROUTE = Scenario(150, (Route("main", 10, 0.01, 5.0), Route("side", 0.3, 0.01, 5.0)), stuck=Stuck("main", 5, 200))
CASCADE = Scenario(30, (Route("main", 15, 0.01, 2.0), LOCAL), application_workers=8, stuck=Stuck("main", 5, 100))
RECOVERY_WITHOUT_QUEUE = Scenario(60, (Route("main", 60, 1.0, 10.0),), slowdown=Slowdown(10, 18, 25, 19))
OVERLOAD = Scenario(40, (Route("main", 40, 0.1, 3.0),), replica_workers=8, burst=Burst("main", 3, 100, 4))

BUSY = Scenario(30, (Route("main", 12, 0.4, 2.0),), replicas=3, replica_workers=2)
FAILING_ROUTE = replace(BUSY, routes=(*BUSY.routes, Route("failing", 15, 0.001, 2.0, status=500)))
RETRY_AFTER = replace(BUSY, routes=(*BUSY.routes, Route("failing", 0.2, 0.001, 2.0, status=503, retry_after_s=60)))
SLOW_ERRORS = replace(BUSY, routes=(Route("main", 6, 0.4, 2.0), Route("failing", 1.2, 1.5, 8.0, "GET", status=504)))
BAD_BATCHES = replace(BUSY, routes=(*BUSY.routes, Route("failing", 3, 0.001, 2.0, status=500, batch=15)), seed=3)
OLD_REPLICA = Scenario(30, (Route("main", 12, 0.2, 2.0), Route("side", 12, 0.2, 2.0)), replicas=3, bad_replica=BadReplica(404, "main"))

RETRY_STORM = Scenario(85, (Route("main", 12, 0.2, 10.0, attempts=3),), replica_workers=5, pause=Pause(5, 20))
SLOW_CASCADE = Scenario(60, (Route("main", 5, 0.6, 5.0), LOCAL), application_workers=16, stuck=Stuck("main", 10, 100))
FROZEN_MODEL = Scenario(60, (Route("main", 3, 1.0, 4.0, attempts=3, users=12),), replicas=3, pause=Pause(12, 600, replicas=1))
PATIENT_CLIENTS = replace(OVERLOAD, routes=(*OVERLOAD.routes, Route("patient", 8, 0.1, 60.0)))
BROKEN_REPLICA = Scenario(
    30, (Route("main", 12, 0.2, 2.0), Route("failing", 6, 0.001, 2.0, status=500)), replicas=3, bad_replica=BadReplica(500)
)
