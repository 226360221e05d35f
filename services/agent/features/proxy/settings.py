"""Settings of HTTP and TLS policy."""

from typing import Annotated

from msgspec import Meta, Struct

from cilia.envoy.access_log import check_header_names
from cilia.model.http.files import MAX_CONNECTIONS, MAX_MEMORY_MIB
from services.agent.base.validation import refuse


class ProxyConfig(Struct, frozen=True, kw_only=True):
    """Envoy, which enforces HTTP and TLS rules."""

    envoy: str = "envoy"
    """Path of the Envoy program, or its name in ``PATH``."""
    workers: Annotated[int, Meta(ge=1, le=256)] = 2
    """Number of Envoy's worker threads, 1 to 256."""
    max_connections: Annotated[int, Meta(ge=100, le=500_000)] = MAX_CONNECTIONS
    """Number of connections that Envoy accepts, 100 to 500,000. One pod gets half of them, and one
    client a third.
    """
    max_memory_mib: Annotated[int, Meta(ge=64, le=1 << 20)] = MAX_MEMORY_MIB
    """Limit of Envoy's heap, at least 64. From 60% of it, the largest users are cut back."""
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
            refuse("proxy.flow_headers", ",".join(self.flow_headers), str(error))
