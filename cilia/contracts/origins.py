"""Origin of a stored object: a user, or the Kubernetes API server through the watcher.

The object's author determines its origin. Neither origin can change the other's objects.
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
