"""Origins of stored objects: people, or the API server of Kubernetes by way of its watcher.

An object's origin is its author. Neither origin changes what the other has stored.
"""

from cilia.contracts.ids import Revision
from cilia.contracts.messages import Message
from cilia.contracts.principals import Role


class Fence(Message, frozen=True):
    """Conditions of a change by Kubernetes' watcher, which etcd checks in its transaction."""

    term: Revision
    """Revision that wrote the key of the watcher's leader: a deposed one changes nothing."""
    token: Revision
    """Revision that wrote :meth:`~.keys.Keys.fence`. The leader writes that anew when a request
    got no answer, which so can't land after a later one.
    """


def is_imported(author: str) -> bool:
    """Tell whether an author is Kubernetes' watcher."""
    return author == Role.KUBERNETES
