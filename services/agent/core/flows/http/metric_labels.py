"""Computes the labels of HTTP metrics, with Hubble's names and values. No I/O."""

from collections.abc import Collection, Iterator
from http import HTTPMethod, HTTPStatus
from typing import Final

from cilia.contracts.flow_events import TLS
from cilia.envoy.access_log import Action, RequestHead
from services.agent.core.flows.series import OTHER, Pairs

DURATION: Final = "http duration"
METHODS: Final = frozenset(each.value for each in HTTPMethod)
PROTOCOLS: Final = ("HTTP/1.0", "HTTP/1.1", "HTTP/2")
STATUSES: Final = frozenset({0, *map(int, HTTPStatus)})
"""Values with series of their own. Clients and servers may invent others."""
_VERDICTS: Final = {Action.ALLOW: "FORWARDED", Action.AUDIT: "AUDIT"}


def http_series_of(head: RequestHead, options: Collection[str]) -> Iterator[tuple[str, Pairs, bool]]:
    """Yield each metric of a finished request, its labels, and whether the server is its source."""
    if "flow:l7" in options:
        name = "TLS" if head.scheme == TLS else "HTTP"
        kind = ("protocol", name), ("type", "L7"), ("subtype", name)
        yield "flow", (*kind, ("verdict", _VERDICTS.get(head.action, "DROPPED"))), False
        if head.status:
            yield "flow", (*kind, ("verdict", "FORWARDED")), True
    if head.scheme == TLS:
        return
    is_v1 = "http:v1" in options
    method = "method", head.method if head.method in METHODS else OTHER
    reporter = "reporter", "client" if head.connection.egress else "server"
    request = method, ("protocol", head.protocol if head.protocol in PROTOCOLS else OTHER), reporter
    response = *request, ("status", str(head.status) if head.status in STATUSES else _status_class(head.status))
    yield "http request", request if is_v1 else response, False
    if head.status:
        yield DURATION, (method, reporter), is_v1
        if is_v1:
            yield "http response", response, True


def _status_class(status: int) -> str:
    return f"{status // 100}xx" if 100 <= status < 600 else OTHER
