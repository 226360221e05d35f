"""Decides which unused identities the garbage collector deletes. No I/O.

The collector runs in periodic rounds. It first marks an identity as unused in etcd, and deletes the
identity two rounds later. If a pod starts to use the identity in between, the mark is removed and
the identity stays.
"""

from collections.abc import Mapping
from dataclasses import dataclass

from cilia.contracts.identities import PREFIX_SCOPE
from cilia.contracts.ids import Identity, Revision


@dataclass(frozen=True, slots=True)
class Mark:
    """Put the mark of ``identity`` if its master key still has ``master_revision``."""

    identity: Identity
    master_revision: Revision


@dataclass(frozen=True, slots=True)
class Delete:
    """Delete ``identity`` if its mark still has ``mark_revision`` and no reference exists."""

    identity: Identity
    mark_revision: Revision
    canonical: str


@dataclass(frozen=True, slots=True)
class Unmark:
    """Remove a mark that has no identity."""

    identity: Identity
    mark_revision: Revision


Step = Mark | Delete | Unmark


def recent_prefixes(unused: Mapping[Identity, Revision], before: Mapping[Identity, Revision]) -> set[Identity]:
    """Return the unused prefix identities that were used or reserved since the previous round."""
    return {each for each, master in unused.items() if each >= PREFIX_SCOPE and before.get(each) != master}


def plan_round(
    *,
    unused: Mapping[Identity, Revision],
    marks: Mapping[Identity, Revision],
    marks_before: Mapping[Identity, Revision],
    known: Mapping[Identity, str],
) -> list[Step]:
    """Plan one round.

    Deleting an identity takes three rounds. Its *master key* is ``id/<identity>``::

        round 1    put the mark unused/<identity>, if the master key is unchanged
        round 2    the mark is seen
        round 3    delete the identity and the mark, if the mark is unchanged and no reference
                   exists

    A use that committed before the mark reaches the cache before the mark does. A use that commits
    later removes the mark in the same transaction, so the deletion fails. Use and deletion
    therefore exclude each other without per-endpoint references or a write to the master key.

    A mark also removes a prefix from the nodes' ipcaches, so it must not hit a prefix that a policy
    is about to name. Reserving an unused prefix therefore rewrites its master key, and a prefix is
    marked only after that key has stayed the same for a whole round.

    Args:
        unused: Identities without a user -> revision of their master key.
        marks: The current marks -> their revision.
        marks_before: The marks that the previous round saw. A new leader has none, and so only
            deletes identities from its next round on.
        known: All identities -> their canonical labels.
    """
    steps: list[Step] = [
        Delete(identity, mark, known[identity])
        for identity, mark in marks.items()
        if identity in unused and marks_before.get(identity) == mark
    ]
    steps += [Mark(identity, master) for identity, master in unused.items() if identity not in marks]
    steps += [Unmark(identity, mark) for identity, mark in marks.items() if identity not in known]
    return steps
