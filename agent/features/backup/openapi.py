"""The OpenAPI description of `GET /backup`."""

from typing import Any, Final

from agent.core.schema import operation


def download_operation() -> dict[str, Any]:
    return operation(
        "Download a backup of state and documents",
        {200: "application/octet-stream", 404: "Error", 409: "Error", 503: "Error"},
        query={"stale": "`true` saves the local replica without asking a quorum"},
    )


PATHS: Final = {"/backup": {"get": download_operation()}}
