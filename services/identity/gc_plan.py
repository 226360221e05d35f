"""Plans which identities a round of garbage collection marks and deletes. No I/O.

Deleting an unused identity takes three rounds, so that a concurrent new use is never lost::

    round n      put unused/<n>                 (if the identity is still the one that was seen)
                 allocate or publish of it: delete unused/<n>, in the transaction of the use
    round n+1    the mark is seen
    round n+2    delete id, value and mark      (if the mark is still that one, and no ref exists)

A use that committed before the mark reaches the cache before the mark does. A use that commits
later removes the mark, so the delete transaction fails. Use and deletion therefore exclude each
other without per-endpoint references or a write to the master key.

A mark also removes a prefix from the nodes' ipcaches, so it must not hit a prefix that a policy is
about to name. Reserving an unused prefix therefore rewrites its master key, and a prefix is marked
only after that key has stayed the same for a whole round.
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
