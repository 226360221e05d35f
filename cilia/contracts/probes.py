"""Probes: test pods that an agent creates in order to check connectivity from them.

A probe responds on TCP ports 80 and 8080, on UDP port 53, and to ICMP echo requests. The agent
removes probes that have not been used for two minutes.
"""

from enum import StrEnum
from typing import Final

from cilia.contracts.calls import Call
from cilia.contracts.ids import Identity
from cilia.contracts.messages import Empty, Message

TCP_PORTS: Final = (80, 8080)
UDP_PORTS: Final = (53,)
DNS_PORT: Final = 5300
HTTP_PORT: Final = 8000
"""Ports of the servers in :mod:`cilia.kernel.reach.applications`."""


class OpenProbe(Message, frozen=True):
    """Request to create a probe pod, in a network namespace that the agent creates."""

    namespace: str
    name: str
    labels: dict[str, str] = {}
    node_listens: bool = False
    """The node itself also echoes TCP data on its health port, for as long as this probe exists."""


class Probe(Message, frozen=True):
    """Addresses and identity of a probe. An address is empty if the probe lacks that family."""

    ipv4: str
    ipv6: str
    identity: Identity
    node_echo_port: int = 0
    """Port that ``node_listens`` opened; 0 if that was not requested or the port is in use."""
    serves_applications: bool = False
    """Always true. Without it, the command line of 0.4 skips its DNS and HTTP steps."""


class ProbeProtocol(StrEnum):
    """Protocol of a connection attempt."""

    TCP = "tcp"
    UDP = "udp"
    ICMP = "icmp"


class Attempt(Message, frozen=True):
    """An attempt to reach an address. It succeeds if the data that is sent is echoed back."""

    protocol: ProbeProtocol
    address: str
    port: int = 0
    source: str = ""
    """Probe to send from, as ``namespace/name``; empty means the node itself."""
    seconds: float = 1.0
    any_reply: bool = False
    """TCP only: send an HTTP request, and accept any data or an orderly close as the reply."""
    dns_name: str = ""
    """Look up this name instead. Any address in the answer is a success."""
    http_path: str = ""
    """Request this path instead. The status 200 is a success."""


class Attempted(Message, frozen=True):
    """Outcome of an attempt."""

    reached: bool
    reason: str = ""
    """Why the attempt failed, as reported by the sender's socket."""
    source_port: int = 0
    """Source port of the attempt; 0 for ICMP."""


class CloseProbes(Message, frozen=True):
    """Request to remove all probes of a namespace. Idempotent."""

    namespace: str


AGENT_PROBE_OPEN = Call("agent", "probe-open", OpenProbe, Probe)
"""Create a probe pod. The reply follows once its policy is enforced."""
AGENT_PROBE_ATTEMPT = Call("agent", "probe-attempt", Attempt, Attempted)
AGENT_PROBE_CLOSE = Call("agent", "probe-close", CloseProbes, Empty)
