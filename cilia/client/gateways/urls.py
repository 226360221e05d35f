"""Reads the URL of ``cilia gateway explain``, and finds the listener and rule for it. No I/O."""

from collections.abc import Mapping
from typing import Final, NamedTuple
from urllib.parse import urlsplit

from cilia.client.gateways.state import Parts
from cilia.client.service_names import as_address
from cilia.contracts.gateway_routes import Pairs
from cilia.contracts.gateways import ListenerProtocol
from cilia.contracts.http_requests import HttpRequest
from cilia.contracts.protocols import IpProtocol
from cilia.model.gateway.matching.decision import HTTP_PROTOCOLS, TLS_PROTOCOLS, Decision, Outcome, Request, decide
from cilia.model.gateway.matching.hosts import normalise_host
from cilia.model.policy.explain.request_input import read_request
from cilia.runtime.errors import BadInput

DEFAULT_PORTS: Final = {"http": 80, "https": 443, "tls": 443, "tcp": 0, "udp": 0}


class Url(NamedTuple):
    """A request or connection. ``server`` is the name or address that the client connects to."""

    text: str
    scheme: str
    server: str
    port: int
    request: HttpRequest

    @property
    def host(self) -> str:
        """The name that routes are matched against."""
        return normalise_host(self.request.host or self.server)

    @property
    def transport(self) -> str:
        """``TCP`` or ``UDP``."""
        return "UDP" if self.scheme == "udp" else "TCP"


def read_url(text: str, method: str = "", headers: Pairs = ()) -> Url:
    """Parse a URL. As in curl, the default scheme is http, and a Host header does not change SNI.

    Raises:
        BadInput, BadRequest, BadName: A part is invalid.
    """
    field = f"URL {text!r}"
    try:
        parts = urlsplit(text if "://" in text else f"http://{text}")
        port = DEFAULT_PORTS.get(parts.scheme) if parts.port is None else parts.port
    except ValueError as error:
        raise BadInput(field, str(error)) from error
    if parts.scheme not in DEFAULT_PORTS:
        raise BadInput(field, f"the scheme must be one of {', '.join(DEFAULT_PORTS)}")
    if not parts.hostname or not port or "@" in parts.netloc:
        raise BadInput(field, f"must have the form {parts.scheme}://HOST:PORT")
    address = as_address(parts.hostname)
    name = parts.hostname if parts.scheme in ("https", "tls") and not address else ""
    request = HttpRequest(server_name=name)
    if parts.scheme.startswith("http"):
        host = "" if any(each.lower() == "host" for each, _ in headers) else parts.netloc
        path = (parts.path or "/") + (f"?{parts.query}" if parts.query else "")
        request = HttpRequest(method, path, host, headers, name)
    elif method or headers or parts.path.strip("/") or parts.query:
        raise BadInput(field, "a path, a method or headers need the scheme http or https")
    return Url(
        text, parts.scheme, address or parts.hostname, port, read_request(request, IpProtocol.TCP, "") or request
    )


def decide_url(parts: Parts, url: Url) -> Decision:
    """Return what a gateway does with a URL, also if the scheme does not fit the listener."""
    http = url.request
    request = Request(
        url.port,
        http.host or url.server,
        http.path or "/",
        http.method,
        http.headers,
        http.server_name,
        url.scheme == "udp",
    )
    decision = decide(parts, request)
    if (listener := decision.listener) and listener.protocol is not ListenerProtocol.TCP:
        is_tls, is_http = listener.protocol in TLS_PROTOCOLS, listener.protocol in HTTP_PROTOCOLS
        if is_tls != (url.scheme in ("https", "tls")) or (is_http and not http.path):
            reason = f"the listener expects {listener.protocol.lower()}://, not {url.scheme}://"
            return Decision(Outcome.CLOSED, reason, decision.listener_name, listener)
    return decision


def nearest_gateways(decisions: Mapping[str, Decision]) -> list[str]:
    """Return the gateways that route a request, or else those that come nearest to it."""
    ranks = {name: (each.route is not None, each.listener is not None) for name, each in decisions.items()}
    best = max(ranks.values())
    return sorted(name for name, rank in ranks.items() if rank == best)
