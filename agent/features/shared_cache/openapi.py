"""OpenAPI description of `GET /cluster/cache`."""

from typing import Final

from agent.core.schema import operation, response_schemas
from agent.features.shared_cache.status import SharedCacheStatus

COMPONENTS: Final = response_schemas(SharedCache=SharedCacheStatus)
PATHS: Final = {
    "/cluster/cache": {
        "get": operation(
            "Members that share their cache, and the owner of a URL",
            {200: "SharedCache", 400: "Error", 404: "Error"},
            {"service": "of the cache", "url": "http://host/path"},
        )
    },
}
