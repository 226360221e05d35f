"""Manages Kubernetes installations through the user's ``kubectl`` and ``helm``.

========  ========================================================================================
choice    decides whether a command targets a Kubernetes installation
programs  runs kubectl and helm, and reports their errors
objects   derives installation settings from Kubernetes objects; no I/O
release   options and rollout of the Helm release
access    reads the admin's credentials from their Secret
========  ========================================================================================
"""
