"""`GET /v1/backup`: the same download on the coordinator's API, which other pods can reach."""

from dataclasses import replace

from aiohttp import web

from agent.admin.api import RequestError
from agent.features.backup.admin import DOWNLOAD, BackupApi, may_download
from agent.features.coordinator.spec import COORDINATOR
from agent.fleet.coordinator.access_control import caller
from agent.fleet.coordinator.part import Part
from agent.framework.feature import Feature
from agent.runtime.api.errors import ApiError


class BackupPart(Part):
    name = "backup"
    api: BackupApi | None = None

    @replace(DOWNLOAD, path="/v1/backup", anywhere=True)
    async def _download(self, request: web.Request) -> web.StreamResponse:
        if not await may_download(request):
            fix = "add an admin token to coordinator.tokens and set $PILOTFISH_TOKEN"
            raise ApiError(403, "forbidden", f"without credentials, backups need a direct loopback connection: {fix}")
        if self.api is None:
            raise ApiError(503, "backup_unavailable", "the coordinator is starting")
        await self.context.audit.record(caller(request).name, "backup.save", self.context.identity)
        try:
            return await self.api.stream(request)
        except RequestError as error:
            raise ApiError(error.status, "backup_unavailable", str(error)) from None


class BackupFeature(Feature):
    async def start(self) -> None:
        for part in self.agent.require(COORDINATOR).parts:
            if isinstance(part, BackupPart):
                part.api = BackupApi(self.agent)
