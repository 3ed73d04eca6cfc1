"""`DistributedSystemsManager`."""

import atexit
import logging
from collections.abc import Mapping
from contextlib import ExitStack
from typing import Any, Final

from pilotfish.address import find_admin
from pilotfish.admin import Admin
from pilotfish.aio import TIMEOUT_S, AsyncSidecar
from pilotfish.distributed.balancer import LoadBalancer
from pilotfish.distributed.cache import CacheManager
from pilotfish.distributed.call_stats import MeasuringPortal
from pilotfish.distributed.config import ManagerConfig
from pilotfish.distributed.fleet import Fleet, find_coordinator
from pilotfish.distributed.objectives import ObjectiveDeclaration, objectives_of
from pilotfish.distributed.overview import Metrics, overview
from pilotfish.distributed.personas import AIConsensusManager
from pilotfish.distributed.private_agent import PrivateAgent, has_sidecar
from pilotfish.errors import SidecarError

STATUS_TIMEOUT_S: Final = 3.0
_log = logging.getLogger("pilotfish.distributed")


class DistributedSystemsManager:
    """Uses the local sidecar, or starts a private agent if none is configured or running.

    Create one per process, after any fork; any thread or event loop can use it. The constructor blocks until the agent responds, and
    raises ValueError or AgentUnreachable. `unused_config` maps each key without effect to the reason.
    """

    def __init__(self, config: Mapping[str, Any] | None = None) -> None:
        self._config = ManagerConfig(config or {})
        self.manager_id: str = self._config.values.get("manager_id", "")
        self._portal = MeasuringPortal()
        self._has_logged_no_data = False
        with ExitStack() as cleanup:
            self._connect(cleanup)
            settings = self._portal.run(self._admin.get("/config"))
            self._fleet = self._connect_fleet(settings, cleanup)
            self._declare_objectives(cleanup)
            self._cleanup = cleanup.pop_all()
        atexit.register(self.close)
        self.region: str = settings["agent"]["region"]
        self.unused_config = self._config.unused(settings)
        if self.is_private:
            self.unused_config.pop("data_dir", None)  # another manager's agent may be the one that has opened it
        for key, reason in self.unused_config.items():
            _log.warning("Pilotfish: config key %s is unused: %s", key, reason)
        service = self._config.service if self._config.service in settings["services"] else ""
        self.ai_consensus_manager = AIConsensusManager(self._portal, self._documents, self._refusal)
        self.cache_manager = CacheManager(self._portal, self._sidecar.objects)
        self.load_balancer = LoadBalancer(self._portal, self._admin, service, self._private_api)

    def _connect(self, cleanup: ExitStack) -> None:
        values = self._config.values
        api, admin = values.get("sidecar.api"), values.get("sidecar.admin")
        self._private_api = ""
        self._refusal = ""
        documents_api = api
        self.is_private = not has_sidecar(self._config)
        if self.is_private:
            agent = PrivateAgent(self._config)
            cleanup.callback(agent.stop)
            api, admin, self._private_api = agent.api, agent.admin, agent.api
            documents_api = agent.documents_api
            self._refusal = agent.refusal
            _log.warning(
                "Pilotfish: no sidecar found, so a private agent was started (pid %d). Nothing is replicated.%s%s",
                agent.pid,
                "" if agent.data is None else f" Its data is in {agent.data.path}.",
                "" if "load_balancing.endpoints" in values else " It is the only node to route to unless you set load_balancing.endpoints.",
            )
        self._sidecar = AsyncSidecar(api, admin, owner=self.manager_id)
        self._documents = self._sidecar if documents_api == api else AsyncSidecar(documents_api, admin, owner=self.manager_id)
        self._admin = Admin(find_admin(admin), TIMEOUT_S)
        cleanup.callback(self._portal.close)
        cleanup.callback(lambda: self._portal.run(self._sidecar.close()))
        if self._documents is not self._sidecar:
            cleanup.callback(lambda: self._portal.run(self._documents.close()))
        cleanup.callback(lambda: self._portal.run(self._admin.close()))

    def _connect_fleet(self, settings: Mapping[str, Any], cleanup: ExitStack) -> Fleet | None:
        address = None if self.is_private else find_coordinator(self._config.values.get("coordinator"), settings)
        if address is None:
            return None
        fleet = Fleet(address, STATUS_TIMEOUT_S)
        cleanup.callback(lambda: self._portal.run(fleet.close()))
        return fleet

    def _declare_objectives(self, cleanup: ExitStack) -> None:
        if objectives := objectives_of(self._config.targets):
            declaration = ObjectiveDeclaration(self._admin, objectives)
            cleanup.callback(lambda: self._portal.run(declaration.stop()))
            self._portal.run(declaration.start())

    def _measure_fleet(self) -> tuple[Metrics | None, dict[str, Any]]:
        if self._fleet is None:
            return None, {}
        try:
            return self._portal.run(self._fleet.assess())
        except SidecarError as error:
            _log.warning("Pilotfish: the overview covers only the local agent, because the coordinator's API failed: %r", error)
            return None, {}

    def get_system_overview(self) -> dict[str, Any]:
        """Return measurements against `performance_targets`. A metric without data is None, and is listed in `no_data_yet`.

        `scope` is `fleet` if they come from the coordinator, and `agent` if they cover the local agent since it started.
        A private agent's latency and availability are those of this manager's calls.
        """
        try:
            status = self._portal.run(self._portal.measured(self._admin.get("/status", None, STATUS_TIMEOUT_S)))
        except SidecarError:
            status = {}
        metrics, health = self._measure_fleet()
        calls = self._portal.metrics() if self.is_private else None
        compared = overview(status, bool(status) and not status["draining"], self._config.targets, metrics, calls)
        if status and "global_latency_p99" in compared["no_data_yet"] and not self._has_logged_no_data:
            self._has_logged_no_data = True
            _log.warning(
                "Pilotfish: the overview has no data yet for latency and availability. They are None until the proxy serves a request."
            )
        if compared["system_status"] == "healthy":
            compared["system_status"] = health.get("fleet_status", "healthy")
        return {
            "manager_id": self.manager_id,
            "region": self.region,
            "agent": "private" if self.is_private else "sidecar",
            **compared,
            **health,
            "unused_config": dict(self.unused_config),
        }

    def close(self) -> None:
        """Close the connections and stop a private agent. Also runs at exit."""
        atexit.unregister(self.close)
        if not self._portal.is_anothers:
            self._cleanup.close()

    def __enter__(self) -> "DistributedSystemsManager":
        return self

    def __exit__(self, *_: object) -> None:
        self.close()
