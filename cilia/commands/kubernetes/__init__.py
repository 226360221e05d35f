"""Installations in Kubernetes, by way of the ``kubectl`` and ``helm`` that the user has.

========  ========================================================================================
choice    whether a command is about one
programs  the two programs, and the errors that they end with
objects   what is read of the cluster, and what follows from it; pure
release   the chart's release: its options, and putting it in place
access    an admin's credentials, from their Secret
========  ========================================================================================
"""
