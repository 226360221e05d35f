"""Keeps the released import path of ``LocalCluster`` (:mod:`cilia.localcluster.cluster`) valid."""

from cilia.aliases import keep_old_names

keep_old_names(__name__)
