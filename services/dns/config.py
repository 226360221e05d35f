"""Settings of ``cilia-dns``. The agent passes its own ``dns.*`` settings to this process through
files in a shared directory.
"""

from msgspec import Struct

from cilia.runtime.diagnostics.logs import LogConfig


class Config(Struct, frozen=True, kw_only=True):
    """Proxies DNS over TCP under DNS rules, and resolves Service names, on one node."""

    directory: str = "/var/lib/cilia/dns"
    """The subdirectory ``dns`` of the agent's ``state_directory``."""
    log: LogConfig = LogConfig()
