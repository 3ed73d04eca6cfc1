"""The OpenAPI description of `GET /backup`."""

from typing import Any, Final

from agent.core.schema import operation


def download_operation(error: str) -> dict[str, Any]:
    return operation(
        "Download a backup of state and documents",
        {200: "application/octet-stream", 403: error, 404: error, 409: error, 503: error},
        query={"stale": "`true` saves the local replica without asking a quorum"},
    )


PATHS: Final = {"/backup": {"get": download_operation("Error")}}
