"""Imports: the elected replica follows each remote cluster's export, and stores what it admits.

::

    remote's export -> follower -> proof -> inbox -> admission -> store -> our etcd
                          '-> timers -> standing -----------------^

A remote cluster is not trusted (docs/mesh/imports.md). Rows go by their key below the export, such
as ``endpoints/node1/7``.
"""
