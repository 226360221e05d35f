"""Finds the etcd of an installation that was pinned to nodes, or whose record was lost."""

from urllib.parse import urlsplit

from cilia.runtime.net.tls import CERTIFICATE
from cilia.runtime.pki.renewal import holder_of
from services.kubernetes.api.client import Request
from services.kubernetes.api.resources import SECRETS
from services.kubernetes.enrolment.secrets import MEMBERS_SECRET, Secret
from services.kubernetes.manager.context import Context


def address_in(peer_url: str) -> str:
    """Return the node's address in the peer URL of a member."""
    return urlsplit(peer_url).hostname or ""


async def earlier_members(context: Context) -> list[str]:
    """Return the addresses of the nodes that have etcd's data; none in a first installation."""

    async def read(name: str, item: str) -> bytes:
        found = await context.client.find(Request("GET", SECRETS.path(context.key(name))), name, Secret)
        return (found.data or {}).get(item, b"") if found else b""

    if urls := await read(MEMBERS_SECRET, "members"):
        return [address_in(each) for each in urls.decode(errors="replace").split()]
    # Release 0.2 records no members, but etcd's certificate has the addresses of `controlPlane`.
    holder = holder_of(await read("cilia-etcd", CERTIFICATE))
    return list(holder.hosts[: 3 if len(holder.hosts) >= 3 else 1]) if holder else []
