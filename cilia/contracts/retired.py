"""Python definitions that Cilia no longer uses, kept for code written against earlier releases.

:mod:`cilia.aliases` makes them importable from their old modules.
"""

from typing import Final, NewType

from cilia.contracts.catalog import all_tables
from cilia.contracts.identities import Numbering
from cilia.contracts.principals import ELECTED
from cilia.contracts.tables import ENDPOINTS, IDENTITIES, NODES, POLICIES, POOLS, PREFIXES, RESOLVED

LeaseId = NewType("LeaseId", int)

TABLES: Final = (NODES, POOLS, IDENTITIES, PREFIXES, ENDPOINTS, POLICIES, RESOLVED)
TABLES_BY_OWNER: Final = {str(role): tuple(each for each in all_tables() if each.owner == role) for role in ELECTED}
TIMELINE_CALLS: Final = ("timeline", "policies-at", "identities-at", "endpoints-at", "verdict-at")

CLUSTER_ID_SHIFT: Final = Numbering().shift
LAST_ALLOCATED: Final = Numbering().numbers[-1]


def cluster_range(cluster_id: int) -> range:
    """Return the identities that a cluster may allocate, with the default width of cluster IDs."""
    return Numbering(cluster_id).numbers
