"""Rewrites a remote cluster's requests before they are passed to etcd. No I/O.

Each request is rebuilt from the fields needed to list and watch, so no unknown field reaches etcd.
"""

from typing import Any

from grpclib.const import Status
from grpclib.exceptions import GRPCError

from cilia.store.kvstore.client import MAX_PAGE
from cilia.store.kvstore.operations import prefix_end
from cilia.store.kvstore.schema import message


class Denied(GRPCError):
    """A permission error, with the status and text that etcd clients recognise."""

    def __init__(self, reason: str) -> None:
        super().__init__(Status.PERMISSION_DENIED, f"permission denied: {reason}")


def confine_range(request: Any, export: str) -> Any:
    """Rebuild a range request, limited to one page.

    Raises:
        Denied: The range extends outside the export.
    """
    limit = request.limit if 0 < request.limit < MAX_PAGE else MAX_PAGE
    return message("RangeRequest")(
        **_keys(request, export), limit=limit, revision=request.revision, keys_only=request.keys_only
    )


def confine_watch(request: Any, export: str, *, is_first: bool) -> Any:
    """Rebuild a watch request. A stream may create one watch, and then only request progress.

    Raises:
        Denied: The request is of another type, or its range extends outside the export.
    """
    if request.WhichOneof("request_union") != ("create_request" if is_first else "progress_request"):
        raise Denied("only one watch per stream is allowed")
    if not is_first:
        return message("WatchRequest")(progress_request=message("WatchProgressRequest")())
    wanted = request.create_request
    create = message("WatchCreateRequest")(
        **_keys(wanted, export),
        start_revision=wanted.start_revision,
        progress_notify=wanted.progress_notify,
        fragment=wanted.fragment,
    )
    return message("WatchRequest")(create_request=create)


def _keys(request: Any, export: str) -> dict[str, bytes]:
    key, end = request.key, request.range_end
    # An end of one zero byte means "all following keys". It sorts before the key, so it is denied.
    if not key.startswith(export.encode()) or (end and not key <= end <= prefix_end(export)):
        raise Denied(f"only {export} may be read")
    return {"key": key, "range_end": end}
