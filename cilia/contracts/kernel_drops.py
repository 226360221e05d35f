"""Drops anywhere in a kernel, as ``cilia trace`` shows them, and what it asks an agent for that."""

from cilia.contracts.messages import Message


class EndpointPlace(Message, frozen=True):
    """Answer to ``endpoint-place``: the numbers by which its kernel knows a pod."""

    boot_id: str
    """Boot of the machine, in which alone they hold."""
    netns_cookie: int
    node_netns_cookie: int
    ifindex: int
    """Index of the node's end of its link."""
    ipv4: str
    ipv6: str


class KernelDrop(Message, frozen=True):
    """Packets that were dropped alike within half a second."""

    time_ns: int
    """Unix time in ns at which they were told."""
    packets: int
    reason: str
    """Name in the kernel's ``enum skb_drop_reason``, such as ``NO_SOCKET``."""
    function: str
    """Function of the kernel that dropped them."""
    is_in_pod: bool
    """Dropped in the pod's network namespace, not in its node's."""
    protocol: str = ""
    """Empty, as the ends, for what is no IP, and for packets of a flood that are only counted."""
    source: str = ""
    destination: str = ""
    source_port: int = 0
    destination_port: int = 0
