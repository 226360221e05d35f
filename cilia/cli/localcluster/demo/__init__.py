"""The guided demo behind ``cilia demo``. :mod:`.tour` lists its steps."""
