"""Resolves and formats the names of Services and their frontends."""

from collections.abc import Sequence
from ipaddress import ip_address

from cilia.commands.session import Session
from cilia.contracts.services import SERVICES, Service, shard_of
from cilia.errors import Unknown

NAME = "namespace/name, or a name in the -n namespace"


async def find_services(session: Session, names: Sequence[str]) -> dict[str, Service]:
    """Return services by ``namespace/name``; only their shards are read.

    Raises:
        Unknown: One isn't there.
    """
    known = await session.read(SERVICES, shards={*map(shard_of, names)}) if names else {}
    for name in names:
        if name not in known:
            raise Unknown("service", name.removeprefix("default/"), await session.read(SERVICES))
    return {name: known[name] for name in names}


def with_port(address: str, port: object) -> str:
    """Return ``address:port``, an address of IPv6 in brackets."""
    return f"[{address}]:{port}" if ":" in address else f"{address}:{port}"


def as_address(text: str) -> str:
    """Return an address as its canonical text; an empty text for anything else."""
    try:
        return str(ip_address(text))
    except ValueError:
        return ""
