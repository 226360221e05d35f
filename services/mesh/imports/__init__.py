"""Imports remote clusters: the leader watches each export and stores the valid rows.

::

    remote's export -> follower -> proof -> inbox -> admission -> store -> our etcd
                          '-> timers -> standing -----------------^

A remote cluster is not trusted (docs/mesh/imports.md). A row is identified by its key relative to
the export, such as ``endpoints/node1/7``.
"""
