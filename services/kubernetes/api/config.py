"""Settings of the connection to the Kubernetes API server."""

from contextlib import suppress
from pathlib import Path
from urllib.parse import urlsplit

from msgspec import Struct

from cilia.runtime.errors import BadConfig


class ApiConfig(Struct, frozen=True, kw_only=True):
    """The connection to the Kubernetes API server."""

    kubeconfig: str = ""
    """Path of a kubeconfig file. If empty, the pod's service account is used. Tokens, certificates
    and exec plugins are read again after five minutes, or when they are rejected.
    """
    servers: tuple[str, ...] = ()
    """URLs of the API servers, tried in order. If empty, the server in the credentials is used."""
    server_file: Path | None = None
    """File with one URL of an API server per line. They are tried before the others. The Helm chart
    puts the URL that the node's kubelet uses into it.
    """
    request_seconds: float = 15.0
    """Timeout of a request. It is also the grace period for a watch to end after its lifetime."""
    watch_seconds: float = 60.0
    """Maximum lifetime of a watch. A hung watch is replaced within this time plus
    ``api.request_seconds``.
    """
    page_objects: int = 500
    """Number of objects per page of a list request."""

    def __post_init__(self) -> None:
        for name in ("request_seconds", "watch_seconds", "page_objects"):
            if not getattr(self, name) > 0:
                raise BadConfig(f"api.{name}", getattr(self, name), reason="must be above 0")
        for server in self.servers:
            check_url("api.servers", server)


def check_url(setting: str, url: str) -> None:
    """Raise BadConfig unless ``url`` can be the URL of an API server."""
    with suppress(ValueError):
        parts = urlsplit(url)
        if parts.scheme in ("https", "http") and parts.hostname and parts.port != 0:
            return
    raise BadConfig(setting, url, reason="must be a URL such as https://192.0.2.1:6443")
