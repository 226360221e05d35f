"""Resolved routes: what a gateway does with a request. Gateway API and Ingress share this form.

Every value has been validated, and every reference is permitted. Text is literal unless its field
says otherwise.
"""

from enum import StrEnum

from cilia.contracts.tables import Row

Pairs = tuple[tuple[str, str], ...]


class MatchType(StrEnum):
    """How a value is compared."""

    EXACT = "Exact"
    PREFIX = "PathPrefix"
    """Whole path segments; a trailing slash is ignored."""
    REGEX = "RegularExpression"
    """RE2, against the whole value."""


class NamedMatch(Row, frozen=True):
    """A condition on a header, whose name is in lower case, or on a query parameter."""

    name: str
    value: str
    type: MatchType = MatchType.EXACT


class Match(Row, frozen=True):
    """Conditions that a request must all meet."""

    path: str = "/"
    path_type: MatchType = MatchType.PREFIX
    method: str = ""
    headers: tuple[NamedMatch, ...] = ()
    query: tuple[NamedMatch, ...] = ()
    grpc_lengths: tuple[int, int] = (0, 0)
    """Lengths of a GRPCRoute's service and method, which rank the match instead of ``path``."""


class BackendProtocol(StrEnum):
    """The protocol that a gateway speaks to a backend."""

    HTTP1 = "http1"
    HTTP2 = "http2"
    TCP = "tcp"
    UDP = "udp"


class BackendTls(Row, frozen=True):
    """How a gateway verifies a backend (BackendTLSPolicy)."""

    server_name: str
    authorities: str = ""
    """PEM certificates; empty for those of the system."""
    dns_names: tuple[str, ...] = ()
    """With ``uris``, the accepted subject alternative names. Without any, ``server_name``."""
    uris: tuple[str, ...] = ()


class Upstream(Row, frozen=True):
    """A port of a Service. Equal values share one Envoy cluster."""

    service: str
    """``namespace/name``."""
    port: int
    protocol: BackendProtocol = BackendProtocol.HTTP1
    tls: BackendTls | None = None


class HeaderChanges(Row, frozen=True):
    """Changes to the headers of a request or a response."""

    set: Pairs = ()
    add: Pairs = ()
    remove: tuple[str, ...] = ()


class PathChange(Row, frozen=True):
    """A new path, or a replacement for the matched prefix."""

    value: str
    is_prefix: bool = False


class RequestRedirect(Row, frozen=True):
    """A redirect. Empty fields derive from the request and its listener, as in Gateway API."""

    status: int = 302
    scheme: str = ""
    hostname: str = ""
    port: int = 0
    path: PathChange | None = None


class RequestMirror(Row, frozen=True):
    """A copy of some requests, whose responses are discarded."""

    upstream: Upstream
    per_million: int = 1_000_000


class Cors(Row, frozen=True):
    """Cross-origin resource sharing, with Gateway API's wildcards."""

    origins: tuple[str, ...] = ()
    methods: tuple[str, ...] = ()
    headers: tuple[str, ...] = ()
    exposed: tuple[str, ...] = ()
    allows_credentials: bool = False
    max_age_seconds: int = 5


class Filters(Row, frozen=True):
    """The filters of a rule, or of one of its backends."""

    request_headers: HeaderChanges | None = None
    response_headers: HeaderChanges | None = None
    redirect: RequestRedirect | None = None
    hostname: str = ""
    path: PathChange | None = None
    mirrors: tuple[RequestMirror, ...] = ()
    cors: Cors | None = None


class RouteBackend(Row, frozen=True):
    """A share of a rule's traffic."""

    upstream: Upstream | None
    """None if the reference is invalid. Its requests get 500, and its connections are closed."""
    weight: int = 1
    filters: Filters | None = None
    problem: str = ""


class Retry(Row, frozen=True):
    """Repeats a request after a connection error, a backend timeout or one of some status codes."""

    attempts: int = 1
    """Maximum number of retries."""
    codes: tuple[int, ...] = ()
    backoff_ms: int = 0


class RouteRule(Row, frozen=True):
    """One rule. Without a redirect or a backend that has weight, its requests get 500."""

    index: int
    """Position in the user's object."""
    matches: tuple[Match, ...] = (Match(),)
    backends: tuple[RouteBackend, ...] = ()
    filters: Filters = Filters()
    name: str = ""
    timeout_ms: int = 0
    """0 means no limit."""
    backend_timeout_ms: int = 0
    problem: str = ""
    """Why the rule cannot be carried out. Its requests get 500, rather than another rule."""
    retry: Retry | None = None


class RouteAttachment(Row, frozen=True):
    """A route's place on one listener."""

    listener: str
    hostnames: tuple[str, ...] = ()
    """The intersection of the route's and the listener's names; empty means all."""


class GatewayRoute(Row, frozen=True, tag="route"):
    """A route on one gateway. An Ingress may become several."""

    source: str
    """Key of its object, ``<kind>/<namespace>/<name>``."""
    attachments: tuple[RouteAttachment, ...]
    rules: tuple[RouteRule, ...]
    created_seconds: int = 0
    """Unix time. Among equal matches, the oldest route wins."""
    has_one_label_wildcards: bool = False
    """``*`` stands for exactly one label, as in an Ingress."""
    is_fallback: bool = False
    """It ranks after all other routes, as an Ingress's ``defaultBackend`` does."""
    tenants: tuple[str, ...] = ()
    """If set, the route has no rules. Only routes of these namespaces get its hosts' requests."""
