"""Data types and agent API for ``cilia trace``, which shows drops anywhere in the kernel."""

from cilia.contracts.agent import EndpointReference
from cilia.contracts.calls import OBSERVERS, Call
from cilia.contracts.messages import Message


class EndpointPlace(Message, frozen=True):
    """Response to ``endpoint-place``: the IDs that identify a pod in its node's kernel."""

    boot_id: str
    """Boot ID of the machine. The other IDs are valid only during this boot."""
    netns_cookie: int
    node_netns_cookie: int
    ifindex: int
    """Interface index of the host end of the pod's link."""
    ipv4: str
    ipv6: str


class KernelDrop(Message, frozen=True):
    """Packets that were dropped in the same way within half a second."""

    time_ns: int
    """Unix time in ns at which the drops were reported."""
    packets: int
    reason: str
    """Name in the kernel's ``enum skb_drop_reason``, such as ``NO_SOCKET``."""
    function: str
    """Kernel function that dropped the packets."""
    is_in_pod: bool
    """The drop happened in the pod's network namespace, not in the node's."""
    protocol: str = ""
    """Empty, like source and destination, for non-IP packets and floods that are only counted."""
    source: str = ""
    destination: str = ""
    source_port: int = 0
    destination_port: int = 0


AGENT_ENDPOINT_PLACE = Call("agent", "endpoint-place", EndpointReference, EndpointPlace, OBSERVERS)
"""Get the IDs that identify a pod in its node's kernel."""
