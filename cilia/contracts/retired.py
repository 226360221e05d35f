"""Names that a release offered and that Cilia itself no longer uses (:mod:`cilia.aliases`)."""

from typing import Final, NewType

from cilia.contracts.identities import Numbering
from cilia.contracts.tables import ENDPOINTS, IDENTITIES, NODES, POLICIES, POOLS, PREFIXES, RESOLVED

LeaseId = NewType("LeaseId", int)

TABLES: Final = (NODES, POOLS, IDENTITIES, PREFIXES, ENDPOINTS, POLICIES, RESOLVED)

CLUSTER_ID_SHIFT: Final = Numbering().shift
LAST_ALLOCATED: Final = Numbering().numbers[-1]


def cluster_range(cluster_id: int) -> range:
    """Return the identities that a cluster may allocate, with the default width of cluster IDs."""
    return Numbering(cluster_id).numbers
