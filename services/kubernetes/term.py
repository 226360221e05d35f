"""Starts tasks when this replica becomes the leader, and stops them when it no longer leads.

That period is a *term*. The tasks get an API client that refuses to write once the term is over.
"""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass

from cilia.bus import Bus
from cilia.contracts.ids import Revision
from cilia.runtime.process.lifecycle import Loop
from cilia.store.kvstore import Etcd
from cilia.store.replica.leadership import run_while_elected
from cilia.store.replica.resources import Resources
from services.kubernetes.api.client import Client
from services.kubernetes.api.writer import Writer


@dataclass(frozen=True, slots=True)
class Term:
    """The resources of one leadership term.

    Attributes:
        revision: The etcd revision of the leader key. It grows with each term, and fences writes.
        api: Writer that sends nothing once the term is over.
    """

    revision: Revision
    bus: Bus
    etcd: Etcd
    api: Writer


LeaderTask = Callable[[Term], Awaitable[None]]
"""The work of a subsystem. It runs until it is cancelled, and restarts after Unavailable."""


def while_leading(resources: Resources, client: Client, work: LeaderTask) -> Loop:
    """Return the loop that does a subsystem's work in each of this replica's terms."""
    election = resources.election

    def begin() -> Awaitable[None]:
        revision = election.term
        api = Writer(client, lambda: election.leading and election.term == revision)
        return work(Term(Revision(revision), resources.bus, resources.etcd, api))

    return lambda: run_while_elected(election, begin)
