"""Entry point of ``cilia-dns``. It exits when the node no longer needs any of its roles."""

import logging
import os
import sys
from pathlib import Path
from typing import Final

from cilia.config import load
from cilia.dns.files import PROXY_FILE
from cilia.errors import Failure
from cilia.logs import open_logs
from cilia.variables import describe_unknown_variables
from services.dns.config import Config
from services.dns.proxy.role import ProxyRole
from services.dns.role import Role
from services.dns.supervisor import supervise_roles

log = logging.getLogger(__name__)

ROLES: Final[dict[str, type[Role]]] = {PROXY_FILE: ProxyRole}


def main() -> None:
    """Run the supervisor. It has no event loop, because it forks."""
    try:
        config = load(Config, sys.argv[1:], program="cilia-dns")
        open_logs(config.log, "dns")
        for text in describe_unknown_variables(os.environ):
            log.warning("%s", text)
        supervise_roles(Path(config.directory), ROLES)
    except Failure as failure:
        print(f"cilia-dns: {failure}", file=sys.stderr, flush=True)
        sys.exit(failure.exit_code)


if __name__ == "__main__":
    main()
