"""Keeps the old import path of :class:`cilia.localcluster.cluster.LocalCluster` working."""

from cilia.aliases import keep_old_names

keep_old_names(__name__)
