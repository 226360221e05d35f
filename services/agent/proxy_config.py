"""Settings of HTTP and TLS policy."""

from typing import Annotated

from msgspec import Meta, Struct

from cilia.errors import BadConfig
from cilia.proxy.access_log import check_header_names


class ProxyConfig(Struct, frozen=True, kw_only=True):
    """Envoy, which enforces HTTP and TLS rules."""

    envoy: str = "envoy"
    """Path of the Envoy program, or its name in ``PATH``."""
    workers: Annotated[int, Meta(ge=1, le=256)] = 2
    """Number of Envoy's worker threads, 1 to 256."""
    start_process: bool = True
    """Start ``cilia-proxy`` as a detached process when the node needs it. Turn this off if it has
    its own unit or container.
    """
    flows: bool = True
    """Report each request as a flow."""
    flow_query: bool = False
    """Include query strings in flows. They may contain credentials."""
    flow_headers: tuple[str, ...] = ()
    """Names of the request headers that flows include."""

    def __post_init__(self) -> None:
        try:
            check_header_names(self.flow_headers)
        except ValueError as error:
            names = ",".join(self.flow_headers)
            raise BadConfig("proxy.flow_headers", names, source="configuration", reason=str(error)) from None
