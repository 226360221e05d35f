"""The old module of ``LocalCluster``. :mod:`cilia.aliases` resolves the name on first use."""
