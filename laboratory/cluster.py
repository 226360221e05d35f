"""Re-exports ``LocalCluster``, so that imports written for earlier releases keep working.

The class is defined in :mod:`cilia.localcluster.cluster`.
"""

from cilia.aliases import keep_old_names

keep_old_names(__name__)
