"""HTTP requests and TLS connections, as the policy tools evaluate and record them."""

from typing import Final

from cilia.contracts.messages import Message

UNKNOWN: Final = "?"
"""Placeholder for a method or a server name that cannot be recorded."""


class HttpRequest(Message, frozen=True, omit_defaults=True):
    """A request as a client sends it. With only a server name, it is a TLS connection."""

    method: str = ""
    path: str = ""
    """The path, including the query string."""
    host: str = ""
    headers: tuple[tuple[str, str], ...] = ()
    server_name: str = ""
    is_tls: bool | None = None
    """Whether the client uses TLS. With None, TLS is assumed if there is a server name, or if all
    the rules require TLS.
    """

    def __str__(self) -> str:
        """Describe the request without its headers, which may contain credentials."""
        return _describe_request(self.method, self.host + self.path, self.server_name, self.is_tls)


class RequestSummary(Message, frozen=True, omit_defaults=True):
    """The recorded part of a request. Without a method, it is TLS that Envoy did not decrypt."""

    method: str = ""
    path: str = ""
    """The normalised path, without its query."""
    server_name: str = ""
    """TLS server name. Names over the quota are counted as ``*.<parent domain>``, or as ``*``."""
    is_tls: bool = False
    path_pattern: str = ""
    """An RE2 expression for paths that are counted together. ``path`` is then an example."""

    def __str__(self) -> str:
        """Describe the request in one cell of a table."""
        return _describe_request(self.method, self.path_pattern or self.path, self.server_name, self.is_tls)


def _describe_request(method: str, target: str, server_name: str, is_tls: bool | None) -> str:
    tls = f"TLS to {server_name}" if server_name else "TLS" if is_tls else ""
    return ", ".join(filter(None, (f"{method} {target}".strip(), tls)))
