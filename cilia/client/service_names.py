"""Resolves and formats the names of Services and their frontends."""

from collections.abc import Sequence
from ipaddress import ip_address

from cilia.client.session import Session
from cilia.contracts.services import SERVICES, Service, shard_of
from cilia.runtime.errors import Unknown

NAME_HELP = "namespace/name, or a name in the -n namespace"


async def find_services(session: Session, names: Sequence[str]) -> dict[str, Service]:
    """Return Services by ``namespace/name``. Only the table shards that contain them are read.

    Raises:
        Unknown: A Service does not exist.
    """
    known = await session.read(SERVICES, shards={*map(shard_of, names)}) if names else {}
    for name in names:
        if name not in known:
            raise Unknown("service", name.removeprefix("default/"), await session.read(SERVICES))
    return {name: known[name] for name in names}


def with_port(address: str, port: object) -> str:
    """Return ``address:port``, with an IPv6 address in brackets."""
    return f"[{address}]:{port}" if ":" in address else f"{address}:{port}"


def as_address(text: str) -> str:
    """Return the canonical form of an IP address, or an empty string if the text is not one."""
    try:
        return str(ip_address(text))
    except ValueError:
        return ""
