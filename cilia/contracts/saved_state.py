"""The etcd keys by which components learn what the saved state has (docs/internals/servers.md).

=================================  ================================================  ==============
key                                value                                             writer
=================================  ================================================  ==============
``<root>/progress/saved/reached``  :class:`Reached`                                  the manager
``<root>/progress/saved/problem``  why saving fails (text)                           the manager
``<root>/progress/<role>/save``    empty: asks the manager to update ``reached``     each component
=================================  ================================================  ==============
"""

from typing import Final

from msgspec import Struct

from cilia.contracts.ids import REVISIONS
from cilia.contracts.keys import Keys

UNSAVED: Final = "unsaved/"
"""Prefix of the sources (:mod:`.recovery`) that stand for changes which the saved state lacks."""
DAMAGED: Final = UNSAVED + "damaged"
"""The source that stands for a saved state which could not be read."""
MAX_CLUSTERS: Final = 16


def unsaved_source(cluster_id: int, revision: int) -> str:
    """Return the name of the source for all changes up to a revision of one etcd cluster."""
    return f"{UNSAVED}{cluster_id:x}-{revision % REVISIONS}"


class Reached(Struct, frozen=True):
    """The last saved revision of the current etcd cluster and of earlier ones, by cluster ID."""

    revisions: dict[str, int] = {}

    def advanced(self, cluster_id: int, revision: int) -> "Reached":
        """Return a copy that includes a revision."""
        revisions = self.revisions | {f"{cluster_id:x}": revision % REVISIONS}
        return Reached(dict([*revisions.items()][-MAX_CLUSTERS:]))

    def covers(self, source: str) -> bool:
        """Return True if the changes of an :func:`unsaved_source` have been saved."""
        cluster, _, revision = source.removeprefix(UNSAVED).partition("-")
        return revision.isdecimal() and len(revision) < 19 and int(revision) <= self.revisions.get(cluster, -1)


def reached_key(keys: Keys) -> str:
    """Return the key of :class:`Reached`. It exists in each etcd that may be saved."""
    return f"{keys.progress('saved')}/reached"


def problem_key(keys: Keys) -> str:
    """Return the key that exists while saving fails."""
    return f"{keys.progress('saved')}/problem"


def earlier_flows(keys: Keys) -> str:
    """Return the prefix of the flows of a lost etcd. Their summary is written last."""
    return keys.flows + "earlier/"


def request_key(keys: Keys, service: str) -> str:
    """Return the key that a component writes to have all earlier changes saved."""
    return f"{keys.progress(service)}/save"
