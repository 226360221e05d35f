"""Settings of ``cilia-proxy``. The agent passes its own ``proxy.*`` settings to this process
through files in a shared directory.
"""

from msgspec import Struct

from cilia.runtime.diagnostics.logs import LogConfig


class Config(Struct, frozen=True, kw_only=True):
    """Runs and configures Envoy, which enforces HTTP and TLS rules on one node."""

    directory: str = "/var/lib/cilia/proxy"
    """The subdirectory ``proxy`` of the agent's ``state_directory``."""
    log: LogConfig = LogConfig()
