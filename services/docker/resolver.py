"""Points a Docker container at its node's DNS resolver, by rewriting the container's resolv.conf.

Docker has no call with which a network driver could choose a DNS server. It creates the file at
each start, before it calls the driver's ``Join``, and leaves a modified file alone.
"""

from pathlib import Path
from typing import Final

from cilia.client.session import Session
from cilia.contracts.agent import EndpointReference, LocalEndpoint
from cilia.contracts.docker import AGENT_DOCKER_RESOLVER
from cilia.model.dns.resolv_conf import overwrite, parse_resolv_conf, read_text
from cilia.runtime.errors import BadInput
from services.docker.inventory import read_root_directory

_OWN_SERVERS: Final = "# Overrides: [nameservers"
"""Docker's comment in the file if the user has chosen the DNS servers."""


async def set_resolver(
    session: Session, container_id: str, endpoint: LocalEndpoint, *, keeps_own_servers: bool = False
) -> None:
    """Replace the container's DNS servers, and keep its search domains and options.

    Args:
        keeps_own_servers: Do nothing if the user has chosen the servers. Docker sends queries to
            those from the container's address, so policy applies to them.

    Raises:
        Refused: The node runs no resolver.
        BadInput: The driver cannot write the file.
    """
    root = await read_root_directory()
    path = Path(root, "containers", container_id, "resolv.conf")
    try:
        text = read_text(path)
        if keeps_own_servers and _OWN_SERVERS in text:
            return
        wanted = await session.call_node(endpoint.node, AGENT_DOCKER_RESOLVER, EndpointReference(endpoint.id))
        present = parse_resolv_conf(text)
        if present.nameservers != wanted.nameservers:
            overwrite(path, wanted.extended(present))
    except OSError as error:
        advice = f"with compose.yaml, set DOCKER_ROOT={root} and run 'docker compose up' again"
        raise BadInput("the container's resolver", f"failed to write {path}: {error.strerror}; {advice}") from error
