"""Summaries of a Service's backends by cluster, which explain why remote backends are missing."""

from cilia.contracts.messages import Message
from cilia.contracts.services import Service


class Offer(Message, frozen=True):
    """The backends that one remote cluster shares for a Service, whether or not they are used."""

    ports: tuple[tuple[str, int], ...]
    """Name and IP protocol of their ports. Of those that the Service lacks, only the first few."""
    families: tuple[int, ...]
    """Their IP versions."""
    states: dict[str, int] = {}
    """Number of those in the backends table, by :class:`~.services.BackendState`."""
    serving: int = 0
    """Number of those that are active with a weight above 0."""
    marked: int = 0
    """Number of those that ``loadbalancer.mark`` took out of rotation in this cluster."""
    left_out: int = 0
    """Number of those that match the Service but exceed the limit on remote backends."""


class Sharing(Message, frozen=True):
    """A Service with its local backends and the offers of remote clusters."""

    service: Service
    local: int = 0
    """Number of this cluster's backends."""
    serving: int = 0
    """Number of this cluster's backends that are active with a weight above 0."""
    offers: dict[str, Offer] = {}
    """By cluster. A cluster that shares no backend has no entry."""
