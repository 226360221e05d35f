"""Settings of ``cilia-dns``. The agent's ``dns.*`` settings reach it through the directory."""

from msgspec import Struct

from cilia.diagnostics.logs import LogConfig


class Config(Struct, frozen=True, kw_only=True):
    """Proxies DNS over TCP under DNS rules, and answers the names of services, on one node."""

    directory: str = "/var/lib/cilia/dns"
    """The subdirectory ``dns`` of the agent's ``state_directory``."""
    log: LogConfig = LogConfig()
