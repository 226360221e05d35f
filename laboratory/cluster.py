"""``LocalCluster`` for tests. Importing this module enables its option ``forks``."""

from cilia.localcluster import processes
from cilia.localcluster.cluster import LocalCluster
from laboratory.programs.forked import fork_module

__all__ = ["LocalCluster"]

processes.fork_module = fork_module
