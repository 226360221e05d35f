"""Settings of the way to the API server."""

from urllib.parse import urlsplit

from msgspec import Struct

from cilia.errors import BadConfig


class ApiConfig(Struct, frozen=True, kw_only=True):
    """Place of the API server, and our patience with it."""

    kubeconfig: str = ""
    """File with credentials; empty: those of the pod's service account."""
    servers: tuple[str, ...] = ()
    """URLs of the API servers, tried in turn; empty: the one that the credentials name."""
    request_seconds: float = 15.0
    """Longest wait for an answer, and for a watch to end once its time is up."""
    watch_seconds: float = 60.0
    """Longest life of a watch; one that went quiet is replaced within this and the former."""
    page_objects: int = 500

    def __post_init__(self) -> None:
        for name in ("request_seconds", "watch_seconds", "page_objects"):
            if not getattr(self, name) > 0:
                raise BadConfig(f"api.{name}", getattr(self, name), source="configuration", reason="must be above 0")
        for server in self.servers:
            if not server.startswith(("https://", "http://")) or not urlsplit(server).hostname:
                reason = "a URL such as https://192.0.2.1:6443"
                raise BadConfig("api.servers", server, source="configuration", reason=reason)
