"""Checks of a host for ``cilia node check``. They work with or without a running agent."""
