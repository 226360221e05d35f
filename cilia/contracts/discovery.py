"""Subjects and responses of NATS' service discovery (NATS ADR-32), which the components answer.

Agents do not answer, because one request would get a response from each of thousands of nodes.
"""

from typing import Final

from cilia.contracts.messages import Message

DISCOVERY: Final = "$SRV"
"""First token of the subjects. All clusters and other services of a NATS account share it."""


def service_name(component: str) -> str:
    """Return the name under which a component is discovered."""
    return f"cilia-{component}"


def discovery_subjects(component: str, instance: str = "*") -> tuple[str, ...]:
    """Return the subjects of the requests to all services, to a component, and to one replica."""
    name = service_name(component)
    return f"{DISCOVERY}.*", f"{DISCOVERY}.*.{name}", f"{DISCOVERY}.*.{name}.{instance}"


class DiscoveredCall(Message, frozen=True):
    """A call that a replica serves at the moment."""

    name: str
    subject: str
    queue_group: str
    """Empty if every replica that serves the call replies."""
    metadata: dict[str, str] = {}


class DiscoveredCallStats(Message, frozen=True):
    """Counters of one call in one replica, since the replica began to serve the call."""

    name: str
    subject: str
    queue_group: str
    num_requests: int
    """Requests that the replica has answered."""
    num_errors: int
    """Replies with a problem."""
    last_error: str
    """Code of the latest problem. Its message is left out, because it may quote the request."""
    processing_time: int
    """Total in nanoseconds, including the time that calls such as ``wait`` spend waiting."""
    average_processing_time: int


class DiscoveryPing(Message, frozen=True):
    """Response to ``$SRV.PING``: identifies a replica."""

    type: str
    """``io.nats.micro.v1.<verb>_response``."""
    name: str
    """``cilia-<component>``."""
    id: str
    """``<cluster>_<replica>``. Characters other than letters, digits and ``-`` become ``_``."""
    version: str
    metadata: dict[str, str]
    """``cluster``, ``component`` and ``replica``."""


class DiscoveryInfo(DiscoveryPing, frozen=True):
    """Response to ``$SRV.INFO``: the calls that a replica serves."""

    description: str
    endpoints: tuple[DiscoveredCall, ...]


class DiscoveryStats(DiscoveryPing, frozen=True):
    """Response to ``$SRV.STATS``: the counters of a replica's calls."""

    started: str
    """Time at which the replica started, in RFC 3339 and UTC."""
    endpoints: tuple[DiscoveredCallStats, ...]
