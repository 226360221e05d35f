"""Configures and parses the access log of a gateway's Envoy. No I/O.

A line has the fields of :mod:`~.access_log`, and the same redaction, after four of its own::

    status, route, the replica's address, the backend's address

The word ``denied`` follows the status if the client's egress policy denies the backend.

Envoy logs a random share of the requests. Server errors have a share of their own, so that a flood
of other requests does not hide them.
"""

from collections.abc import Set
from typing import Any, Final, NamedTuple

from cilia.envoy import access_log
from cilia.envoy.access_log import SEPARATOR, Action, LoggedRequest
from cilia.model.http.files import LogSettings

SHARE_KEYS: Final = {False: "cilia.logged_requests", True: "cilia.logged_errors"}
"""Envoy's runtime keys for the logged shares, by :func:`is_server_error`."""
ALL: Final = 1_000_000
MAX_ROUTE: Final = 400
_DENIED: Final = b"403denied"


class GatewayRequest(NamedTuple):
    """A request. Its connection is from the client to the replica."""

    request: LoggedRequest
    route: str
    backend: tuple[str, int] | None
    """None if Envoy chose no backend."""


def access_logs(settings: LogSettings) -> list[dict[str, Any]]:
    """Return the access logs of an HttpConnectionManager. They write to Envoy's standard output."""
    if not settings.enabled:
        return []
    # This client follows X-Forwarded-For only for trusted hops. Its family may then differ from the
    # replica's, so it also stands in for the server.
    ends = "%CONNECTION_ID% %DOWNSTREAM_REMOTE_ADDRESS% %DOWNSTREAM_REMOTE_ADDRESS%"
    request = f"%PROTOCOL% %RESPONSE_CODE% %REQ(:METHOD):{access_log.MAX_METHOD}%"
    log = access_log.file_log(
        "/dev/stdout",
        "%RESPONSE_CODE%%DYNAMIC_METADATA(cilia:denied)%",
        *("%ROUTE_NAME%", "%DOWNSTREAM_DIRECT_LOCAL_ADDRESS%", "%UPSTREAM_HOST%"),
        f"{ends} i 0 %REQ(:SCHEME):5%  {access_log.route_name(Action.ALLOW)} {request}",
        *access_log.request_fields(settings, is_tls=True),
    )
    shares = [_share_filter(SHARE_KEYS[False], "LE", 499), _share_filter(SHARE_KEYS[True], "GE", 500)]
    return [log | {"filter": {"or_filter": {"filters": shares}}}]


def _share_filter(key: str, operator: str, status: int) -> dict[str, Any]:
    comparison = {"op": operator, "value": {"default_value": status, "runtime_key": f"{key}_status"}}
    share = {"runtime_key": key, "percent_sampled": {"numerator": ALL, "denominator": "MILLION"}}
    sample = {"runtime_filter": share | {"use_independent_randomness": True}}
    return {"and_filter": {"filters": [{"status_code_filter": {"comparison": comparison}}, sample]}}


def is_server_error(line: bytes) -> bool:
    """Return True if a line's status is 500 or above."""
    return line >= b"5"


def parse_line(line: bytes, hidden: Set[str] | None = frozenset()) -> GatewayRequest:
    """Decode a line from an untrusted replica. See :func:`~.access_log.parse_line`.

    Raises:
        ValueError: The line is malformed. The message may quote it, so do not log it.
    """
    if len(line) > access_log.MAX_LINE:
        raise ValueError(f"a line of the access log has {len(line)} bytes")
    status, route, replica, backend, rest = line.split(SEPARATOR, 4)
    request = access_log.parse_line(rest, hidden)
    if request.start_ns >> 62 or request.latency_us >> 48:
        raise ValueError("a line of the access log has an impossible time")
    server, port = access_log.parse_address(replica)
    head = request.head._replace(
        connection=request.head.connection._replace(server=server, server_port=port, egress=False, subject=0),
        scheme="https" if request.head.scheme == "https" else "http",
        action=Action.DENY if status == _DENIED else Action.ALLOW,
        cookie=0,
    )
    address = access_log.parse_address(backend) if backend else None
    return GatewayRequest(request._replace(head=head), access_log.decode_text(route[:MAX_ROUTE]), address)
