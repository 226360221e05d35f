"""Errors of API server requests. Any of them can be transient, so the calling loop retries all.

::

    Unavailable
    +-- Away          no response, an unreadable response, or a 5xx status
    |   +-- Cut       the response was truncated
    +-- Deposed       this replica is no longer the leader, and sent nothing
    +-- Rejected      the server returned an error: 401, 403, 422, 429, ...
        +-- NotFound  404
        +-- Conflict  409: the object already exists, or has changed since it was read
        +-- Expired   410: the resource version is too old
"""

from http import HTTPStatus
from typing import Final

from cilia.runtime.errors import Unavailable
from services.kubernetes.api.objects import Status

SERVER_NAME: Final = "the API server"


class ApiUnreachable(Unavailable):
    """No API server returned a usable response."""

    def __init__(self, reason: str) -> None:
        super().__init__(SERVER_NAME, reason)


class ResponseTruncated(ApiUnreachable):
    """A response was truncated, or did not end in time."""


class LeadershipLost(Unavailable):
    """A write was not sent, because this replica's leadership term has ended."""

    def __init__(self) -> None:
        super().__init__(SERVER_NAME, "this replica is no longer the leader")


class Rejected(Unavailable):
    """The API server rejected a request."""

    def __init__(self, request: str, status: Status) -> None:
        super().__init__(SERVER_NAME, f"{request}: {status.code} {status.reason}: {status.message}")
        self.status = status


class NotFound(Rejected):
    """There is no such object, or no such kind."""


class Conflict(Rejected):
    """The object exists already, or has changed since it was read."""


class Expired(Rejected):
    """The resource version is too old to resume from, so the kind must be listed again."""


_BY_CODE: Final[dict[int, type[Rejected]]] = {
    HTTPStatus.NOT_FOUND: NotFound,
    HTTPStatus.CONFLICT: Conflict,
    HTTPStatus.GONE: Expired,
}


def error_of(request: str, status: Status) -> Unavailable:
    """Return the exception for an error status."""
    if status.code >= HTTPStatus.INTERNAL_SERVER_ERROR:
        return ApiUnreachable(f"{request}: {status.code}: {status.message}")
    return _BY_CODE.get(status.code, Rejected)(request, status)
