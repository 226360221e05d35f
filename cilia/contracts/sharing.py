"""Summaries of a Service's backends in each cluster of a mesh, to diagnose missing backends."""

from cilia.contracts.messages import Message
from cilia.contracts.services import Service


class Offer(Message, frozen=True):
    """The backends that one remote cluster shares for a Service, whether or not they are used."""

    ports: tuple[tuple[str, int], ...]
    """Name and IP protocol of each port of the backends. Of the ports that the local Service lacks,
    only the first few are listed.
    """
    families: tuple[int, ...]
    """IP versions of the backends."""
    states: dict[str, int] = {}
    """Number of these backends in the backends table, by :class:`~.services.BackendState`."""
    serving: int = 0
    """Number of these backends that are active with a weight above 0."""
    marked: int = 0
    """Number of these backends that ``loadbalancer.mark`` took out of rotation in this cluster."""
    left_out: int = 0
    """Number of these backends that match the Service but exceed the limit on remote backends."""


class Sharing(Message, frozen=True):
    """A Service, with a summary of its local backends and of those that remote clusters share."""

    service: Service
    local: int = 0
    """Number of this cluster's backends."""
    serving: int = 0
    """Number of this cluster's backends that are active with a weight above 0."""
    offers: dict[str, Offer] = {}
    """Remote cluster -> the backends that it shares. A cluster that shares none has no entry."""
