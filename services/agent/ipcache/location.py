"""The agent's in-memory form of a cilia_ipcache entry."""

from typing import NamedTuple


class Location(NamedTuple):
    """Entry of cilia_ipcache: identity of the addresses, and the node behind which they live."""

    identity: int
    tunnel: int = 0
    """IPv4 address of the tunnel's other end, in host order; 0: no tunnel."""
    flags: int = 0
    """:class:`~cilia.abi.enums.IpcacheFlag`."""
    owner: int = 0
    """Number of the pod, by which the programs tell it from its predecessor; 0: none of another
    node.
    """
