"""``LocalCluster`` for tests. Importing this module enables its option ``forks``."""

from cilia.cli.localcluster import processes
from cilia.cli.localcluster.cluster import LocalCluster
from laboratory.programs.forked import fork_module

__all__ = ["LocalCluster"]

processes.fork_module = fork_module
