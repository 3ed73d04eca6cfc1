"""Settings under `insights:`, `coordinator.insights:` and `coordinator.recovery:`."""

from typing import Annotated, Literal

from msgspec import Meta, Struct

from agent.core.units import Duration, Positive, Size

Interval = Annotated[float, Meta(ge=0.05, le=120, extra={"unit": "duration"})]
Amount = Annotated[float, Meta(ge=0, le=1e18)]


class InsightsConfig(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Observes the application to predict failures and give advice. Changes need a restart."""

    interval: Interval = 10.0
    """Time between samples. Predictions begin after 90 samples and look about 60 ahead."""
    process: str = ""
    """Text in the application's command line. If empty, the process that listens on the port in `application` or `announce`."""
    metrics_url: str = ""
    """The application's Prometheus endpoint."""
    limits: dict[str, Annotated[float, Meta(gt=0, le=1e18)]] = {}
    """The value at which a signal fails, by name: any gauge from `metrics_url` or `POST /load`, or a built-in signal. The defaults are
    ``queue: 1000``, ``errors: 0.25``, ``cpu_throttling: 0.5`` and ``link_loss: 0.3``."""
    disks: tuple[str, ...] = ()
    """Paths whose file systems are watched, as mounted in the agent's container, besides the application's working directory."""
    memory_limit: Size = 0
    """If 0, the limit of the application's container or cgroup, or else the machine's available memory."""
    cpu_limit: Amount = 0.0
    """The cores that the application can use. If 0, its cgroup's quota, or else one per process."""
    capacity: Amount = 0.0
    """Requests per second that one replica can serve, if that binds before CPU does."""
    memory_request: Size = 0
    """The application's memory request, for sizing advice."""
    cpu_request: Amount = 0.0
    """The application's CPU request in cores, for sizing advice."""
    sizing_window: Annotated[float, Meta(ge=1, extra={"unit": "duration"})] = 86_400.0
    """How long use is observed before a request is called oversized."""


class CoordinatorInsights(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Fleet-wide anomaly detection."""

    interval: Interval = 10.0
    """Time between analyses. It should be at least the agents' `control.interval`."""


class RecoveryConfig(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Drains or replaces instances that are predicted to fail."""

    mode: Literal["dry_run", "drain", "evict", "webhook"] = "dry_run"
    """``dry_run`` only records decisions. ``drain`` takes the instance out of service until its application has failed and restarted.
    The others drain it, then evict its pod (through `coordinator.scaling.kubernetes`) or call `webhook`."""
    webhook: str = ""
    """The URL that restarts an instance. Calls are signed with `coordinator.scaling.webhook_secret_file`."""
    services: tuple[str, ...] = ()
    """If set, all other services stay in dry run."""
    unavailable_max: Positive = 1
    """Replicas of a service in one region that may be unavailable at once, for any reason."""
    per_hour_max: Positive = 6
    """Recoveries of a service in one region per hour."""
    shift_delay: Duration = 10.0
    """How long an instance keeps serving after it reports not ready, so that load balancers can stop sending to it."""
    timeout: Duration = 300.0
    """A recovery fails if no replacement is ready within this time. The instance then returns to service, and the service gets no
    more recoveries for an hour. With ``drain``, this time starts at the predicted failure."""
