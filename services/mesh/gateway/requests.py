"""Rewrites a remote cluster's requests before they are passed to etcd. No I/O.

Each request is rebuilt from the fields needed to list and watch, so no unknown field reaches etcd.
"""

from typing import Any

from grpclib.const import Status
from grpclib.exceptions import GRPCError

from cilia.kvstore.client import PAGE
from cilia.kvstore.operations import prefix_end
from cilia.kvstore.schema import message


class Denied(GRPCError):
    """Refusal in the words by which etcd's clients know one."""

    def __init__(self, reason: str) -> None:
        super().__init__(Status.PERMISSION_DENIED, f"permission denied: {reason}")


def confine_range(asked: Any, export: str) -> Any:
    """Return a read of a page at most.

    Raises:
        Denied: It leaves the export.
    """
    limit = asked.limit if 0 < asked.limit < PAGE else PAGE
    return message("RangeRequest")(
        **_keys(asked, export), limit=limit, revision=asked.revision, keys_only=asked.keys_only
    )


def confine_watch(asked: Any, export: str, *, is_first: bool) -> Any:
    """Return a message of a stream that has one watch, and then questions for its progress.

    Raises:
        Denied: It is another, or leaves the export.
    """
    if asked.WhichOneof("request_union") != ("create_request" if is_first else "progress_request"):
        raise Denied("only one watch per stream is allowed")
    if not is_first:
        return message("WatchRequest")(progress_request=message("WatchProgressRequest")())
    wanted = asked.create_request
    create = message("WatchCreateRequest")(
        **_keys(wanted, export),
        start_revision=wanted.start_revision,
        progress_notify=wanted.progress_notify,
        fragment=wanted.fragment,
    )
    return message("WatchRequest")(create_request=create)


def _keys(asked: Any, export: str) -> dict[str, bytes]:
    key, end = asked.key, asked.range_end
    # an end of one zero byte, which means all keys from there on, is before every key
    if not key.startswith(export.encode()) or (end and not key <= end <= prefix_end(export)):
        raise Denied(f"only {export} may be read")
    return {"key": key, "range_end": end}
