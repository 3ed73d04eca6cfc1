"""Hides the detail of a server error from end users. It may name agents and addresses, or quote a database driver."""

from agent.runtime.api.errors import ApiError
from agent.runtime.log import Logger


def conceal(log: Logger, error: ApiError) -> ApiError:
    """Log the detail, and return an error that keeps only what a client acts on."""
    log.warning("browser_request_failed", status=error.status, code=error.code, error=error.detail)
    if error.more.get("lasting"):
        detail = "a part of the service has been unreachable for several seconds"
        return ApiError(error.status, error.code, detail, error.applied, lasting=True)
    return ApiError(error.status, error.code, "the service could not complete the request", error.applied)
