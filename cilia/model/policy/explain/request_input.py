"""Validates the HTTP request or TLS server name for which a user wants a verdict explained."""

import re
from typing import Final

from msgspec.structs import replace

from cilia.contracts.http_requests import HttpRequest
from cilia.contracts.protocols import IpProtocol, protocol_name
from cilia.manifests.errors import PolicyError
from cilia.model.policy.explain.names import ROOT, BadName, read_name

TOKEN: Final = re.compile(r"[-!#$%&'*+.^_`|~0-9A-Za-z]+")
"""A method or a header name (RFC 9110, section 5.6.2)."""
_METHOD_RE: Final = re.compile(r"[-_0-9A-Z]+")
_HOST_RE: Final = re.compile(r"[-._~%:\[\]0-9A-Za-z]*")


class BadRequest(PolicyError):
    """A field of a request is invalid, or the request does not fit the flow."""

    def __init__(self, field: str, text: str, reason: str) -> None:
        super().__init__(f"{field} {text!r}: {reason}")


def read_header(text: str) -> tuple[str, str]:
    """Split ``Name: value``.

    Raises:
        BadRequest: It has no colon.
    """
    name, colon, value = text.partition(":")
    if not colon or not name:
        raise BadRequest("header", text, "must be 'Name: value'")
    return name, value.strip(" \t")


def read_request(request: HttpRequest | None, protocol: int, query: str) -> HttpRequest | None:
    """Return a request with its defaults, or None if it has no field.

    Raises:
        BadRequest, BadName: A field is invalid, or the flow is not TCP or is a DNS query.
    """
    if request is None or request == HttpRequest():
        return None
    if query:
        raise BadRequest("query", query, "cannot be combined with an HTTP request or a server name")
    if protocol != IpProtocol.TCP:
        raise BadRequest("protocol", protocol_name(protocol), "HTTP requests and server names need a TCP port")
    name = request.server_name and read_name("server name", request.server_name)
    if name == ROOT or "?" in name:
        raise BadName("server name", request.server_name)
    if not (request.method or request.path or request.host or request.headers):
        return replace(request, server_name=name)
    hosts = {request.host, *(value for each, value in request.headers if each.lower() == "host")} - {""}
    if len(hosts) > 1:
        raise BadRequest("host", ", ".join(sorted(hosts)), "an HTTP request has only one host")
    method, path = request.method or "GET", request.path or "/"
    request = replace(request, method=method, path=path, host="".join(hosts), server_name=name)
    _check_request(request)
    return request


def _check_request(request: HttpRequest) -> None:
    if not _METHOD_RE.fullmatch(request.method):
        raise BadRequest("method", request.method, "must be one HTTP method in upper case, such as GET")
    if not request.path.startswith("/") or not request.path.isprintable() or " " in request.path:
        raise BadRequest("path", request.path, "must begin with / and have no spaces, such as /v1/items?page=2")
    if not _HOST_RE.fullmatch(request.host):
        raise BadRequest("host", request.host, "must be a name or an address, with an optional port")
    for name, value in request.headers:
        if not TOKEN.fullmatch(name):
            raise BadRequest("header", name, "is not a header name")
        if not value.replace("\t", "").isprintable():
            raise BadRequest("header", name, "has a control character in its value")
