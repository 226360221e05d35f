"""Entry point of ``cilia-dns``. The process exits when the node needs neither the proxy for DNS
over TCP nor the resolver for Service names.
"""

from pathlib import Path
from typing import Final

from cilia.model.dns.files import NAMES_FILE, PROXY_FILE
from cilia.runtime.process.lifecycle import run_blocking_service
from services.dns.config import Config
from services.dns.names.role import NamesRole
from services.dns.proxy.role import ProxyRole
from services.dns.role import Role
from services.dns.supervisor import supervise_roles

ROLES: Final[dict[str, type[Role]]] = {NAMES_FILE: NamesRole, PROXY_FILE: ProxyRole}


def main() -> None:
    """Entry point of ``cilia-dns``."""
    run_blocking_service("dns", Config, lambda config: supervise_roles(Path(config.directory), ROLES))


if __name__ == "__main__":
    main()
