"""Makes the first label of the host a tenant."""

from agent.hooks import Answer, Plugin, RequestChanges, RequestView


class Tenants(Plugin):
    def on_request(self, request: RequestView) -> Answer | RequestChanges | None:
        tenant, _, rest = request.authority.partition(".")
        if not rest:
            return Answer(404, reason="no tenant in the host")
        return RequestChanges(set_headers={"X-Tenant": tenant}, cache_key=request.header("X-Plan") or "free")
