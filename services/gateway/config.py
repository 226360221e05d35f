"""Settings of ``cilia-gateway``. Its routes, backends and keys come from the agent of its node."""

from typing import Annotated

from msgspec import Meta, Struct

from cilia.runtime.diagnostics.logs import LogConfig


class Config(Struct, frozen=True, kw_only=True):
    """Runs and configures the Envoy of one replica of a gateway."""

    directory: str = "/run/cilia-gateway"
    """Private directory for the last configuration. It contains keys, so it should be in memory."""
    envoy: str = "envoy"
    """Path of the Envoy program, or its name in ``PATH``."""
    workers: Annotated[int, Meta(ge=0, le=256)] = 0
    """Number of Envoy's worker threads. 0 means the cgroup's CPU limit or, without one, the number
    of CPUs up to 4.
    """
    max_memory_mib: Annotated[int, Meta(ge=0, le=1 << 20)] = 0
    """Limit of Envoy's heap. 0 means 60% of the cgroup's memory limit or, without one, 1024."""
    drain_delay_seconds: Annotated[float, Meta(ge=0, le=3600)] = 5.0
    """Time after SIGTERM in which the replica serves as usual, while its Service stops using it."""
    drain_seconds: Annotated[float, Meta(ge=0, le=86_400)] = 55.0
    """Time after SIGTERM at which the replica exits, even if it has open requests."""
    log: LogConfig = LogConfig()
