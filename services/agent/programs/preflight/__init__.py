"""Checks whether a host can run Cilia, for ``cilia node check``. No running agent is needed."""
