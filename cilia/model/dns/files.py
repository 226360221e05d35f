"""The files through which the agent configures the ``cilia-dns`` process.

The process runs its DNS proxy while ``proxy.json`` exists, and its resolver while ``names.json``
exists. The systemd unit ``cilia-dns.path`` and the script ``cilia-dns-on-demand`` rely on the same
file names.
"""

from pathlib import Path
from typing import Annotated, Final

from msgspec import Meta, Struct

PROXY_FILE: Final = "proxy.json"
NAMES_FILE: Final = "names.json"
STATUS_SOCKET: Final = "status.sock"
"""The process writes its problems to each client of this socket, one per line, and closes it."""
PROXY_DEVICE: Final = "lxc00"
"""Host end of the proxy's link. No pod has this name, but host firewalls, network managers and
the agents of all releases treat it as a pod's link.
"""


class ProxySettings(Struct, frozen=True, kw_only=True):
    """Contents of :data:`PROXY_FILE`."""

    ports: tuple[Annotated[int, Meta(ge=1, le=65535)], ...]
    versions: tuple[Annotated[int, Meta(ge=4, le=6, multiple_of=2)], ...]
    """IP versions of the pods."""
    denial_rcode: Annotated[int, Meta(ge=1, le=15)]
    pin_directory: str
    ingress_block: Annotated[int, Meta(ge=1, lt=1 << 32)]
    mtu_bytes: Annotated[int, Meta(ge=68, le=65535)]


def dns_directory(state_directory: str | Path) -> Path:
    """Return the directory, which is a part of the agent's state directory."""
    return Path(state_directory, "dns")
