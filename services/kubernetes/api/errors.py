"""Refusals of the API server. Any may pass, so that all are tried again, by whoever has a loop.

::

    Unavailable
    +-- Away          no server answered, or none in its own words
    |   +-- Cut       an answer broke off
    +-- Deposed       this replica doesn't lead any more, and has sent nothing
    +-- Rejected      a server said no: 401, 403, 422, 429, ...
        +-- NotFound  404
        +-- Conflict  409: it exists already, or has changed since it was read
        +-- Expired   410: what happened since a version is forgotten
"""

from http import HTTPStatus
from typing import Final

from cilia.errors import Unavailable
from services.kubernetes.api.objects import Status

WHO: Final = "the API server"


class Away(Unavailable):
    """No server answered."""

    def __init__(self, reason: str) -> None:
        super().__init__(WHO, reason)


class Cut(Away):
    """An answer broke off, or never ended."""


class Deposed(Unavailable):
    """The term is over in which something was to be written."""

    def __init__(self) -> None:
        super().__init__(WHO, "this replica doesn't lead any more")


class Rejected(Unavailable):
    """A server said no."""

    def __init__(self, request: str, status: Status) -> None:
        super().__init__(WHO, f"{request}: {status.code} {status.reason}: {status.message}")
        self.status = status


class NotFound(Rejected):
    """There is no such object, or no such kind."""


class Conflict(Rejected):
    """The object exists already, or has changed since it was read."""


class Expired(Rejected):
    """The server has forgotten what happened since a version."""


_BY_CODE: Final[dict[int, type[Rejected]]] = {
    HTTPStatus.NOT_FOUND: NotFound,
    HTTPStatus.CONFLICT: Conflict,
    HTTPStatus.GONE: Expired,
}


def error_of(request: str, status: Status) -> Unavailable:
    """Return the error that a status means."""
    if status.code >= HTTPStatus.INTERNAL_SERVER_ERROR:
        return Away(f"{request}: {status.code}: {status.message}")
    return _BY_CODE.get(status.code, Rejected)(request, status)
