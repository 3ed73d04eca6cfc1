"""Installs the guards and TLS listeners, and applies changes to tokens and grants."""

import secrets
from datetime import date
from functools import partial
from typing import TYPE_CHECKING

from agent.access.admin_guard import AdminGuard
from agent.access.audit import AuditLog
from agent.access.policy import Policy
from agent.consensus.state import system_keys
from agent.core.host_port import host_and_port
from agent.features.access.metrics import AUDIT
from agent.features.access.spec import MEMBER_GUARD, SYSTEM_TOKEN, USER_AUDIT
from agent.features.api.spec import API
from agent.fleet.coordinator.config import UNAUTHENTICATED_STORE_TOKEN
from agent.fleet.coordinator.tls import ApiTls
from agent.framework.access_config import AccessTls
from agent.framework.config import Settings
from agent.framework.feature import Feature
from agent.framework.metrics import Families
from agent.runtime.api.connection import ApiConnection
from agent.runtime.api.errors import ApiError
from agent.runtime.api.guard import Guard
from agent.runtime.api.live import LiveConnection
from agent.runtime.tls.listener import TlsListener

if TYPE_CHECKING:
    from agent.access.member_guard import GrantGuard
    from agent.access.trail import AuditTrail


class AccessFeature(Feature):
    _policy: Policy
    _members: GrantGuard | None = None
    _rights: object = None
    """What members were last granted."""

    def setup(self, settings: Settings) -> None:
        system_keys.reserve(settings.api.reserved_prefixes)
        default_user = "" if settings.completions is None else settings.completions.default_user
        self._audit = AuditLog(self.agent.log, self._make_trail(settings), default_user)
        self._admin_guard = AdminGuard(lambda: self._policy, self._audit)
        self._token = self.agent.provide(SYSTEM_TOKEN, secrets.token_urlsafe(32))
        self._listener: TlsListener | None = None
        self._checked_on: date | None = None
        if settings.access is not None:
            self.agent.admin_middlewares.append(self._admin_guard.middleware)
            if self._audit.trail is not None:
                self.agent.provide(USER_AUDIT, self._audit)
            if settings.access.members is not None and settings.documents is not None and settings.cluster is not None:
                self._guard_members(settings)

    def _make_trail(self, settings: Settings) -> AuditTrail | None:
        if settings.access is None or settings.access.audit is None:
            return None
        from agent.access.trail import AuditTrail

        return AuditTrail(settings.access.audit, self.agent.agent_id, self.agent.log)

    def _guard_members(self, settings: Settings) -> None:
        from agent.access.member_guard import GrantGuard

        agent = self.agent
        self._members = GrantGuard(
            settings,
            self._audit,
            policy=lambda: self._policy,
            router=lambda: agent.require(API).router,
            workload=lambda: agent.path.connector.workload,
        )
        agent.provide(MEMBER_GUARD, self._members)

    def reconfigure(self, settings: Settings) -> None:
        if settings.access is None:
            return
        self._policy = Policy(settings.access, self._own_identity)
        self._close_revoked_streams()
        rights = (settings.access.grants, settings.access.anonymous)
        if self._members is not None and rights != self._rights:
            self._members.on_grants_changed()
        self._rights = rights

    def not_ready(self) -> str:
        if self._members is not None and self._members.is_strict and self._members.is_unlisted_store():
            return f"this agent stores documents, but {self._own_identity()} is not in access.members.data_agents"
        return ""

    def _own_identity(self) -> str:
        workload = self.agent.path.connector.workload
        return workload.identity if workload is not None else ""

    async def start(self) -> None:
        settings = self.agent.settings
        if self._audit.trail is not None:
            self._audit.trail.start()
        if (server := self.agent.get(API)) is not None:
            server.guard = self._guard(settings)
        if settings.access is not None and settings.access.tls is not None:
            try:
                await self._start_tls(settings.access.tls)
            except OSError as error:
                raise OSError(f"access.tls: {error}") from None

    def _guard(self, settings: Settings) -> Guard:
        """Imports late, because the rules load the services' request parsers."""
        if settings.access is not None:
            from agent.access.api_guard import ApiGuard

            return ApiGuard(self._audit, self._token, lambda: self._policy)
        from agent.access.system_guard import SystemGuard

        own = settings.coordinator
        if own is not None and own.store.kind == "group" and not own.store.endpoints and own.anonymous != "admin":
            return SystemGuard(self._audit, [self._token])
        return SystemGuard(self._audit, [self._token, UNAUTHENTICATED_STORE_TOKEN])

    async def _start_tls(self, config: AccessTls) -> None:
        agent, tls = self.agent, ApiTls(config)
        agent.tasks.append(agent.loop.create_task(tls.watch(agent.log)))
        if config.admin:
            agent.admin_tls = (config.admin, tls.listener)
        if config.api and (server := agent.get(API)) is not None:
            host, port = host_and_port(config.api)
            self._listener = TlsListener(tls.listener, partial(ApiConnection, server), server.config.head_timeout)
            await self._listener.start(host, port)
            agent.addresses["api_tls"] = [f"{host}:{self._listener.sockets[0].getsockname()[1]}"]
            agent.management_addresses += agent.addresses["api_tls"]

    def tick(self, now: float) -> None:
        if self.agent.settings.access is not None and (today := date.today()) != self._checked_on:  # tokens expire at midnight
            self._checked_on = today
            self._close_revoked_streams()

    def _close_revoked_streams(self) -> None:
        self._admin_guard.close_revoked_streams()
        server = self.agent.get(API)
        if server is None or server.guard is None:
            return
        for connection in list(server.connections):
            try:
                for call in connection.calls:
                    if call.plan.route.endless or call.on_gone is not None:
                        server.guard.check_again(call)
                    if isinstance(call.stream, LiveConnection):
                        call.stream.authorize_again()
            except ApiError:
                connection.transport.abort()

    def collect(self, families: Families) -> None:
        AUDIT.collect(families, self._audit)

    async def stop(self) -> None:
        self._audit.flush(everything=True)
        if self._listener is not None:
            await self._listener.stop()
        if self._audit.trail is not None:
            await self._audit.trail.close()
