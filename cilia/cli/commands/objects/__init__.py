"""``cilia apply``, ``delete``, ``validate`` and ``get``: commands for objects of every kind."""
