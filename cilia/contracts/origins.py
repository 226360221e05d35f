"""Distinguishes objects that users apply with ``cilia`` from objects imported from Kubernetes.

The author that is stored with an object determines this *origin*. A request from one origin cannot
change an object of the other.
"""

from cilia.contracts.ids import Revision
from cilia.contracts.messages import Message
from cilia.contracts.principals import Role


class Fence(Message, frozen=True):
    """Preconditions of a change by the Kubernetes watcher, which etcd checks in the transaction."""

    term: Revision
    """Revision that wrote the watcher's leader key, so that a deposed leader cannot write."""
    token: Revision
    """Revision that wrote :meth:`~.keys.Keys.fence`. The leader rewrites that key when a request
    gets no response, so that the request cannot take effect after a later one.
    """


def is_imported(author: str) -> bool:
    """Return True if the author is the Kubernetes watcher."""
    return author == Role.KUBERNETES
